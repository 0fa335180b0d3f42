//! Enforces the deadline of a request to a device. Just before a node sends such a request, the
//! node asks the master how much time is left.

use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::engine::{Engine, peer_request};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_executor::command_agent::CommandId;
use tiebeam_executor::device_request_expiry::remaining_send_time_us;
use tiebeamd_host::SpawnSpec;
use tiebeamd_probe::action_deadline::{DEADLINE_VAR, time_since_boot};

/// Timeout for the master's response. This is long enough for the cluster to elect a new master if
/// the current one hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before the master is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The time left for sending a command's device request, in microseconds. Returns `None` if this
/// node is not the master.
async fn remaining_send_time_if_master(engine: &Engine, command: (u64, &str)) -> Option<u64> {
    let state = engine.master_state().await.ok()?;
    Some(remaining_send_time_us(&state, command, engine.applied.cluster_time_us()))
}

async fn fetch_remaining_send_time(engine: &Engine, (job, key): &CommandId) -> Option<u64> {
    let Some(master) = engine.cluster.remote_master() else {
        return remaining_send_time_if_master(engine, (*job, key)).await;
    };
    let request = TimeLeftRequest { job: *job, key: key.to_string() };
    peer_request::send(&engine.cluster, master, request, RESPONSE_TIMEOUT).await.ok()
}

/// Asks the master how much time is left for a command that sends a request to a device, and sets
/// the command's deadline and timeout in `spec` accordingly. The remaining time is added to the
/// moment at which this node asked, so that a delayed response cannot extend the deadline.
///
/// # Errors
/// The reason why the request must not be sent to the device.
pub async fn apply_master_deadline(
    engine: &Engine,
    name: &CommandId,
    spec: &mut SpawnSpec,
) -> Result<(), &'static str> {
    let latest = time_since_boot() + Duration::from_micros(spec.timeout_us.unwrap_or(0));
    while time_since_boot() < latest && !engine.stop.is_cancelled() {
        let queried_at = time_since_boot();
        match fetch_remaining_send_time(engine, name).await {
            Some(0) => return Err("its time was over, or its job was to stop"),
            Some(left_us) => {
                let end = queried_at + Duration::from_micros(left_us);
                spec.env.insert(DEADLINE_VAR.to_owned(), end.as_millis().to_string());
                spec.timeout_us = Some(left_us);
                return Ok(());
            }
            None => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
    Err("no master said how much of its time was left")
}

#[derive(serde::Serialize, serde::Deserialize)]
pub struct TimeLeftRequest {
    job: u64,
    key: String,
}

impl PeerRequest for TimeLeftRequest {
    const ROUTE: Route = Route::get("time-left");
    type Response = u64;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        let left_us = remaining_send_time_if_master(engine, (self.job, &self.key)).await;
        left_us.ok_or(Refusal(StatusCode::SERVICE_UNAVAILABLE, "this node is not the master"))
    }

    fn encode(&self) -> String {
        format!("{}/{}", self.job, self.key)
    }

    fn decode(text: &str) -> Option<Self> {
        let (job, key) = text.split_once('/')?;
        Some(Self { job: job.parse().ok()?, key: key.to_owned() })
    }
}
