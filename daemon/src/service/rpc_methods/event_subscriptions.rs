//! Events: `subscribe` and `events` for clients that poll, and the stream behind `/ws`.
//!
//! The subscriber's permissions are checked for each event at delivery.

use super::arguments::RpcArguments;
use super::{
    RpcLoginRequirement, RpcMethodDeclaration, caller_name, interruption, isolated_error, tree,
};
use crate::background::isolation;
use crate::engine::Engine;
use crate::engine::config_read_permission::authorize_config_read;
use crate::engine::event_subscriptions::{
    EventSubscriptionCursor, POLL_S, SubscriptionFilter, format_cursor,
};
use crate::engine::path_watchers::changed_paths;
use crate::state::job_progress::JobProgressUpdate;
use futures_util::stream;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::apply_effects::{ClusterEvent, ClusterEventBody};
use tiebeam_proto::RpcError;
use tiebeamd_front::service_trait::{RpcCallContext, RpcMethodPlacement, SubscriberEventStream};
use tokio::sync::watch;

pub(super) const SUBSCRIBE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "subscribe",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["filter"],
    signatures: &[&["string"], &["string", "struct"]],
    help: "subscribe({jobs, kinds, path, since}): an id for events() and unsubscribe()",
    run: |engine, call, arguments| tree(async move { subscribe(&engine, &call, &arguments) }),
};

pub(super) const UNSUBSCRIBE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "unsubscribe",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id"],
    signatures: &[&["boolean", "string"]],
    help: "unsubscribe(id): ends a subscription",
    run: |engine, call, arguments| tree(async move { unsubscribe(&engine, &call, &arguments) }),
};

pub(super) const EVENTS: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "events",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id", "timeout_s"],
    signatures: &[&["array", "string"], &["array", "string", "double"]],
    help: "events(id[, timeout_s]): what happened since the last call; empty after the time. \
           With a filter in place of the id, the last entry is {cursor} for the next `since`. \
           With {path, known}, it waits for a value with another digest, and returns it",
    run: |engine, call, arguments| tree(long_poll_events(engine, call, arguments)),
};

/// The maximum number of events read at a time.
const PAGE_SIZE: usize = 256;
/// Returns the position at which a new subscription starts: the filter's `since` cursor, or else
/// the newest event.
fn initial_cursor(engine: &Engine, filter: &SubscriptionFilter) -> EventSubscriptionCursor {
    let cursor = filter.since.unwrap_or_else(|| engine.applied.newest_event_cursor());
    let progress_count = match filter.progress {
        Some((term, count)) if term == engine.role.borrow().term => count,
        _ => engine.metrics.progress.total_update_count(),
    };
    EventSubscriptionCursor { cursor, progress_count }
}

fn parse_filter(
    engine: &Engine,
    user: &str,
    value: &Value,
) -> Result<SubscriptionFilter, RpcError> {
    let filter = SubscriptionFilter::parse(value)?;
    filter.path.iter().try_for_each(|path| authorize_config_read(engine, user, path, false))?;
    Ok(filter)
}

/// The next events to deliver, and the cursor after them. Fails if the user may no longer read the
/// filter's path.
fn next_event_page(
    engine: &Engine,
    user: &str,
    filter: &SubscriptionFilter,
    at: EventSubscriptionCursor,
) -> Result<(Vec<Value>, EventSubscriptionCursor), RpcError> {
    let page = engine.applied.events_after(at.cursor, PAGE_SIZE);
    let viewer = engine.job_visibility_for_user(user);
    let mut out = Vec::new();
    if let Some((from, to)) = page.gap {
        out.push(json!({"gap": {"from": format_cursor(from), "to": format_cursor(to)}}));
    }
    let here = page.gap.map_or(at.cursor, |(_, to)| to);
    let cursor = page.events.last().map_or(here, |event| event.cursor);
    if let Some(path) = &filter.path {
        authorize_config_read(engine, user, path, false)?;
        let changes = page
            .events
            .iter()
            .filter(|event| changed_paths(engine, event).is_some_and(|(_, has)| has(path)));
        out.extend(changes.map(ClusterEvent::to_json));
        return Ok((out, EventSubscriptionCursor { cursor, ..at }));
    }
    // Every subscriber may see events about nodes, the cluster and its master, because every user
    // can get the same information from the job `node_list`.
    let is_public = |event: &ClusterEvent| {
        matches!(
            event.body,
            ClusterEventBody::Node { .. }
                | ClusterEventBody::Cluster { .. }
                | ClusterEventBody::Master { .. }
        )
    };
    let may_see_job = |owner: &str, job: &str| {
        viewer.can_see_job(owner, job, || engine.job_record(job).ok()??.0.team.clone())
    };
    let may_see =
        |event: &ClusterEvent| is_public(event) || may_see_job(event.user(), event.job_id());
    let is_wanted = |event: &&ClusterEvent| filter.matches_event(user, event) && may_see(event);
    out.extend(page.events.iter().filter(is_wanted).map(ClusterEvent::to_json));
    let (updates, update_count) = engine.metrics.progress.updates_after(at.progress_count);
    let is_wanted = |update: &&JobProgressUpdate| {
        filter.matches_progress(user, update) && may_see_job(&update.user, &update.job)
    };
    out.extend(updates.iter().filter(is_wanted).map(JobProgressUpdate::to_json));
    out.retain_mut(|event| {
        let Some(job) = event["job"].as_str().filter(|_| filter.parts).map(str::to_owned) else {
            return true;
        };
        let ancestors = engine.ancestor_job_ids(&job);
        ancestors.first().into_iter().for_each(|parent| event["whole"] = json!(parent));
        filter.allows_any_of_job_ids(&[job]) || filter.allows_any_of_job_ids(&ancestors)
    });
    Ok((out, EventSubscriptionCursor { cursor, progress_count: update_count }))
}

/// Waits for events and job progress updates that arrive after the watcher was created.
struct EventSubscriptionWatcher {
    events: watch::Receiver<(u64, u32)>,
    progress: watch::Receiver<u64>,
}

impl EventSubscriptionWatcher {
    fn from_now(engine: &Engine) -> EventSubscriptionWatcher {
        let progress = engine.metrics.progress.watch_update_count();
        EventSubscriptionWatcher { events: engine.applied.watch_event_cursor(), progress }
    }

    /// Waits for a new event or progress update. Returns `None` once a sender has closed.
    async fn changed(
        &mut self,
        engine: &Engine,
        filter: &SubscriptionFilter,
        at: &mut EventSubscriptionCursor,
    ) -> Option<()> {
        if let Some(path) = &filter.path {
            engine.path_watchers.changed(engine, path, &mut at.cursor).await;
            return Some(());
        }
        tokio::select! {
            changed = self.events.changed() => changed.ok(),
            changed = self.progress.changed() => changed.ok(),
        }
    }
}

/// Streams the events after the filter's `since` cursor, or only new events if the filter has no
/// cursor.
fn event_stream(
    engine: Arc<Engine>,
    user: String,
    filter: SubscriptionFilter,
) -> SubscriberEventStream {
    let at = initial_cursor(&engine, &filter);
    let start = (engine, user, filter, at, VecDeque::<Value>::new());
    Box::pin(stream::unfold(start, |(engine, user, filter, mut at, mut ready)| async move {
        let mut watcher = EventSubscriptionWatcher::from_now(&engine);
        loop {
            if let Some(event) = ready.pop_front() {
                return Some((Ok(event), (engine, user, filter, at, ready)));
            }
            if !engine.applied.state().is_user_enabled(&user) {
                return None;
            }
            let (events, next) = match next_event_page(&engine, &user, &filter, at) {
                Ok(page) => page,
                Err(error) => return Some((Err(error), (engine, user, filter, at, ready))),
            };
            ready.extend(events);
            if std::mem::replace(&mut at, next) == next && ready.is_empty() {
                tokio::select! {
                    changed = watcher.changed(&engine, &filter, &mut at) => changed?,
                    () = isolation::wait(&engine) => {
                        return Some((Err(isolated_error()), (engine, user, filter, at, ready)));
                    }
                }
            }
        }
    }))
}

/// The stream of a `/ws` subscription with this filter.
///
/// # Errors
/// The filter is invalid.
pub fn open_subscription(
    engine: Arc<Engine>,
    user: String,
    filter: &Value,
) -> Result<SubscriberEventStream, RpcError> {
    let filter = parse_filter(&engine, &user, filter)?;
    Ok(event_stream(engine, user, filter))
}

fn subscribe(engine: &Engine, call: &RpcCallContext, a: &RpcArguments) -> Result<Value, RpcError> {
    let filter = parse_filter(engine, caller_name(call), a.value_at(0))?;
    let at = initial_cursor(engine, &filter);
    Ok(json!(engine.subscriptions.add(caller_name(call), filter, at)?))
}

fn unsubscribe(
    engine: &Engine,
    call: &RpcCallContext,
    a: &RpcArguments,
) -> Result<Value, RpcError> {
    Ok(json!(engine.subscriptions.remove(caller_name(call), a.required_string(0)?)?))
}

async fn long_poll_events(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let user = caller_name(&call);
    let id = (!a.value_at(0).is_object()).then(|| a.required_string(0)).transpose()?;
    let seconds = a.seconds_or_default(1, 30, POLL_S)?;
    let until = tokio::time::Instant::now() + Duration::from_secs_f64(seconds);
    if a.value_at(0).get("known").is_some() {
        return super::watched_values::wait_for_other_digest(&engine, &call, a.value_at(0), until)
            .await;
    }
    let term = engine.role.borrow().term;
    let (filter, mut at) = match id {
        Some(id) => engine.subscriptions.find(user, id)?,
        None => parse_filter(&engine, user, a.value_at(0))
            .map(|filter| (filter.clone(), initial_cursor(&engine, &filter)))?,
    };
    let _call = filter.path.is_none().then(|| engine.wait_limits.acquire(user)).transpose()?;
    let mut slot = None;
    let mut watcher = EventSubscriptionWatcher::from_now(&engine);
    let mut interrupted = std::pin::pin!(interruption(&engine, &call));
    let mut found = loop {
        let (found, next) = next_event_page(&engine, user, &filter, at)?;
        let moved = next != at;
        at = next;
        if !found.is_empty() {
            break found;
        }
        if moved {
            continue;
        }
        if filter.path.is_some() && slot.is_none() && seconds > 0.0 {
            slot = Some(engine.path_watchers.slots.admit(user)?);
        }
        tokio::select! {
            _ = watcher.changed(&engine, &filter, &mut at) => {}
            () = tokio::time::sleep_until(until) => break found,
            () = call.stop.cancelled() => break found,
            ended = &mut interrupted => break ended.map(|()| found)?,
        }
    };
    match id {
        Some(id) => engine.subscriptions.advance_cursor(id, at),
        None if filter.wants_progress() => {
            let progress = format!("{term}.{}", at.progress_count);
            found.push(json!({"cursor": format_cursor(at.cursor), "progress": progress}));
        }
        None => found.push(json!({"cursor": format_cursor(at.cursor)})),
    }
    Ok(json!(found))
}
