//! Waits until one of several paths has another digest, and reads them all from one State. `values`
//! does that on any node, and `events` with `known` is its case of one path on the master.

use super::{caller_name, isolated_error, revocation};
use crate::background::isolation;
use crate::engine::Engine;
use crate::engine::config_read_permission::first_denial;
use crate::engine::event_subscriptions::{SubscriptionFilter, format_cursor};
use crate::engine::value_digests::{Encoded, Form};
use crate::pipeline::environment::JobExecutionIdentity;
use crate::pipeline::job_function_runner::run_job_function;
use crate::pipeline::submit::find_job_definition;
use crate::state::proposer::ProposeError;
use futures_util::future::select_all;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::keys::KeyMatch;
use tiebeam_proto::{ErrorCode, Outcome, RpcError};
use tiebeamd_front::service_trait::RpcCallContext;
use tokio::time::Instant;

/// Only paths that overlap can exceed this.
const ANSWER_BYTES_MAX: usize = 2 * tiebeam_proto::limits::CONFIG_LIMITS.1;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Consistency {
    /// Only the master answers.
    Master,
    /// Any node answers, after a read index.
    Linearizable,
    /// As `Linearizable`, but a node that gets no read index answers from its own State.
    Stale,
}

/// What a watcher waits for.
#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    /// A path has another digest.
    Values(Form),
    /// The function says that the keys which match by this rule need an answer.
    Keys(KeyMatch, &'a (dyn Fn(&State) -> bool + Sync)),
}

pub(super) struct Watch<'a> {
    pub engine: &'a Arc<Engine>,
    pub call: &'a RpcCallContext,
    /// Each path, with the digest that the caller knows. There is at least one.
    pub paths: Vec<(ConfigPath, Option<&'a str>)>,
    pub subject: Subject<'a>,
    /// Runs each time that the caller is found to have the right to all paths.
    pub on_allowed: &'a (dyn Fn() + Sync),
    pub consistency: Consistency,
    /// Makes the call's error for a path that the caller may not read.
    pub deny: fn(&Watch<'_>, &ConfigPath, RpcError) -> RpcError,
}

pub(super) struct Entry {
    pub encoded: Arc<Encoded>,
    pub is_changed: bool,
    /// The value as this caller sees it, if others may see another.
    own: Option<Value>,
}

impl Entry {
    /// `None` if the path is absent or unchanged.
    pub fn into_value(self, state: &State, path: &ConfigPath) -> Option<Value> {
        self.is_changed.then(|| self.own.or_else(|| state.config.redacted_value(path)))?
    }
}

pub(super) struct Reading {
    pub state: Arc<State>,
    pub is_stale: bool,
    /// In the order of the paths.
    pub entries: Vec<Entry>,
}

impl Watch<'_> {
    /// Runs the function of `config_get`, so that the same secrets are hidden. The digest is taken
    /// from that result, and so tells nothing about them.
    async fn read_as_caller(
        &self,
        state: Arc<State>,
        path: &ConfigPath,
    ) -> Result<Value, RpcError> {
        let job = find_job_definition(self.engine, "config_get")?;
        let params = [("path".to_owned(), json!(path.as_str()))].into_iter().collect();
        let identity = JobExecutionIdentity::default();
        let user = caller_name(self.call);
        let plan = run_job_function(self.engine, job, user, &params, state, identity, false).await;
        match plan.outcome {
            Outcome::Ok => Ok(plan.output.map(Arc::unwrap_or_clone).unwrap_or_default()),
            _ => Err(RpcError::new(ErrorCode::Internal, plan.error.unwrap_or_default())),
        }
    }

    fn first_denial(&self, state: &State) -> Option<(&ConfigPath, RpcError)> {
        let paths = self.paths.iter().map(|(path, _)| path);
        let denial = first_denial(self.engine, state, caller_name(self.call), paths);
        if denial.is_none() {
            (self.on_allowed)();
        }
        denial
    }

    async fn read(&self, state: &Arc<State>) -> Result<Vec<Entry>, RpcError> {
        let Subject::Values(form) = self.subject else { return Ok(Vec::new()) };
        let nodes = self.paths.iter().filter_map(|(path, _)| state.config.get(path));
        if nodes.map(|node| node.size_bytes()).sum::<usize>() > ANSWER_BYTES_MAX {
            let text = "the paths repeat too much: leave out those that lie below another one";
            return Err(RpcError::new(ErrorCode::TooLarge, text).field("paths"));
        }
        let mut entries = Vec::with_capacity(self.paths.len());
        for (path, known) in &self.paths {
            let shared = self.engine.value_digests.shared(state, path, form);
            let mut own = None;
            if shared.is_none() && state.config.get(path).is_some() {
                own = Some(Box::pin(self.read_as_caller(state.clone(), path)).await?);
            }
            let encoded = shared.unwrap_or_else(|| Arc::new(form.encode(own.as_ref())));
            entries.push(Entry { is_changed: *known != Some(&encoded.digest), encoded, own });
        }
        Ok(entries)
    }

    fn is_due(&self, state: &State, entries: &[Entry]) -> bool {
        match self.subject {
            Subject::Values(_) => entries.iter().any(|entry| entry.is_changed),
            Subject::Keys(_, is_due) => is_due(state),
        }
    }

    /// Whether this node's own State gives no reason to answer.
    async fn may_sleep(&self) -> bool {
        let state = self.engine.applied.state();
        self.paths.iter().all(|(_, known)| known.is_some())
            && self.first_denial(&state).is_none()
            && self.read(&state).await.is_ok_and(|all| !self.is_due(&state, &all))
    }

    async fn stale_state(&self) -> Result<Arc<State>, RpcError> {
        let engine = self.engine;
        engine.applied.wait_for_index(engine.metrics.commit_at_start.load(Relaxed)).await;
        let state = engine.applied.state();
        let is_denied =
            engine.cluster.peers().is_some_and(|it| !it.nodes_denying_membership().is_empty());
        if is_denied || !state.members.contains_key(&engine.identity.node_id) {
            return Err(isolated_error());
        }
        Ok(state)
    }

    async fn confirmed_master_state(&self, time: Instant) -> Result<Arc<State>, RpcError> {
        let engine = self.engine;
        // The shared round gives up sooner than a master with a slow disk may need.
        let state = match engine.catch_up_to(time).await {
            true => engine.ensure_master(engine.applied.state()),
            false => engine.master_state().await,
        };
        state.map_err(|error| error.to_rpc_error(true))
    }

    /// Reads a State that has all changes from before `time`. This node may have been cut off
    /// without knowing it yet, so a majority confirms that.
    async fn read_confirmed(&self, time: Instant) -> Result<Reading, RpcError> {
        let (state, is_stale) = if self.consistency == Consistency::Master {
            (self.confirmed_master_state(time).await?, false)
        } else if self.engine.catch_up_to(time).await {
            (self.engine.applied.state(), false)
        } else if self.consistency == Consistency::Stale {
            (self.stale_state().await?, true)
        } else {
            return Err(isolated_error());
        };
        if let Some((path, error)) = self.first_denial(&state) {
            return Err((self.deny)(self, path, error));
        }
        Ok(Reading { entries: self.read(&state).await?, state, is_stale })
    }

    /// Returns `None` if the login is revoked or the node stops. `cursors` has one item for each
    /// path, and no event up to it is missing in the result.
    pub(super) async fn wait(
        &self,
        mut until: Instant,
        cursors: &mut [(u64, u32)],
    ) -> Result<Option<Reading>, RpcError> {
        let Watch { engine, call, consistency, .. } = *self;
        let needs_master = consistency == Consistency::Master;
        let needs_majority = consistency != Consistency::Stale;
        let begun = Instant::now();
        until = engine.shared_read_index.align(begun, until);
        let may_become_stale = !needs_majority && !*engine.cluster.isolated.borrow();
        let mut role = engine.role.clone();
        let rule = if let Subject::Keys(rule, _) = self.subject { rule } else { KeyMatch::Key };
        let watch = async {
            let mut slot = None;
            loop {
                cursors.fill(engine.applied.newest_event_cursor());
                let is_over = Instant::now() >= until;
                if slot.is_some() || is_over || !self.may_sleep().await {
                    let time = if is_over { begun.max(until) } else { begun };
                    let reading = Box::pin(self.read_confirmed(time)).await?;
                    if is_over || self.is_due(&reading.state, &reading.entries) {
                        return Ok(Some(reading));
                    }
                }
                if slot.is_none() {
                    slot = Some(engine.path_watchers.admit()?);
                }
                let mut changes = Vec::with_capacity(cursors.len());
                for ((path, _), cursor) in self.paths.iter().zip(cursors.iter_mut()) {
                    let change = engine.path_watchers.matches_changed(engine, path, rule, cursor);
                    changes.push(Box::pin(change));
                }
                tokio::select! {
                    biased;
                    () = call.stop.cancelled() => return Ok(None),
                    _ = role.wait_for(|role| !role.leads), if needs_master => {
                        return Err(ProposeError::NotMaster.to_rpc_error(true));
                    }
                    () = tokio::time::sleep_until(until) => {}
                    // The stale answer sends the client to another node.
                    () = isolation::wait(engine), if may_become_stale => until = Instant::now(),
                    _ = select_all(changes) => {}
                }
            }
        };
        tokio::select! {
            biased;
            () = revocation(engine, call) => Ok(None),
            () = isolation::wait(engine), if needs_majority => Err(isolated_error()),
            read = watch => read,
        }
    }
}

fn parse(filter: &Value) -> Result<(ConfigPath, &str), RpcError> {
    let mut rest = filter.as_object().cloned().unwrap_or_default();
    rest.remove("known");
    SubscriptionFilter::parse(&rest.into())?.path.zip(filter["known"].as_str()).ok_or_else(|| {
        let text = "`known` must be a digest or an empty string, and needs `path`";
        RpcError::new(ErrorCode::InvalidArguments, text).field("known")
    })
}

/// `events` with `known`.
pub(super) async fn wait(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    filter: &Value,
    until: Instant,
) -> Result<Value, RpcError> {
    let (path, known) = parse(filter)?;
    let watch = Watch {
        engine,
        call,
        paths: vec![(path, Some(known))],
        subject: Subject::Values(Form::Canonical),
        on_allowed: &|| (),
        consistency: Consistency::Master,
        deny: |_, _, error| error,
    };
    let mut cursors = [engine.applied.newest_event_cursor()];
    let reading = watch.wait(until, &mut cursors).await?;
    let mut answer = json!([{"cursor": format_cursor(cursors[0]), "digest": known}]);
    if let Some(Reading { state, mut entries, .. }) = reading
        && let Some(entry) = entries.pop().filter(|it| it.is_changed)
    {
        answer[0]["digest"] = entry.encoded.digest.as_str().into();
        answer[0]["value"] = entry.into_value(&state, &watch.paths[0].0).unwrap_or_default();
    }
    Ok(answer)
}
