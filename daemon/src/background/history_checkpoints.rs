//! Creates history checkpoints on the master. A checkpoint is the value of the history's hash chain
//! at one record, signed by the voters.
//!
//! The master drafts the checkpoint, collects the signatures and proposes the result. It does so on
//! request, when a checkpoint is due, and before the set of voters changes.
//!
//! State keeps the last checkpoint, so an offline voter's key stays in the next one. A change of
//! the voters waits up to 10 s for a checkpoint that names the next voters.

use crate::cluster::peer_rpc::build_get_request;
use crate::engine::checkpoint_signer::{HistoryCheckpointSignRequest, own_public_key};
use crate::engine::{Engine, record_lookup};
use crate::state::proposer::{ProposalResult, ProposeError};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::membership::MemberChange;
use tiebeam_core::raft_proposal::Body;
use tiebeam_core::{ApplyResult, State};
use tiebeam_history::checkpoint_verification::is_valid_signature;
use tiebeam_proto::checkpoint::{PublicKeys, SignedCheckpoint};
use tiebeam_proto::report;
use tokio::time::{Instant, timeout, timeout_at};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which the master waits for every voter to sign a history checkpoint. After that,
/// the signatures of a majority are enough.
const ALL_VOTERS_WAIT: Duration = Duration::from_secs(2);
/// Timeout for a voter to sign a history checkpoint. It is long because a voter reads its whole
/// history before it signs the first checkpoint.
const SIGNATURE_TIMEOUT: Duration = Duration::from_secs(1800);
/// The longest time for which a change of the set of voters is delayed, so that the current voters
/// can first sign a checkpoint of the history.
const VOTER_CHANGE_WAIT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub enum HistoryCheckpointError {
    #[error("the history has no record to sign yet")]
    Empty,
    #[error("too few voters signed: {0}")]
    TooFewSignatures(String),
    #[error("another checkpoint came first; try again")]
    Outdated,
    #[error("the checkpoint was not recorded: {0}")]
    Propose(#[from] ProposeError),
}

/// Makes the checkpoints that are due, while this node is the master.
pub async fn run_checkpoint_loop(engine: Arc<Engine>) {
    let mut has_warned = false;
    while engine.wait_for_next_poll(POLL_INTERVAL).await {
        let clock_us = engine.applied.cluster_time_us();
        if !engine.is_master() || !engine.applied.state().is_checkpoint_due(clock_us) {
            continue;
        }
        let Some(made) = engine.stop.run_until_cancelled(make_checkpoint(&engine)).await else {
            return;
        };
        if let Some(error) = made.as_ref().err().filter(|_| !has_warned) {
            tracing::warn!(%error, "the history has no new checkpoint");
        }
        has_warned = made.is_err();
    }
}

/// Makes a checkpoint that covers every job that has ended.
///
/// # Errors
/// Too few voters signed, or this node is no longer the master.
pub async fn make_checkpoint(
    engine: &Arc<Engine>,
) -> Result<SignedCheckpoint, HistoryCheckpointError> {
    record_lookup::wait_until_changes_archived(engine, &engine.applied.state()).await;
    sign_and_propose(engine, None).await
}

/// Proposes a membership change. If the set of voters changes, the current voters first sign a
/// checkpoint that lists the new voters' keys, so that a verifier of the history can trust those
/// keys.
///
/// If no checkpoint is signed within `VOTER_CHANGE_WAIT`, the change is proposed anyway, because
/// the change may be needed to repair the cluster.
pub async fn propose_member_change(
    engine: &Arc<Engine>,
    change: &MemberChange,
    body: Body,
) -> ProposalResult {
    let mut last_error = None;
    let signing = async {
        while let Err(error) = sign_next_voters(engine, change).await {
            last_error = Some(error.to_string());
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    if timeout(VOTER_CHANGE_WAIT, signing).await.is_err() {
        tracing::warn!(?change, why = last_error, "the voters change without a checkpoint");
    }
    engine.proposer.propose_conf_change(change, body).await
}

async fn sign_next_voters(
    engine: &Arc<Engine>,
    change: &MemberChange,
) -> Result<(), HistoryCheckpointError> {
    let state = engine.applied.state();
    let next = state.voters_after(Some(change));
    let is_needed = engine.is_master()
        && state.can_make_checkpoint()
        && state.is_member_change_valid(change)
        && next != state.voters_after(None)
        && !state.stored_public_keys().keys().eq(&next);
    if is_needed {
        sign_and_propose(engine, Some(change)).await?;
    }
    Ok(())
}

async fn sign_and_propose(
    engine: &Arc<Engine>,
    change: Option<&MemberChange>,
) -> Result<SignedCheckpoint, HistoryCheckpointError> {
    let _making = engine.checkpoints.making.lock().await;
    let keys = collect_public_keys(engine, change).await;
    let state = engine.applied.state();
    if !state.can_make_checkpoint() {
        return Err(HistoryCheckpointError::Empty);
    }
    let request = HistoryCheckpointSignRequest {
        draft: state.draft_checkpoint(change, keys.clone(), engine.proposer.wall_now()),
        applied: state.applied,
        change: change.cloned(),
    };
    let signatures = collect_signatures(engine, &state, &request, &keys).await?;
    let signed = SignedCheckpoint { checkpoint: request.draft, signatures };
    match engine.proposer.propose(Body::Checkpoint(Box::new(signed.clone()))).await? {
        ApplyResult::Done => Ok(signed),
        _ => Err(HistoryCheckpointError::Outdated),
    }
}

/// The public keys of the current voters, and of the voters after `change`. A key that the
/// replicated state lacks is requested from its node.
async fn collect_public_keys(engine: &Engine, change: Option<&MemberChange>) -> PublicKeys {
    let state = engine.applied.state();
    let mut keys = state.stored_public_keys();
    for node in state.voters_after(None).union(&state.voters_after(change)) {
        if keys.contains_key(node) {
            continue;
        }
        let key = match remote_member(engine, &state, *node) {
            Ok(Some(member)) => {
                let request = build_get_request("/public-key".to_owned());
                let answer = engine.cluster.request_peer(member, request, ALL_VOTERS_WAIT).await;
                answer.ok().map(|key| String::from_utf8_lossy(&key).into_owned())
            }
            Ok(None) => own_public_key(engine).ok(),
            Err(_) => None,
        };
        keys.extend(key.filter(|key| state.is_key_of_member(*node, key)).map(|key| (*node, key)));
    }
    keys
}

/// Returns the raft id of `node`, or `None` if `node` is this node. Fails if `node` is offline or
/// is not a member.
fn remote_member(engine: &Engine, state: &State, node: u32) -> Result<Option<u64>, String> {
    if node == engine.identity.node_id {
        return Ok(None);
    }
    let member = state.members.get(&node).map(|member| member.raft_id);
    let online = member.filter(|member| engine.cluster.is_reachable(*member));
    online.map(Some).ok_or_else(|| "it is offline".to_owned())
}

async fn collect_signatures(
    engine: &Arc<Engine>,
    state: &State,
    request: &HistoryCheckpointSignRequest,
    keys: &PublicKeys,
) -> Result<BTreeMap<u32, String>, HistoryCheckpointError> {
    // Request signatures from the current voters, and also from the members whose keys the previous
    // checkpoint lists. A verifier trusts those keys, so such a member may sign even if it has
    // since become a learner.
    let mut asked = state.voters_after(None);
    if state.last_checkpoint.is_some() {
        // Skip a voter whose public key is listed in neither the previous checkpoint nor the new
        // one (`draft`). A verifier of the history takes the keys from those lists, so it could not
        // check that voter's signature.
        asked.retain(|node| request.draft.voters.contains_key(node));
    }
    asked.extend(state.stored_public_keys().keys());
    let ask = |node: u32| async move {
        (node, request_signature(engine, state, node, request, keys.get(&node)).await)
    };
    let mut answers: FuturesUnordered<_> = asked.into_iter().map(ask).collect();
    let mut signatures = BTreeMap::new();
    let mut refusals = BTreeSet::new();
    let all_voters_until = Instant::now() + ALL_VOTERS_WAIT;
    loop {
        let has_enough = state.has_enough_signers(&signatures.keys().copied().collect());
        let answer = if has_enough {
            timeout_at(all_voters_until, answers.next()).await.unwrap_or(None)
        } else {
            answers.next().await
        };
        match answer {
            Some((node, Ok(signature))) => drop(signatures.insert(node, signature)),
            Some((node, Err(why))) => drop(refusals.insert(format!("node {node}: {why}"))),
            None if has_enough => return Ok(signatures),
            None => {
                let reasons = Vec::from_iter(refusals).join("; ");
                return Err(HistoryCheckpointError::TooFewSignatures(reasons));
            }
        }
    }
}

async fn request_signature(
    engine: &Arc<Engine>,
    state: &State,
    node: u32,
    request: &HistoryCheckpointSignRequest,
    key: Option<&String>,
) -> Result<String, String> {
    remote_member(engine, state, node)?;
    let key = key.ok_or("it did not send its public key")?;
    let answer = engine.request(node, request.clone(), SIGNATURE_TIMEOUT).await;
    let signature = answer.map_err(|error| report::chain(&error))??;
    let is_valid = is_valid_signature(&request.draft, key, &signature);
    is_valid.then_some(signature).ok_or_else(|| "its signature is wrong".to_owned())
}
