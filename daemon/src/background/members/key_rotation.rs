//! A new cluster key after a member was removed: the master makes it, the members fetch it, and it
//! is used once every member that is online has it.
//!
//! State says that one is due, then its number and fingerprint, then that it is used; the key
//! itself goes over the peer channel only. A member that was away fetches it when it is back, and
//! an earlier one when it has something to open with it.
//! Nothing here seals or opens anything: that is [`crate::local::keys`].

use crate::cluster::Cluster;
use crate::cluster::rpc::{self, RemoteError};
use crate::engine::Engine;
use crate::local::keys::{ClusterKeys, KeyError};
use crate::local::secret::Secret;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::proposal::{Body, KeyStep};
use tiebeam_core::state::SharedKey;

/// After so long the key that was made is taken to be lost with its maker, and another is made.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Pause after an earlier key that no member gave: it may be lost for good.
const AGAIN: Duration = Duration::from_secs(10);

/// A login waits this long for a new cluster key. That is longer than it takes to detect a dead
/// member.
const LOGIN_WAITS: Duration = Duration::from_secs(5);

/// Waits until no new key is on its way: a token that is made with the present one would end with
/// it, in a moment. A token is better than none, so the wait has an end.
pub async fn settled(engine: &Engine) {
    let is_settled = || {
        let named = &engine.applied.state().shared_key;
        !is_on_its_way(named) && engine.keys.cluster.newest() >= named.number
    };
    let wait = async {
        while !is_settled() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let _late = tokio::time::timeout(LOGIN_WAITS, wait).await;
}

/// Whether State names a key that is not here.
pub fn lacks_key(engine: &Engine) -> bool {
    let state = engine.applied.state();
    state.shared_key.number > 0 && engine.keys.held(&state.shared_key) == 0
}

/// Fetches the key that State names.
pub async fn fetch_key(engine: Arc<Engine>) {
    let named = engine.applied.state().shared_key.clone();
    fetch(&engine, &named).await;
}

/// Whether an earlier key is not here although something was to be opened with it.
pub fn lacks_earlier(engine: &Engine) -> bool {
    engine.keys.cluster.missed() > 0
}

/// Fetches the earlier key that was missed.
pub async fn fetch_earlier(engine: Arc<Engine>) {
    let number = engine.keys.cluster.missed();
    let given = ask(&engine, number).await;
    // Nothing newer: a key is used once State says so.
    let Some(earlier) = given.and_then(|keys| keys.up_to(number)) else {
        return tokio::time::sleep(AGAIN).await;
    };
    match engine.keys.keep_earlier(&engine.data, &earlier) {
        Ok(()) => {
            tracing::info!(number, "an earlier cluster key that was missed is here");
            crate::background::certificates::serving::refresh(&engine);
        }
        Err(error) => tell_of(&error),
    }
}

/// Fetches the cluster key with this number, and the earlier ones, from any member that has it.
async fn ask(engine: &Engine, number: u32) -> Option<ClusterKeys> {
    let given = match cluster_key(&engine.cluster, number).await {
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
    ClusterKeys::from_text(&given).inspect_err(tell_of).ok()
}

async fn fetch(engine: &Engine, named: &SharedKey) {
    let Some(key) = ask(engine, named.number).await else { return };
    let kept = match key.fingerprint(named.number).is_some_and(|print| print == named.print) {
        true => engine.keys.keep_next(&engine.data, key).map(|()| true),
        false => Ok(false),
    };
    match kept {
        Ok(true) => tracing::info!(number = named.number, "the new cluster key is here"),
        Ok(false) => tracing::warn!(number = named.number, "a member gave another key"),
        Err(error) => tell_of(&error),
    }
}

/// Uses the key that State names, if it says so and the key is here and not in use.
pub fn take_up(engine: &Engine, named: &SharedKey) {
    if !named.used {
        return;
    }
    match engine.keys.use_next(&engine.data, named) {
        Ok(false) => {}
        Ok(true) => {
            tracing::info!(number = named.number, "the new cluster key is used");
            crate::background::certificates::serving::refresh(engine);
        }
        Err(error) => tell_of(&error),
    }
}

fn tell_of(error: &KeyError) {
    tracing::error!(error = %tiebeam_proto::report::chain(error), "a cluster key is not kept");
}

/// Whether a new key is due, or made and not used yet.
fn is_on_its_way(named: &SharedKey) -> bool {
    named.due || named.number > 0 && !named.used
}

/// Whether a master may have something to do about the key.
pub fn is_key_due(engine: &Engine) -> bool {
    engine.is_master() && is_on_its_way(&engine.applied.state().shared_key)
}

/// The master's side of a rotation: it creates the key that is due, and activates it.
pub async fn lead(engine: Arc<Engine>) {
    let engine = &*engine;
    let state = engine.applied.state();
    let named = &state.shared_key;
    // A key that is made takes the place of the one that waits, which may be used since a moment.
    take_up(engine, named);
    let is_here = named.number == 0 || named.used || engine.keys.held(named) == named.number;
    let missed_for = engine.cluster.misses_key((!is_here).then_some(named.number));
    if named.due || missed_for.is_some_and(|so_long| so_long > LOST_AFTER) {
        engine.cluster.misses_key(None);
        return make(engine, named).await;
    }
    if named.number > 0 && !named.used && is_here && all_have_it(&engine.cluster, &state) {
        propose_step(engine, KeyStep::Used { number: named.number }).await;
    }
}

/// Creates the key, and makes it durable before any member learns of it.
async fn make(engine: &Engine, named: &SharedKey) {
    let made = engine.keys.cluster.successor(named.number).and_then(|key| {
        let number = key.newest();
        let print = key.fingerprint(number).unwrap_or_default();
        engine.keys.keep_next(&engine.data, key)?;
        Ok((number, print))
    });
    match made {
        Ok((number, print)) => propose_step(engine, KeyStep::Made { number, print }).await,
        Err(error) => tell_of(&error),
    }
}

async fn propose_step(engine: &Engine, step: KeyStep) {
    match engine.proposer.propose(Body::Key(step.clone())).await {
        Ok(_) => tracing::info!(?step, "cluster key"),
        Err(error) => tracing::debug!(?step, %error, "to be tried again"),
    }
}

/// Whether every other member that is online has reported to this master that it has the key.
fn all_have_it(cluster: &Cluster, state: &State) -> bool {
    let number = u64::from(state.shared_key.number);
    state.members.iter().all(|(node, member)| {
        let raft_id = member.raft_id;
        *node == cluster.own()
            || !cluster.is_online(raft_id)
            || cluster.newest_report(raft_id).is_some_and(|report| report.key == number)
    })
}

/// The text of one cluster key, from the master or whoever has it.
async fn cluster_key(cluster: &Cluster, number: u32) -> Result<Bytes, RemoteError> {
    cluster.request_any_peer(format!("/cluster-key/{number}"), rpc::ANSWER_WAIT).await
}
