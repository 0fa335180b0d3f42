//! The progress of each cron schedule. A schedule's cursor is the time up to which it has been
//! processed, and ensures that each due time starts at most one job.
//!
//! The master computes due times, because the raft state machine knows no time zones. A run's
//! submission includes the cursor from which its due time was computed. The state machine accepts
//! the run only if the cursor is unchanged. This compare-and-swap prevents a duplicate run after a
//! failover.

use crate::access::api_tokens;
use crate::config::tree::{ConfigTree, TreeNode};
use crate::feature_level::LIFECYCLE;
use crate::job::live::parse_job_id;
use crate::replicated_state::State;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::time::Time;

/// The configuration section that defines the schedules.
pub const SECTION: &str = "schedules";
/// The field of a schedule that a revocation has paused. It has the token's name, and stays until a
/// person pauses or resumes the schedule.
pub const REVOKED_TOKEN: &str = "revoked_token";
/// The prefix of a scheduled job's `reason`. The schedule's name follows it.
pub const REASON_PREFIX: &str = "schedule ";
/// A backward jump of the wall clock by more than this counts as a clock correction. The schedules'
/// next due times are then computed from the new time, so they do not wait for the clock to catch
/// up. Vixie cron has the same threshold.
const CLOCK_CORRECTION_US: i64 = 3 * 3_600 * 1_000_000;

/// The cursors by the names of their schedules.
pub type CronScheduleCursors = OrdMap<Arc<str>, CronScheduleCursor>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronScheduleCursor {
    /// The time up to which the schedule has been processed. Only a later due time starts a job.
    pub after: Time,
    pub last: Option<LastScheduledRun>,
    /// The id of the newest run that was not declined.
    pub last_started: Option<Arc<str>>,
    /// Whether the newest run that has ended did not end ok.
    pub is_failing: bool,
    /// Whether an API token has changed the schedule, and no other login has done so since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_by_token: bool,
    /// That token as `USER/NAME`, from feature level 25 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastScheduledRun {
    pub job: Arc<str>,
    pub due: Time,
    /// `None` until the job has ended.
    pub outcome: Option<Outcome>,
}

/// Identifies the schedule and the due time for which the master submits a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronRunTrigger {
    pub schedule: Arc<str>,
    /// The revision of the schedule's entry that the master read.
    pub revision: u64,
    /// The time up to which the schedule had been processed when the master computed this run's due
    /// time.
    pub after: Time,
    pub due: Time,
    /// The reason why the master could not admit the job. The run then ends as declined.
    pub refusal: Option<String>,
}

/// Rewinds the schedules after the wall clock was set back. Each cursor that is far ahead of this
/// log entry's wall-clock time is reset to that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindSchedulesProposal {}

/// Whether the wall clock has jumped back by more than three hours since a schedule's cursor was
/// set to `after`.
pub fn was_clock_set_back(after: Time, now: Time) -> bool {
    after.0.saturating_sub(now.0) > CLOCK_CORRECTION_US
}

pub fn is_paused(config: &ConfigTree, name: &str) -> bool {
    let entry = config.get_by_segments(&[SECTION, name]);
    entry.and_then(|entry| entry.leaf_child_value("paused")?.as_bool()) == Some(true)
}

impl State {
    /// The number of schedules that are not paused, and whose last run did not end ok.
    pub fn failing_schedule_count(&self) -> usize {
        let failing = self.schedule_cursors.iter().filter(|(_, cursor)| cursor.is_failing);
        failing.filter(|(name, _)| !is_paused(&self.config, name)).count()
    }

    /// Whether the schedule's entry and cursor are unchanged since the master submitted this run.
    pub(crate) fn is_scheduled_run_current(&self, run: &CronRunTrigger) -> bool {
        let entry = self.config.get_by_segments(&[SECTION, &run.schedule]);
        let cursor = self.schedule_cursors.get(&run.schedule);
        entry.is_some_and(|entry| entry.revision() == run.revision)
            && cursor.is_some_and(|cursor| cursor.after == run.after)
    }

    /// Advances the schedule's cursor to the run's due time.
    ///
    /// # Errors
    /// Returns the reason for declining the job. The cursor advances in that case too.
    pub(crate) fn advance_schedule_cursor(
        &mut self,
        run: &CronRunTrigger,
        job: &Arc<str>,
    ) -> Result<(), String> {
        let mut cursor = self.schedule_cursors.get(&run.schedule).cloned().unwrap_or_default();
        let previous = cursor.last_started.as_ref().and_then(|id| self.live_job(id));
        let overlap = previous.filter(|job| !job.has_ended()).map(|job| {
            format!("the schedule's last run, job {}, has not ended yet", job.record.job)
        });
        let refusal = run.refusal.clone().or(overlap);
        cursor.after = run.due;
        cursor.last = Some(LastScheduledRun { job: job.clone(), due: run.due, outcome: None });
        if refusal.is_none() {
            cursor.last_started = Some(job.clone());
        }
        self.schedule_cursors.insert(run.schedule.clone(), cursor);
        refusal.map_or(Ok(()), Err)
    }

    pub(crate) fn record_scheduled_run_outcome(&mut self, record: &JobRecord) {
        let output = record.result.result_output.as_deref();
        let is_frozen = record.outcome.is_some_and(|it| self.is_declined_by_freeze(it, output));
        let name = record.reason.as_deref().and_then(|reason| reason.strip_prefix(REASON_PREFIX));
        let Some(cursor) = name.and_then(|name| self.schedule_cursors.get_mut(name)) else {
            return;
        };
        if let Some(last) = cursor.last.as_mut().filter(|last| last.job == record.job) {
            last.outcome = record.outcome;
            if !is_frozen {
                cursor.is_failing = record.outcome != Some(Outcome::Ok);
            }
        }
    }

    /// Resets the cursor of each schedule that was added or changed since `before`, so that its
    /// next due time is computed from now. The cursors of deleted schedules are removed.
    pub(crate) fn reset_changed_schedule_cursors(&mut self, before: &ConfigTree) {
        let empty = ConfigTree::new();
        let section =
            |tree: &ConfigTree| tree.get_by_segments(&[SECTION]).unwrap_or(empty.root()).clone();
        let old = section(before);
        let new = section(&self.config);
        let Some((old, new)) = old.as_map().zip(new.as_map()) else { return };
        for (name, old, new) in old.changed_children(new) {
            let previous = self.schedule_cursors.remove(&name).unwrap_or_default();
            let Some(new) = new else { continue };
            // If the schedule now belongs to another user, forget its last run. The new owner must
            // not see the former owner's jobs.
            let same_owner =
                old.is_some_and(|old| old.string_field("user") == new.string_field("user"));
            let cursor = CronScheduleCursor {
                after: previous.after.max(self.wall),
                last: previous.last.filter(|_| same_owner),
                last_started: previous.last_started,
                is_failing: false,
                is_by_token: previous.is_by_token,
                token: previous.token,
            };
            self.schedule_cursors.insert(name, cursor);
        }
    }

    /// Whether an API token is behind a job, or behind the unconfirmed change that the job reverts.
    pub(crate) fn is_by_token(&self, job: &JobRecord, reverted: Option<&str>) -> bool {
        let reverted = reverted.and_then(parse_job_id).and_then(|id| self.unconfirmed.get(&id.1));
        self.feature_level >= LIFECYCLE
            && (api_tokens::is_behind(&job.request) || reverted.is_some_and(|it| it.is_by_token))
    }

    /// Notes who has changed the schedules of the newest revision. The daemon's own jobs clear no
    /// mark, because a token can cause them.
    pub(crate) fn mark_changed_schedules(&mut self, job: &JobRecord, is_by_token: bool) {
        let is_new = |node: &TreeNode| node.revision() == self.revision;
        let section = self.config.get_by_segments(&[SECTION]).filter(|it| is_new(it));
        let has_names = section.is_some() && self.feature_level >= crate::feature_level::OWNERS;
        let token =
            has_names.then(|| tiebeam_proto::request_headers::token_name(&job.request.headers));
        let token = token.flatten().map(|name| format!("{}/{name}", job.user));
        for (name, entry) in section.into_iter().flat_map(|it| it.children()) {
            if is_new(entry)
                && (is_by_token || !job.request.is_internal())
                && let Some(cursor) = self.schedule_cursors.get_mut(name)
            {
                cursor.is_by_token = is_by_token;
                cursor.token.clone_from(&token);
            }
        }
    }

    pub(crate) fn rewind_future_schedule_cursors(&mut self) {
        let now = self.wall;
        let rewind = |(name, cursor): (Arc<str>, CronScheduleCursor)| {
            let after = if was_clock_set_back(cursor.after, now) { now } else { cursor.after };
            (name, CronScheduleCursor { after, ..cursor })
        };
        self.schedule_cursors = self.schedule_cursors.clone().into_iter().map(rewind).collect();
    }
}
