//! The loop in which a call waits for a change of some paths. It confirms each State that it
//! returns, and ends the wait when the node is cut off or the login is revoked.

use super::{caller_name, isolated_error, revocation};
use crate::background::isolation;
use crate::engine::Engine;
use crate::state::proposer::ProposeError;
use futures_util::future::{OptionFuture, select_all};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::RpcError;
use tiebeam_proto::keys::KeyMatch;
use tiebeamd_front::service_trait::{AuthMethod, RpcCallContext};
use tokio::time::Instant;

const RENEWAL_MARGIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Consistency {
    /// Only the master answers.
    Master,
    /// Any node answers, after a read index.
    Linearizable,
    /// As `Linearizable`, but a node that gets no read index answers from its own State.
    Stale,
}

impl Consistency {
    pub fn on_any_node(engine: &Engine, allows_stale: bool) -> Consistency {
        let is_stale = allows_stale && engine.settings.load().allows_stale_reads();
        if is_stale { Consistency::Stale } else { Consistency::Linearizable }
    }
}

/// A call, and the changes that wake it.
#[derive(Clone, Copy)]
pub(super) struct Interest<'a> {
    pub engine: &'a Arc<Engine>,
    pub call: &'a RpcCallContext,
    /// There is at least one.
    pub paths: &'a [ConfigPath],
    pub rule: KeyMatch,
    /// The lock keys with this prefix wake it too.
    pub lock_keys: Option<&'a str>,
}

pub(super) struct Reading {
    pub state: Arc<State>,
    pub is_stale: bool,
    /// `state` has all events up to this one.
    pub cursor: (u64, u32),
}

impl Reading {
    /// For a stale reading, the time since a majority has confirmed it.
    pub fn age(&self, engine: &Engine) -> Option<Duration> {
        self.is_stale.then(|| engine.shared_read_index.age().unwrap_or(Duration::MAX))
    }
}

async fn stale_state(engine: &Engine) -> Result<Arc<State>, RpcError> {
    engine.applied.wait_for_index(engine.metrics.commit_at_start.load(Relaxed)).await;
    let state = engine.applied.state();
    let is_denied =
        engine.cluster.peers().is_some_and(|it| !it.nodes_denying_membership().is_empty());
    if is_denied || !state.members.contains_key(&engine.identity.node_id) {
        return Err(isolated_error());
    }
    Ok(state)
}

/// A State that has all changes from before `time`, and whether it is stale instead. This node may
/// have been cut off without knowing it yet, so a majority confirms that.
pub(super) async fn confirm(
    engine: &Engine,
    consistency: Consistency,
    time: Instant,
) -> Result<(Arc<State>, bool), RpcError> {
    let masters = match (consistency, engine.catch_up_to(time).await) {
        (Consistency::Master, true) => engine.ensure_master(engine.applied.state()),
        // The shared round gives up sooner than a master with a slow disk may need.
        (Consistency::Master, false) => engine.master_state().await,
        (_, true) => return Ok((engine.applied.state(), false)),
        (Consistency::Stale, false) => return Ok((stale_state(engine).await?, true)),
        (Consistency::Linearizable, false) => return Err(isolated_error()),
    };
    Ok((masters.map_err(|error| error.to_rpc_error(true))?, false))
}

/// A workload gets an ordinary answer before its token expires, and calls again with the next one.
/// A call in the last moment waits for the expiry itself, so that no client spins.
fn time_to_renew(engine: &Engine, call: &RpcCallContext) -> Option<Duration> {
    let caller = call.caller.as_ref().filter(|it| matches!(it.via, AuthMethod::Workload(_)))?;
    let left =
        Duration::from_micros(caller.expires_us?.saturating_sub(engine.applied.cluster_time_us()));
    Some(if left > 2 * RENEWAL_MARGIN { left - RENEWAL_MARGIN } else { left })
}

/// Waits until `is_due` says so or fails for a confirmed State, or until the time is over. It has
/// passed the State that is returned. `None` means that the login is revoked or the node stops.
pub(super) async fn wait_until<E: From<RpcError>, F: Future<Output = Result<bool, E>>>(
    interest: &Interest<'_>,
    consistency: Consistency,
    until: Instant,
    is_due: impl Fn(Arc<State>) -> F,
) -> Result<Option<Reading>, E> {
    let Interest { engine, call, paths, rule, lock_keys } = *interest;
    let needs_master = consistency == Consistency::Master;
    let needs_majority = consistency != Consistency::Stale;
    let begun = Instant::now();
    let until = engine.shared_read_index.align(begun, until);
    let mut until = time_to_renew(engine, call).map_or(until, |left| until.min(begun + left));
    let may_become_stale = !needs_majority && !*engine.cluster.isolated.borrow();
    let mut role = engine.role.clone();
    let watch = async {
        let mut slot = None;
        let mut locks = lock_keys.map(|prefix| engine.applied.lock_keys.watch(prefix));
        loop {
            let cursor = engine.applied.newest_event_cursor();
            let is_over = Instant::now() >= until;
            // A call may go to sleep on this node's own State, which costs raft nothing.
            let may_sleep = slot.is_none()
                && !is_over
                && matches!(is_due(engine.applied.state()).await, Ok(false));
            if !may_sleep {
                let time = if is_over { begun.max(until) } else { begun };
                let (state, is_stale) = Box::pin(confirm(engine, consistency, time)).await?;
                if is_due(state.clone()).await? || is_over {
                    return Ok(Some(Reading { state, is_stale, cursor }));
                }
            }
            if slot.is_none() {
                slot = Some(engine.path_watchers.slots.admit(caller_name(call))?);
            }
            let mut cursors = vec![cursor; paths.len()];
            let mut changes = Vec::with_capacity(paths.len());
            for (path, cursor) in paths.iter().zip(&mut cursors) {
                let change = engine.path_watchers.matches_changed(engine, path, rule, cursor);
                changes.push(Box::pin(change));
            }
            tokio::select! {
                biased;
                () = call.stop.cancelled() => return Ok(None),
                _ = role.wait_for(|role| !role.leads), if needs_master => {
                    return Err(ProposeError::NotMaster.to_rpc_error(true).into());
                }
                () = tokio::time::sleep_until(until) => {}
                // The stale answer sends the client to another node.
                () = isolation::wait(engine), if may_become_stale => until = Instant::now(),
                _ = select_all(changes) => {}
                Some(()) = OptionFuture::from(locks.as_mut().map(|it| it.changed())) => {}
            }
        }
    };
    tokio::select! {
        biased;
        () = revocation(engine, call) => Ok(None),
        () = isolation::wait(engine), if needs_majority => Err(isolated_error().into()),
        read = watch => read,
    }
}
