//! Events: `subscribe` and `events` for clients that poll, and the stream behind `/ws`.
//!
//! What a subscriber may see is decided for each event when it is delivered.

use super::arguments::Arguments;
use super::{Method, Right, until_revoked, user_of};
use crate::engine::Engine;
use crate::engine::subscriptions::Filter;
use crate::engine::subscriptions::POLL_S;
use crate::engine::subscriptions::SubscriberCursor;
use crate::engine::subscriptions::cursor_text;
use crate::state::progress::ProgressUpdate;
use futures_util::stream;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::effect::{Event, EventBody};
use tiebeam_proto::RpcError;
use tiebeamd_front::service::{Call, Events, MethodClass};
use tokio::sync::watch;

pub(super) const SUBSCRIBE: Method = Method {
    name: "subscribe",
    class: MethodClass::Master,
    right: Right::LoggedIn,
    arguments: &["filter"],
    signatures: &[&["string"], &["string", "struct"]],
    help: "subscribe({jobs, kinds, since}): an id for events() and unsubscribe()",
    run: |engine, call, arguments| Box::pin(async move { subscribe(&engine, &call, &arguments) }),
};

pub(super) const UNSUBSCRIBE: Method = Method {
    name: "unsubscribe",
    class: MethodClass::Master,
    right: Right::LoggedIn,
    arguments: &["id"],
    signatures: &[&["boolean", "string"]],
    help: "unsubscribe(id): ends a subscription",
    run: |engine, call, arguments| Box::pin(async move { unsubscribe(&engine, &call, &arguments) }),
};

pub(super) const EVENTS: Method = Method {
    name: "events",
    class: MethodClass::Master,
    right: Right::LoggedIn,
    arguments: &["id", "timeout_s"],
    signatures: &[&["array", "string"], &["array", "string", "double"]],
    help: "events(id[, timeout_s]): what happened since the last call; empty after the time. \
           With a filter in place of the id, the last entry is {cursor} for the next `since`",
    run: |engine, call, arguments| Box::pin(events(engine, call, arguments)),
};

/// Events of one answer or one pull.
const PAGE: usize = 256;
/// The start of a new subscription: the filter's cursor, or now.
fn first_place(engine: &Engine, filter: &Filter) -> SubscriberCursor {
    let cursor = filter.since.unwrap_or_else(|| engine.applied.newest_event());
    SubscriberCursor { cursor, words: engine.metrics.progress.count() }
}

/// The next events to deliver, and the cursor after them.
fn page(
    engine: &Engine,
    user: &str,
    filter: &Filter,
    at: SubscriberCursor,
) -> (Vec<Value>, SubscriberCursor) {
    let page = engine.applied.events_after(at.cursor, PAGE);
    let viewer = engine.viewer(user);
    let mut out = Vec::new();
    if let Some((from, to)) = page.gap {
        out.push(json!({"gap": {"from": cursor_text(from), "to": cursor_text(to)}}));
    }
    let here = page.gap.map_or(at.cursor, |(_, to)| to);
    let cursor = page.events.last().map_or(here, |event| event.cursor);
    // Membership events are public, because everyone may run node_list.
    let open = |event: &Event| {
        matches!(
            event.what,
            EventBody::Node { .. } | EventBody::Cluster { .. } | EventBody::Master { .. }
        )
    };
    let may_see = |event: &Event| viewer.sees(event.user(), event.job()) || open(event);
    let seen = |event: &&Event| may_see(event) && filter.wants(user, event);
    out.extend(page.events.iter().filter(seen).map(Event::to_json));
    let (words, heard) = engine.metrics.progress.after(at.words);
    let seen = |word: &&ProgressUpdate| {
        viewer.sees(&word.user, &word.job) && filter.wants_word(user, word)
    };
    out.extend(words.iter().filter(seen).map(ProgressUpdate::to_json));
    out.retain_mut(|event| {
        let Some(job) = event["job"].as_str().filter(|_| filter.parts).map(str::to_owned) else {
            return true;
        };
        let wholes = super::child_jobs::wholes(engine, &job);
        wholes.first().into_iter().for_each(|whole| event["whole"] = json!(whole));
        filter.names_any(&[job]) || filter.names_any(&wholes)
    });
    (out, SubscriberCursor { cursor, words: heard })
}

/// Both kinds of news, from when it was made on.
struct News {
    events: watch::Receiver<(u64, u32)>,
    words: watch::Receiver<u64>,
}

impl News {
    fn from_now(engine: &Engine) -> News {
        let words = engine.metrics.progress.follow();
        News { events: engine.applied.follow_events(), words }
    }

    /// Resolves when there is something; `None` if there will be nothing any more.
    async fn next(&mut self) -> Option<()> {
        tokio::select! {
            changed = self.events.changed() => changed.ok(),
            changed = self.words.changed() => changed.ok(),
        }
    }
}

/// Events from the filter's cursor on, or from now on.
fn follow(engine: Arc<Engine>, user: String, filter: Filter) -> Events {
    let at = first_place(&engine, &filter);
    let start = (engine, user, filter, at, VecDeque::<Value>::new());
    Box::pin(stream::unfold(start, |(engine, user, filter, mut at, mut ready)| async move {
        let mut news = News::from_now(&engine);
        loop {
            if let Some(event) = ready.pop_front() {
                return Some((event, (engine, user, filter, at, ready)));
            }
            if !engine.applied.state().is_enabled(&user) {
                return None;
            }
            let (events, next) = page(&engine, &user, &filter, at);
            ready.extend(events);
            if next == at && ready.is_empty() {
                news.next().await?;
            }
            at = next;
        }
    }))
}

/// The stream of a `/ws` subscription with this filter.
///
/// # Errors
/// The filter does not fit.
pub fn subscribed(engine: Arc<Engine>, user: String, filter: &Value) -> Result<Events, RpcError> {
    Ok(follow(engine, user, Filter::read(filter)?))
}

fn subscribe(engine: &Engine, call: &Call, a: &Arguments) -> Result<Value, RpcError> {
    let filter = Filter::read(a.value(0))?;
    let at = first_place(engine, &filter);
    Ok(json!(engine.subscriptions.add(user_of(call), filter, at)?))
}

fn unsubscribe(engine: &Engine, call: &Call, a: &Arguments) -> Result<Value, RpcError> {
    Ok(json!(engine.subscriptions.remove(user_of(call), a.text(0)?)?))
}

async fn events(engine: Arc<Engine>, call: Call, a: Arguments) -> Result<Value, RpcError> {
    let (user, id) = (user_of(&call), (!a.value(0).is_object()).then(|| a.text(0)).transpose()?);
    let seconds = a.seconds(1, 30, POLL_S)?;
    let (filter, mut at) = match id {
        Some(id) => engine.subscriptions.find(user, id)?,
        None => Filter::read(a.value(0))
            .map(|filter| (filter.clone(), first_place(&engine, &filter)))?,
    };
    let _waits = engine.waiting.begin(user)?;
    let until = tokio::time::Instant::now() + Duration::from_secs_f64(seconds);
    let mut news = News::from_now(&engine);
    let mut revoked = std::pin::pin!(until_revoked(&engine, &call));
    let mut found = loop {
        let (found, next) = page(&engine, user, &filter, at);
        let moved = next != at;
        at = next;
        if !found.is_empty() {
            break found;
        }
        if moved {
            continue;
        }
        tokio::select! {
            _ = news.next() => {}
            () = tokio::time::sleep_until(until) => break found,
            () = call.stop.cancelled() => break found,
            () = &mut revoked => break found,
        }
    };
    match id {
        Some(id) => engine.subscriptions.read_to(id, at),
        None => found.push(json!({"cursor": cursor_text(at.cursor)})),
    }
    Ok(json!(found))
}
