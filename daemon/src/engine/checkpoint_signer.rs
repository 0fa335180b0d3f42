//! Signs history checkpoints on a voter. A checkpoint is a hash of the job history that a majority
//! of the voters signs, so that later tampering can be detected. The master sends an unsigned
//! checkpoint (draft). The voter signs it only if it matches the voter's own replicated state and
//! the history records on its own disk.

use super::Engine;
use super::history_scan_permits::run_blocking_with_permit;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::local::ca;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiebeam_core::membership::MemberChange;
use tiebeam_proto::checkpoint::Checkpoint;
use tiebeam_proto::{canonical, chain, report};
use tokio::sync::Semaphore;

/// The longest wait for this node to apply the entries that the master has applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Allows one computation of the history's chain hash at a time. For the first checkpoint, that
/// computation reads the whole history.
static COMPUTATION: Semaphore = Semaphore::const_new(1);

/// The master's request to sign a checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HistoryCheckpointSignRequest {
    pub draft: Checkpoint,
    /// The raft log index that the master had applied when it built the checkpoint to be signed.
    pub applied: u64,
    /// The membership change that the master will propose after this checkpoint, if any. The
    /// checkpoint to be signed already lists the voters that result from that change.
    pub change: Option<MemberChange>,
}

#[derive(Default)]
pub struct HistoryCheckpointSigningState {
    /// The first range of history records whose hash on this node differed from the hash in a
    /// checkpoint that the master asked it to sign. The range is remembered, because later
    /// checkpoints do not check these records again.
    altered: OnceLock<(u64, u64)>,
    /// The master holds this lock while it creates a checkpoint, because each checkpoint builds on
    /// the previous one.
    pub making: tokio::sync::Mutex<()>,
}

impl HistoryCheckpointSigningState {
    /// Describes the health problem if this node's history records differ from those that the
    /// cluster agreed on.
    pub fn altered_history_problem(&self) -> Option<String> {
        let (from, to) = self.altered.get()?;
        Some(format!(
            "records {from} to {to} on this node's disk are not those that the cluster agreed on, \
             so it did not sign them: stop the node and run `tiebeamd check`"
        ))
    }
}

/// This node's public key in the format that checkpoints use: a SubjectPublicKeyInfo in DER, as
/// hex.
pub fn own_public_key(engine: &Engine) -> Result<String, String> {
    let der = ca::public_key_der(&engine.keys.node_key).map_err(|error| report::chain(&error))?;
    Ok(canonical::hex(&der))
}

/// Signs the history checkpoint that the master has proposed, with this node's key.
///
/// # Errors
/// The reason for a refusal, in words for an operator.
async fn sign_checkpoint(
    engine: Arc<Engine>,
    request: HistoryCheckpointSignRequest,
) -> Result<String, String> {
    let HistoryCheckpointSignRequest { draft, applied, change } = request;
    let caught_up = tokio::time::timeout(APPLY_TIMEOUT, engine.applied.wait_for_index(applied));
    caught_up.await.map_err(|_| "it is behind the master")?;
    let state = engine.applied.state();
    if let Some(member) = state.disputed_checkpoint_member(&draft, change.as_ref()) {
        return Err(format!("it has another view of `{member}`"));
    }
    let agreed = state.last_agreed_link();
    let sign = move || {
        let history_error = |error| report::chain(&error);
        engine.history_thread.wait_until_durable(draft.index).map_err(history_error)?;
        let link = engine.history.compute_link(agreed, draft.index).map_err(history_error)?;
        if chain::to_text(&link.ok_or("it does not have all records yet")?) != draft.link {
            let from = agreed.0 + 1;
            let to = draft.index;
            let _ = engine.checkpoints.altered.set((from, to));
            return Err(format!("its records {from} to {to} give another link"));
        }
        let signature = ca::sign_message(&engine.keys.node_key, &draft.signed_bytes());
        Ok(canonical::hex(&signature.map_err(|error| report::chain(&error))?))
    };
    run_blocking_with_permit(&COMPUTATION, sign).await.map_err(|error| error.to_string())?
}

impl PeerRequest for HistoryCheckpointSignRequest {
    const ROUTE: Route = Route::post("sign-checkpoint").master_only();
    type Response = Result<String, String>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(sign_checkpoint(engine.clone(), self).await)
    }
}
