//! Sends the events and audit records that this node observed (observations) to the master, and
//! retries until they appear in the replicated state.
//!
//! Pending observations are in the file `notices` ([`crate::local::observation_spool`]), so a node
//! that stops without a master reports them after its next start.

use crate::engine::Engine;
use crate::engine::propose_to_master::propose_via_master;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::feature_level;
use tiebeam_core::raft_proposal::Body;

/// Repeated logins and denied calls are only counted. At this interval, the counts are turned into
/// audit records.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// Delay for batching audit records, so that a flood of them creates few log entries.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// The retry interval while there is no master.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for a proposed entry to be applied on this node.
const APPLY_WAIT: Duration = Duration::from_secs(5);

/// Proposes this node's spooled events and audit records to the master until the node stops.
pub async fn run_observation_sender(engine: Arc<Engine>) {
    let mut pause = FLUSH_INTERVAL;
    loop {
        let access_batch = async {
            engine.observations.wait_for_audit_record().await;
            tokio::time::sleep(BATCH_DELAY).await;
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = access_batch => {}
            () = engine.observations.wait_for_event() => {}
            () = engine.stop.cancelled() => return,
        }
        engine.auth.spool_aggregated_audit_records(false);
        tokio::select! {
            is_sent = propose_pending_observations(&engine) => {
                pause = if is_sent { FLUSH_INTERVAL } else { RETRY_DELAY };
            }
            () = engine.stop.cancelled() => return,
        }
    }
}

/// Proposes all spooled events and audit records at shutdown. Those that no master accepts stay in
/// the spool file.
pub async fn flush_at_shutdown(engine: &Engine) {
    engine.auth.spool_aggregated_audit_records(true);
    if !propose_pending_observations(engine).await {
        let count = engine.observations.pending_row_count();
        tracing::info!(
            count,
            "there is no master to report to: this is reported after the next start"
        );
    }
}

/// Proposes the spooled events and audit records. Returns false if no master accepts them, or if
/// they are not applied in time.
async fn propose_pending_observations(engine: &Engine) -> bool {
    let own = engine.identity.node_id;
    loop {
        let state = engine.applied.state();
        if state.feature_level < feature_level::RECORDED {
            return propose_audit_records(engine).await;
        }
        engine.observations.drop_replicated_rows(state.told.get(&own));
        let Some(batch) = engine.observations.next_batch(own, state.applied) else {
            return true;
        };
        let file = batch.file.clone();
        let last = batch.rows.last().map_or(0, |row| row.number);
        if !propose_via_master(engine, Body::Told(batch)).await {
            return false;
        }
        let mut applied = engine.applied.watch_applied_index();
        let is_applied = |_: &u64| {
            let state = engine.applied.state();
            state.told.get(&own).is_some_and(|mark| mark.file == file && mark.number >= last)
        };
        if tokio::time::timeout(APPLY_WAIT, applied.wait_for(is_applied)).await.is_err() {
            return false;
        }
    }
}

/// Proposes only the spooled logins and denied calls, and leaves the events in the spool. This is
/// used until all members run a version that can store events (feature level `RECORDED`).
async fn propose_audit_records(engine: &Engine) -> bool {
    loop {
        let facts_to_send = engine.observations.next_audit_record_batch();
        if facts_to_send.is_empty() {
            return true;
        }
        let facts = facts_to_send.iter().map(|(_, fact)| fact.clone()).collect();
        if !propose_via_master(engine, Body::Audit(facts)).await {
            return false;
        }
        engine.observations.drop_replicated_audit_records(&facts_to_send);
    }
}
