//! Gives each voter the keys of the cluster's CAs, and deletes all other CA keys.

use super::key_report;
use crate::cluster::peer_rpc::RESPONSE_BYTES_MAX;
use crate::engine::Engine;
use crate::local::ca::CaError;
use crate::local::keys::ca_files;
use crate::local::secret_wrapper::Secret;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::ca_rotation::{Ca, Rotation};
use tiebeam_core::feature_level::ROTATION;

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The part of State that decides which keys this node has.
#[derive(PartialEq)]
struct Goal {
    rotation: Arc<Rotation>,
    is_voter: bool,
    may_delete: bool,
}

impl Goal {
    fn of(engine: &Engine, state: &State) -> Goal {
        let own = state.member_by_raft_id(engine.identity.raft_id());
        Goal {
            rotation: state.ca.clone(),
            is_voter: own.is_some_and(|(_, member)| member.voter),
            may_delete: own.is_some() && state.feature_level >= ROTATION,
        }
    }
}

pub async fn run(engine: Arc<Engine>) {
    let mut changes = engine.applied.watch_cluster_changes();
    let mut reached = None;
    let mut last_error = None;
    loop {
        let goal = Goal::of(&engine, &engine.applied.state());
        if reached.as_ref() != Some(&goal) {
            let ended = tokio::select! {
                ended = reach(&engine, &goal) => ended,
                () = engine.stop.cancelled() => return,
            };
            let error = ended.as_ref().err().map(|error| tiebeam_proto::report::chain(error));
            if error.is_some() && error != last_error {
                tracing::warn!(why = error, "the CA keys are not as they should be");
            }
            last_error = error;
            reached = ended.unwrap_or(false).then_some(goal);
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = tokio::time::sleep(RETRY_DELAY), if reached.is_none() => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

pub fn store(engine: &Engine, key: &Secret<String>) -> Result<bool, CaError> {
    let _files = engine.ca_files.lock();
    ca_files::store_key(&engine.data, &engine.applied.state().ca, key)
}

/// Every online member is asked, because the master may not have the key yet.
async fn fetch(engine: &Engine, goal: &Goal, ca: &Ca) -> Result<bool, CaError> {
    // Older versions know only the short route.
    let route = match goal.rotation.current {
        Some(_) => format!("/ca-key/{}", ca.fingerprint),
        None => "/ca-key".to_owned(),
    };
    for member in engine.cluster.other_members() {
        if engine.cluster.is_online(member)
            && let Ok(key) =
                engine.cluster.get_from_peer(member, route.clone(), RESPONSE_BYTES_MAX).await
            && store(engine, &Secret::new(String::from_utf8_lossy(&key).into_owned()))?
        {
            tracing::info!(ca = ca.subject, "this voter has the CA key");
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns false if something is left for the next try.
async fn reach(engine: &Arc<Engine>, goal: &Goal) -> Result<bool, CaError> {
    let data = &engine.data;
    let mut kept = ca_files::all(data, &goal.rotation)?;
    let mut is_complete = true;
    if goal.is_voter {
        for ca in &kept {
            is_complete &= ca_files::key_of(data, ca).is_ok() || fetch(engine, goal, ca).await?;
        }
    } else if goal.may_delete {
        // A demoted node may have the last copy of a key.
        kept.retain(|ca| ca_files::key_of(data, ca).is_ok());
        let mut voters = Vec::from_iter(engine.applied.state().voters().map(|(node, _)| node));
        while !kept.is_empty()
            && let Some(voter) = voters.pop()
        {
            let report = key_report::request(engine, voter).await.unwrap_or_default();
            kept.retain(|ca| !report.ca_keys.contains(&ca.fingerprint));
        }
        is_complete = kept.is_empty();
    }
    // Before the first rotation only `ca.crt` names the CA, and somebody may have replaced it.
    let is_unsure = goal.rotation.current.is_none()
        && !ca_files::spare_keys(data, &ca_files::all(data, &goal.rotation)?)?.is_empty();
    if !goal.may_delete || is_unsure || ca_files::spare_keys(data, &kept)?.is_empty() {
        return Ok(is_complete);
    }
    // While the log is replayed, a voter looks like a learner, and a new key like a stray one.
    if !engine.catch_up_to(tokio::time::Instant::now()).await {
        return Ok(false);
    }
    let _files = engine.ca_files.lock();
    if Goal::of(engine, &engine.applied.state()) != *goal
        || !ca_files::follow(data, &goal.rotation)?
    {
        return Ok(false);
    }
    ca_files::delete_spare_keys(data, &kept).map(|()| is_complete)
}
