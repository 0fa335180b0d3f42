//! Reports the failed deliveries of a feed, and waits between its attempts.

use super::delivery_error::{DeliveryError, DeliveryErrorKind};
use crate::engine::Engine;
use crate::engine::background_task_errors::TaskLastErrorHandle;
use std::time::{Duration, Instant};
use tiebeam_jobs::framework::environment::TaskKind;
use tiebeam_proto::Outcome;
use tiebeam_proto::timeline::Seen;
use tiebeamd_store::history::HistoryFilter;

/// Time after which a failing feed is reported as a problem. A mere restart of the receiver should
/// not raise an alert.
const STUCK_AFTER: Duration = Duration::from_secs(3600);
const FEED_SET_POLL_INTERVAL: Duration = Duration::from_secs(1);
const FEED_SETS_READ_MAX: usize = 100;

/// The consecutive delivery failures of one feed. Dropping this value clears the feed's last error
/// and its health problem.
pub(super) struct FailureStreak {
    feed: String,
    since: Instant,
    count: u32,
    /// The error that `feed_list` shows.
    error: TaskLastErrorHandle,
    /// The health problem that is reported if the failure is permanent or lasts too long.
    problem: TaskLastErrorHandle,
}

impl FailureStreak {
    pub fn new(engine: &Engine, feed: &str) -> FailureStreak {
        FailureStreak {
            feed: feed.to_owned(),
            since: Instant::now(),
            count: 0,
            error: engine.background_task_errors.register_task(TaskKind::Feed, feed.to_owned()),
            problem: engine
                .background_task_errors
                .register_task(TaskKind::StuckFeed, feed.to_owned()),
        }
    }

    /// Reports that the notification for the history record `record` could not be delivered, and
    /// waits until the next attempt is due. `history_end` is the index of the newest record before
    /// the failed attempt. A later `feed_set` job for this feed ends the wait early.
    pub async fn report_and_wait_for_retry(
        &mut self,
        engine: &Engine,
        error: &DeliveryError,
        record: u64,
        history_end: u64,
    ) {
        let feed = &self.feed;
        let pause = error.kind.pause(self.count);
        self.count = self.count.saturating_add(1);
        let text = match error.kind {
            DeliveryErrorKind::Transient => error.text.clone(),
            DeliveryErrorKind::RetryAfter(_) => {
                format!("{}, and asks for a pause of {} s", error.text, pause.as_secs())
            }
            DeliveryErrorKind::Refused => {
                let skip = format!("feed_set name: {feed} skip: {record}");
                format!("{}. Remove the cause, or drop the message by `{skip}`", error.text)
            }
            DeliveryErrorKind::Gone => {
                format!(
                    "{}. It is paused, and tries again each hour and after feed_set",
                    error.text
                )
            }
        };
        if error.kind.is_permanent() || self.since.elapsed().max(pause) >= STUCK_AFTER {
            self.problem.set_error(text.clone());
        }
        self.error.set_error(text);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = wait_for_feed_set_job(engine, feed, history_end) => {}
        }
    }
}

/// Waits until the history has a successful `feed_set` job for this feed after the record index
/// `searched`. Watching the configuration is not enough, because a `feed_set` that changes no field
/// must also end the wait.
async fn wait_for_feed_set_job(engine: &Engine, feed: &str, mut searched: u64) {
    loop {
        tokio::time::sleep(FEED_SET_POLL_INTERVAL).await;
        let newest = engine.history.newest_index();
        if newest == searched {
            continue;
        }
        let filter = HistoryFilter {
            name: Some("feed_set".to_owned()),
            outcome: Some(Outcome::Ok),
            first_record: searched + 1,
            ..HistoryFilter::default()
        };
        searched = newest;
        let history = engine.history.clone();
        let feed = feed.to_owned();
        let search = tokio::task::spawn_blocking(move || {
            let page = history
                .search_returning_index_fields(&filter, None, newest, FEED_SETS_READ_MAX)
                .ok()?;
            let records =
                page.records.iter().filter_map(|(index, _)| history.record(*index).ok()?);
            let mut calls = records.map(|record| Seen::read(&record.canonical));
            calls.find(|call| {
                call.mode != "dry_run" && call.parameters.get("name").is_some_and(|it| *it == feed)
            })
        });
        if matches!(search.await, Ok(Some(_))) {
            return;
        }
    }
}
