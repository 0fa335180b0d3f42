//! Reports this node's status to the cluster: a suspect wall clock, and manual edits of the
//! published `cluster.yaml`.
//!
//! The node's own log, `/health` and metrics show the same conditions even without a master. The
//! callers detect the conditions, and this module only sends the notices.

use crate::engine::Engine;
use crate::engine::propose_to_master::propose_via_master;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::node_anomaly_notices::NodeClockOrConfigEditNotice;
use tiebeam_core::raft_proposal::Body;

/// The number of attempts to report a manual edit of `cluster.yaml`, and the pause between them.
const TRIES: u32 = 60;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Tells the master when this node starts or stops suspecting that its wall clock is wrong. It also
/// reports when a clock whose offset an operator accepted with `clock_accept` is correct again. The
/// function is called periodically, so a lost report is sent again.
pub async fn report_clock_status(engine: &Engine) {
    let state = engine.applied.state();
    let own = engine.identity.node_id;
    let clocks = &engine.cluster.clocks;
    if !engine.cluster.is_caught_up() || !clocks.has_enough_clock_readings(&state) {
        return;
    }
    let off_s = clocks.suspect_offset_us(&state).map(|off_us| off_us / 1_000_000);
    let known = state.clocks.get(&own).copied().unwrap_or_default();
    // An operator can silence the warning about a wrong clock with the job `clock_accept`. That
    // acceptance ends once the clock is correct, so that the warning returns if the same offset
    // occurs again.
    let is_corrected = known.accepted_us.is_some() && clocks.is_own_clock_accurate(&state);
    if known.suspect_s.is_some() != off_s.is_some() || is_corrected {
        propose_via_master(
            engine,
            Body::Notice(NodeClockOrConfigEditNotice::Clock {
                node: own,
                off_s,
                right: is_corrected,
            }),
        )
        .await;
    }
}

/// Reports a manual edit of `cluster.yaml` in the background, and retries up to `TRIES` times until
/// a master accepts the notice.
pub fn report_manual_edit(
    engine: &Arc<Engine>,
    revision: u64,
    saved_as: Option<String>,
    paths: Vec<String>,
) {
    let engine = engine.clone();
    let notice = NodeClockOrConfigEditNotice::HandEdit {
        node: engine.identity.node_id,
        revision,
        kept: saved_as,
        paths,
    };
    tokio::spawn(async move {
        for _ in 0..TRIES {
            if propose_via_master(&engine, Body::Notice(notice.clone())).await {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(RETRY_DELAY) => {}
                () = engine.stop.cancelled() => return,
            }
        }
        tracing::warn!("there was no master to report the hand edit to");
    });
}
