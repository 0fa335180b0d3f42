//! Notification feeds (subscriptions). The master reads the history from each feed's cursor,
//! formats the matching records as notifications, and delivers them to the feed's destination.

mod delivery;
mod delivery_error;
mod notification;
mod retry;

use super::{AddProblem, Feature, Task};
use crate::cluster::master_succession;
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use delivery::Destination;
use delivery_error::DeliveryError;
use notification::Notification;
use retry::FailureStreak;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::access::user_name_reuse::team_id;
use tiebeam_core::feed_cursor::{AdvanceFeedCursorProposal, SECTION};
use tiebeam_core::raft_proposal::Body;
use tiebeam_history::timeline::{Problem, kinds};
use tiebeam_jobs::feed::NotificationFeedConfig;
use tiebeam_jobs::framework::environment::TaskKind;
use tiebeam_jobs::shared::approvals;
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::phrases::RESTORE;
use tiebeam_proto::record::{Archived, JobRecord};
use tiebeam_proto::report;
use tokio_util::task::AbortOnDropHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CURSOR_EVERY: Duration = Duration::from_secs(5);
/// Number of records per read of the history.
const PAGE: u64 = 500;

/// The sender task and the history cursor of one notification feed on this master.
#[derive(Default)]
struct Worker {
    /// Index of the last record sent. It survives a change of the feed's configuration, so that no
    /// message is repeated.
    sent: Arc<AtomicU64>,
    /// The sender task, and the revision of the feed's configuration that it uses.
    task: Option<(u64, AbortOnDropHandle<()>)>,
}

/// Each with its cause.
fn stopped_team_feeds(engine: &Engine, state: &State) -> Vec<(String, String)> {
    let of_teams =
        state.config.children(&[SECTION]).filter(|it| it.1.string_field("team").is_some());
    let stopped = of_teams.filter_map(|(name, entry)| {
        let why =
            entry.parse::<NotificationFeedConfig>()?.stoppage(state, engine.now_for_expiry())?;
        Some((name.to_string(), why))
    });
    stopped.collect()
}

/// A team gets its own jobs, and the requests and decisions on its plans.
fn is_shared_with(engine: &Engine, team: &str, job: &JobRecord) -> bool {
    let id = team_id(&engine.applied.state().config, team);
    let is_shared =
        |record: &JobRecord| record.team.as_ref().is_some_and(|it| Some(&it.id) == id.as_ref());
    let is_on_plan =
        [approvals::REQUEST, approvals::GRANT, approvals::REJECT].contains(&&*job.name);
    let output = job.result.result_output.as_ref().filter(|_| is_on_plan);
    let plan = output.and_then(|it| engine.job_record(it["plan"].as_str()?).ok()?);
    is_shared(job) || plan.is_some_and(|(plan, _)| is_shared(&plan))
}

/// Runs one sender task per feed while this node is the master.
pub async fn run_feeds(engine: Arc<Engine>) {
    let mut running = BTreeMap::<String, Worker>::new();
    let mut cursor_saved_at = Instant::now();
    while engine.wait_for_next_poll(POLL_INTERVAL).await {
        let state = engine.applied.state();
        let is_sender = engine.runs_controllers();
        let feeds = state.config.children(&[SECTION]).filter(|_| is_sender);
        let feeds = feeds.map(|(name, entry)| (name.to_string(), entry.revision()));
        let mut feeds = BTreeMap::from_iter(feeds);
        for name in state.paused_feeds() {
            feeds.remove(&name);
        }
        for (name, _) in stopped_team_feeds(&engine, &state) {
            feeds.remove(&name);
        }
        running.retain(|name, _| feeds.contains_key(name));
        for (name, current) in feeds {
            let Worker { sent, task } = running.entry(name.clone()).or_default();
            // Restart a feed's sender task if the feed's configuration has changed or the task has
            // ended. A panicked sender is restarted too, instead of stopping the node. Senders
            // format text that users supply, and no such text may bring the node down.
            let outdated =
                task.take_if(|(revision, work)| *revision != current || work.is_finished());
            if let Some((_, work)) = outdated {
                // Wait for the old sender task to end. It clears the feed's last error when it is
                // dropped, and could otherwise clear an error of the new task.
                work.abort();
                let _ = work.await;
            }
            if task.is_none() {
                sent.fetch_max(state.feed_cursor(&name), Relaxed);
                let work = tokio::spawn(run_feed_sender(engine.clone(), name, sent.clone()));
                *task = Some((current, AbortOnDropHandle::new(work)));
            }
        }
        if cursor_saved_at.elapsed() >= CURSOR_EVERY {
            cursor_saved_at = Instant::now();
            let all = running.iter().map(|(feed, one)| AdvanceFeedCursorProposal {
                feed: feed.clone(),
                cursor: one.sent.load(Relaxed),
            });
            for fed in
                all.filter(|fed| fed.cursor > state.feed_cursor(&fed.feed)).collect::<Vec<_>>()
            {
                // Ignore errors. If this cursor update is lost, the next master merely sends some
                // notifications again.
                let _ = engine.proposer.propose(Body::Fed(fed)).await;
            }
        }
    }
}

async fn run_feed_sender(engine: Arc<Engine>, name: String, sent: Arc<AtomicU64>) {
    let mut receiver = None;
    let mut failures: Option<FailureStreak> = None;
    loop {
        let before = sent.load(Relaxed);
        let history_end = engine.history.newest_index();
        let result = deliver_next_records(&engine, &name, &mut receiver, &sent).await;
        let has_moved = sent.load(Relaxed) > before;
        if has_moved {
            failures = None;
        }
        let Err(error) = result else {
            tokio::time::sleep(if has_moved { Duration::ZERO } else { POLL_INTERVAL }).await;
            continue;
        };
        let streak = failures.get_or_insert_with(|| FailureStreak::new(&engine, &name));
        streak
            .report_and_wait_for_retry(&engine, &error, sent.load(Relaxed) + 1, history_end)
            .await;
    }
}

async fn deliver_next_records(
    engine: &Engine,
    name: &str,
    receiver: &mut Option<Destination>,
    sent: &AtomicU64,
) -> Result<(), DeliveryError> {
    let from = sent.load(Relaxed) + 1;
    let history = engine.history.clone();
    let to = history.newest_index().min(from + PAGE);
    if to < from {
        return Ok(());
    }
    let receiver = match receiver {
        Some(receiver) => receiver,
        None => receiver.insert(Destination::from_config(engine, name)?),
    };
    // Get the ranges of records that this node's history lacks (gaps) before reading the records.
    // The read silently skips missing records. If the gaps were queried afterwards, one could have
    // been filled in between, and the feed would never notice that it had skipped those records.
    let gaps = engine.history.gaps(engine.applied.state().chain.floor_index.max(1));
    let read = tokio::task::spawn_blocking(move || history.records_in_range(from, to))
        .await
        .map_err(|error| error.to_string())?;
    let mut records = read.map_err(|error| report::chain(&error))?;
    // Get the index of the oldest retained record only after reading the history, so that records
    // that were deleted during the read are noticed.
    let floor = engine.applied.state().chain.floor_index;
    let pruned = (from < floor).then(|| (from, floor - 1));
    let gap = pruned.or(gaps.into_iter().find(|(_, last)| *last >= from));
    if let Some((_, last)) = gap.filter(|(first, _)| *first <= from) {
        if pruned.is_none()
            && !master_succession::is_only_voter(&engine.applied.state(), engine.identity.node_id)
        {
            return Err(format!("records {from} to {last} are not on the master yet").into());
        }
        return receiver
            .deliver(&Notification::for_deleted_records(engine, from, last))
            .await
            .map(|()| sent.store(last, Relaxed));
    }
    let to = gap.map_or(to, |(first, _)| to.min(first - 1));
    records.retain(|record| record.link.index <= to);
    if records.is_empty() {
        sent.store(to, Relaxed);
    }
    for archived in records {
        // Stop if the feed's configuration has changed. This task is replaced only at the next
        // poll, and the remaining records must go to the new destination.
        let state = engine.applied.state();
        if !receiver.is_config_unchanged(&state, name)
            || receiver.feed.stoppage(&state, engine.now_for_expiry()).is_some()
        {
            break;
        }
        drop(state);
        if let Some(message) = notification_for_record(engine, &receiver.feed, &archived) {
            // Move the cursor to just before this record. If the delivery fails, the error tells
            // the operator how to skip record `sent + 1`, which must be this record. The cursor may
            // be further back, because pruned records of read jobs leave holes in the numbering.
            sent.store(archived.link.index - 1, Relaxed);
            receiver.deliver(&message).await?;
        }
        sent.store(archived.link.index, Relaxed);
    }
    Ok(())
}

/// The message about a record, unless the feed's filter leaves the record out.
fn notification_for_record(
    engine: &Engine,
    feed: &NotificationFeedConfig,
    archived: &Archived,
) -> Option<Notification> {
    let (index, filter) = (archived.link.index, &feed.what);
    let record: Value = serde_json::from_slice(&archived.canonical).ok()?;
    let is_of_team =
        |team| JobRecord::deserialize(&record).is_ok_and(|it| is_shared_with(engine, team, &it));
    if !filter.matches(&record) || !feed.team.as_deref().is_none_or(is_of_team) {
        return None;
    }
    if let Some(signed) = SignedCheckpoint::from_record(&archived.canonical) {
        return Some(Notification::for_checkpoint(engine, index, &signed));
    }
    if record["audit"].is_string() {
        return Some(Notification::for_access(engine, index, &record));
    }
    if record["event"].is_string() {
        return Some(Notification::for_event(engine, index, &record));
    }
    let job = JobRecord::deserialize(&record).ok()?;
    let job_name = |id: &String| Some(engine.job_record(id).ok()??.0.name.to_string());
    let ancestor_names = || engine.ancestor_job_ids(&job.job).iter().filter_map(job_name).collect();
    if filter.is_reported_by_ancestor_job(&job, ancestor_names) {
        return None;
    }
    Some(Notification::for_job(engine, index, &job))
}

/// Sends a test notification to the feed `name`, for the job `feed_test`.
///
/// # Errors
/// The reason why the delivery failed.
pub async fn send_test_notification(engine: &Engine, name: &str, job: &str) -> Result<(), String> {
    let destination = Destination::from_config(engine, name)?;
    destination
        .feed
        .stoppage(&engine.applied.state(), engine.now_for_expiry())
        .map_or(Ok(()), Err)?;
    destination
        .deliver(&Notification::for_feed_test(engine, name, job))
        .await
        .map_err(|error| error.text)
}

pub struct Feeds;

impl Feature for Feeds {
    fn tasks(&self, engine: &Arc<Engine>) -> Vec<Task> {
        vec![("feeds", Box::pin(run_feeds(engine.clone())))]
    }

    fn problems(&self, engine: &Engine, state: &State, add: AddProblem<'_>) {
        for feed in state.paused_feeds() {
            let text = format!("a {RESTORE} has paused the feed {feed}: run feed_set name: {feed}");
            add(Problem::new("feed_paused", text).about(&kinds::FEED, &feed));
        }
        for (feed, why) in stopped_team_feeds(engine, state) {
            let text = format!("the feed {feed} is paused: {why}");
            add(Problem::new("team_feed", text).about(&kinds::FEED, &feed));
        }
        let stuck = engine.background_task_errors.errors_of_kind(TaskKind::StuckFeed);
        let mut failing = engine.background_task_errors.errors_of_kind(TaskKind::Feed);
        failing.extend(stuck.clone());
        for (feed, why) in failing {
            let text = format!("the feed {feed} is stuck: {why}");
            let problem = Problem::new("feed", text).about(&kinds::FEED, &feed);
            // A new master begins the hour again after which a failing feed counts as stuck.
            if stuck.contains_key(&feed) || state.open_problems.contains(&problem.id()) {
                add(problem);
            }
        }
    }

    fn metrics(&self, engine: &Engine, state: &State, gauges: &mut Gauges) {
        // Only the master delivers messages.
        if !engine.is_master() {
            return;
        }
        let failing = engine.background_task_errors.errors_of_kind(TaskKind::Feed);
        let stuck = engine.background_task_errors.errors_of_kind(TaskKind::StuckFeed);
        for feed in tiebeam_jobs::feed::configured_feeds(state).into_keys() {
            let lag = state.chain.index.saturating_sub(state.feed_cursor(&feed));
            for (name, help, value) in [
                ("feed_lag_records", "Records that the feed has not passed yet", lag),
                (
                    "feed_failing",
                    "Whether its last delivery failed",
                    failing.contains_key(&feed).into(),
                ),
                ("feed_stuck", "Whether a person has to act", stuck.contains_key(&feed).into()),
            ] {
                gauges.set(name, help, &[("feed", &feed)], value);
            }
        }
    }
}
