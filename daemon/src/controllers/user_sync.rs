//! Has the master write a user's entry from what a directory or provider says.

use super::POLL_INTERVAL;
use super::controller_job_runner::run_job_as_root;
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::features::DueJob;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::membership::RaftId;
use tiebeam_history::cause::Trigger;
use tiebeam_jobs::shared::sign_on::Identity;

/// A provider's code works only once, so a login waits for an election.
const TIMEOUT: Duration = Duration::from_secs(10);

const NOT_THE_MASTER: Refusal = Refusal(StatusCode::SERVICE_UNAVAILABLE, "this is not the master");

/// A member is trusted to say who has logged in there.
#[derive(Clone, Serialize, Deserialize)]
pub struct SyncRequest {
    identity: Identity,
    reason: String,
}

impl PeerRequest for SyncRequest {
    const ROUTE: Route = Route::post("user-sync");
    /// An index of the log that includes the change.
    type Response = Result<u64, String>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        let job = DueJob {
            name: "user_sync",
            key: String::new(),
            params: json!(self.identity),
            reason: self.reason,
            triggers: vec![Trigger::Event("sign_on".into(), None)],
            problem: None,
        };
        let mut role = engine.role.clone();
        let deposed = async { role.wait_for(|role| !role.leads).await.is_ok() };
        let ended = tokio::select! {
            ended = run_job_as_root(engine, &job) => ended,
            _ = deposed => return Err(NOT_THE_MASTER),
        };
        Ok(ended.map(|()| engine.applied.state().applied))
    }
}

/// Returns once this node has applied the change. Nothing is written if the entry is up to date.
pub async fn sync(engine: &Arc<Engine>, identity: &Identity, reason: &str) -> Result<(), String> {
    let state = engine.applied.state();
    if !identity.differs(&state) {
        return Ok(());
    }
    let username = identity.user(&state).map_or(identity.username.clone(), |user| user.name);
    let identity = Identity { username, ..identity.clone() };
    let request = SyncRequest { identity, reason: reason.to_owned() };
    let write = async {
        loop {
            if let Some(master) = engine.cluster.online_leader().map(|id| RaftId(id).node())
                && let Ok(index) = engine.request(master, request.clone(), TIMEOUT).await
            {
                engine.applied.wait_for_index(index?).await;
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let late = |_| "no master has written the user's entry in time".to_owned();
    tokio::time::timeout(TIMEOUT, write).await.map_err(late)?
}
