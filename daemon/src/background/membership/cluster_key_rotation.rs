//! Rotates the cluster key after a removal or by a job. The master creates the key, the members
//! fetch it, and it is activated once every online member has it.
//!
//! The replicated state records that a rotation is due, then the key's number and fingerprint, and
//! then its activation. The key itself is sent only over the peer channel. A member that was
//! offline fetches the key on its return, and fetches an earlier key when decryption needs it.
//! Encryption itself is in [`crate::local::keys`].

use crate::cluster::ClusterHandle;
use crate::cluster::peer_rpc::PeerRpcError;
use crate::engine::Engine;
use crate::local::keys::{ClusterKeyRingHandle, KeyManagementError};
use crate::local::secret_wrapper::Secret;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::raft_proposal::{Body, ClusterKeyRotationStep};
use tiebeam_core::replicated_state::ClusterKeyStatus;

/// If the master cannot fetch the pending cluster key for this long, it assumes that the key was
/// lost with the node that created it, and creates a new key.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// The delay before asking again for an older cluster key that no member could supply. The key may
/// be permanently lost.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Maximum time that a login waits for a key rotation to finish. It exceeds the time needed to
/// detect a dead member.
const LOGIN_WAIT: Duration = Duration::from_secs(5);

/// Waits until no cluster key rotation is pending, because the rotation would invalidate a bearer
/// token signed with the current key. The wait ends after a timeout, since a token that soon
/// becomes invalid is better than no token.
pub async fn wait_for_key_rotation_end(engine: &Engine) {
    wait_until_settled(engine, LOGIN_WAIT).await;
}

/// Also outlasts the replacement of a lost key, because no client renews a secret that a job made.
pub async fn wait_for_new_key(engine: &Engine) {
    wait_until_settled(engine, LOST_AFTER + LOGIN_WAIT).await;
}

async fn wait_until_settled(engine: &Engine, limit: Duration) {
    let is_settled = || {
        let shared_key = &engine.applied.state().shared_key;
        !is_rotation_pending(shared_key)
            && engine.keys.cluster.newest_key_number() >= shared_key.number
    };
    let wait = async {
        while !is_settled() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let _late = tokio::time::timeout(limit, wait).await;
}

/// Whether this node lacks the newest cluster key that the replicated state announces.
pub fn lacks_newest_key(engine: &Engine) -> bool {
    let state = engine.applied.state();
    state.shared_key.number > 0 && engine.keys.key_number_if_present(&state.shared_key) == 0
}

/// Fetches the newest cluster key that the replicated state announces.
pub async fn fetch_newest_key(engine: Arc<Engine>) {
    let shared_key = engine.applied.state().shared_key.clone();
    fetch_and_store_key(&engine, &shared_key).await;
}

/// Whether a decryption needed an earlier cluster key that this node lacks.
pub fn lacks_earlier_key(engine: &Engine) -> bool {
    engine.keys.cluster.missing_key_number() > 0
}

/// Fetches an earlier cluster key that a decryption needed and this node lacks.
pub async fn fetch_earlier_key(engine: Arc<Engine>) {
    let number = engine.keys.cluster.missing_key_number();
    let fetched = request_cluster_keys(&engine, number).await;
    // Keep only the cluster keys up to the requested `number`. The response may also contain newer
    // keys, which this node must not use until the replicated state marks them as active.
    let Some(earlier) = fetched.and_then(|keys| keys.keys_up_to(number)) else {
        return tokio::time::sleep(RETRY_DELAY).await;
    };
    match engine.keys.store_earlier_cluster_keys(&engine.data, &earlier) {
        Ok(()) => {
            tracing::info!(number, "an earlier cluster key that was missed is here");
            crate::background::certificates::served_certificate::reload_certificates(&engine);
        }
        Err(error) => log_key_error(&error),
    }
}

/// Fetches the cluster key with this number, and the earlier ones, from any member that has it.
async fn request_cluster_keys(engine: &Engine, number: u32) -> Option<ClusterKeyRingHandle> {
    let given = match request_serialized_key(&engine.cluster, number).await {
        Ok(text) => Secret::new(String::from_utf8_lossy(&text).into_owned()),
        Err(error) => {
            tracing::debug!(
                why = tiebeam_proto::report::chain(&error),
                number,
                "no cluster key yet"
            );
            return None;
        }
    };
    ClusterKeyRingHandle::from_text(&given).inspect_err(log_key_error).ok()
}

/// A node has one pending key. Storing a superseded one could overwrite the only copy of its
/// successor, which the master writes before State announces it.
fn is_superseded(number: u32, latest: &ClusterKeyStatus) -> bool {
    latest.number != number || latest.due && !latest.used
}

async fn fetch_and_store_key(engine: &Engine, shared_key: &ClusterKeyStatus) {
    let Some(key) = request_cluster_keys(engine, shared_key.number).await else { return };
    if is_superseded(shared_key.number, &engine.applied.state().shared_key) {
        return;
    }
    let stored =
        match key.fingerprint(shared_key.number).is_some_and(|print| print == shared_key.print) {
            true => engine.keys.store_pending_cluster_key(&engine.data, key).map(|()| true),
            false => Ok(false),
        };
    match stored {
        Ok(true) => tracing::info!(number = shared_key.number, "the new cluster key is here"),
        Ok(false) => {
            tracing::warn!(number = shared_key.number, "a node sent a different key than expected")
        }
        Err(error) => log_key_error(&error),
    }
}

/// Starts using the new key if State has activated it and this node has it.
pub fn activate_cluster_key_if_due(engine: &Engine, shared_key: &ClusterKeyStatus) {
    if !shared_key.used {
        return;
    }
    match engine.keys.activate_pending_cluster_key(&engine.data, shared_key) {
        Ok(false) => {}
        Ok(true) => {
            tracing::info!(number = shared_key.number, "the new cluster key is used");
            crate::background::certificates::served_certificate::reload_certificates(engine);
        }
        Err(error) => log_key_error(&error),
    }
}

fn log_key_error(error: &KeyManagementError) {
    tracing::error!(error = %tiebeam_proto::report::chain(error), "a cluster key cannot be stored");
}

/// Whether a new key is due, or has been created but not activated.
fn is_rotation_pending(shared_key: &ClusterKeyStatus) -> bool {
    shared_key.due || shared_key.number > 0 && !shared_key.used
}

/// Whether this node is the master and a rotation is pending.
pub fn is_master_with_pending_rotation(engine: &Engine) -> bool {
    engine.is_master() && is_rotation_pending(&engine.applied.state().shared_key)
}

/// Performs the master's part of a cluster key rotation: creates a new key when one is needed, and
/// activates that key.
pub async fn advance_key_rotation(engine: Arc<Engine>) {
    let engine = &*engine;
    let state = engine.applied.state();
    let shared_key = &state.shared_key;
    // Before creating a key, activate on this node the key from the previous rotation. The
    // replicated state may have just marked that key as active while this node still stores it as
    // pending. A new pending key would then overwrite it on disk.
    activate_cluster_key_if_due(engine, shared_key);
    let has_key = shared_key.number == 0
        || shared_key.used
        || engine.keys.key_number_if_present(shared_key) == shared_key.number;
    let missed_for =
        engine.cluster.track_missing_cluster_key((!has_key).then_some(shared_key.number));
    if shared_key.due || missed_for.is_some_and(|so_long| so_long > LOST_AFTER) {
        engine.cluster.track_missing_cluster_key(None);
        return create_next_cluster_key(engine, shared_key).await;
    }
    if shared_key.number > 0
        && !shared_key.used
        && has_key
        && online_members_have_new_key(&engine.cluster, &state)
    {
        propose_rotation_step(engine, ClusterKeyRotationStep::Used { number: shared_key.number })
            .await;
    }
}

/// Generates the next cluster key and writes it to disk. Only then is its number proposed, which
/// tells the members to fetch it.
async fn create_next_cluster_key(engine: &Engine, shared_key: &ClusterKeyStatus) {
    let created = engine.keys.cluster.generate_next(shared_key.number).and_then(|key| {
        let number = key.newest_key_number();
        let print = key.fingerprint(number).unwrap_or_default();
        engine.keys.store_pending_cluster_key(&engine.data, key)?;
        Ok((number, print))
    });
    match created {
        Ok((number, print)) => {
            propose_rotation_step(engine, ClusterKeyRotationStep::Made { number, print }).await
        }
        Err(error) => log_key_error(&error),
    }
}

async fn propose_rotation_step(engine: &Engine, step: ClusterKeyRotationStep) {
    match engine.proposer.propose(Body::Key(step.clone())).await {
        Ok(_) => tracing::info!(?step, "cluster key"),
        Err(error) => tracing::debug!(?step, %error, "to be tried again"),
    }
}

/// Whether every other member that is online has reported to this master that it has the key.
fn online_members_have_new_key(cluster: &ClusterHandle, state: &State) -> bool {
    let number = u64::from(state.shared_key.number);
    state.members.iter().all(|(node, member)| {
        let raft_id = member.raft_id;
        *node == cluster.node_id()
            || !cluster.is_reachable(raft_id)
            || cluster
                .member_report_in_current_term(raft_id)
                .is_some_and(|report| report.key == number)
    })
}

/// Requests the serialized cluster key with this number from any member that has it.
async fn request_serialized_key(
    cluster: &ClusterHandle,
    number: u32,
) -> Result<Bytes, PeerRpcError> {
    cluster.get_from_any_peer(format!("/cluster-key/{number}")).await
}
