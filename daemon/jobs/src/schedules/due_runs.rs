//! Decides which cron schedules are due. The daemon and the simulation share this logic, and submit
//! the resulting jobs.
//!
//! The result depends only on the replicated state and the time. [`ScheduleDueTimeCache`] caches
//! each schedule's next due time, so cron patterns are not evaluated again while nothing is due.

use super::cron_pattern::{CronPattern, ZoneLookup};
use super::schedule_config::{SECRETS_KEY, ScheduleConfig};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::config::tree::{TreeNode, sealed_ciphertext};
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::saved_plans::is_redacted_secret;
use tiebeam_core::schedules::{
    CronRunTrigger, CronScheduleCursors, REASON_PREFIX, SECTION, was_clock_set_back,
};
use tiebeam_history::cause::{Cause, Missed, Trigger};
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;

/// A due occurrence of a schedule, for which the master must submit a job.
#[derive(Clone, Debug)]
pub struct DueScheduledRun {
    pub claim: CronRunTrigger,
    pub schedule: ScheduleConfig,
    /// The secret parameters, encrypted.
    pub sealed_secrets: Option<String>,
    /// Whether the run may do only what an API token may do.
    pub is_by_token: bool,
    has_owner: bool,
    missed: Option<Missed>,
}

impl DueScheduledRun {
    pub fn cause(&self) -> Cause {
        let CronRunTrigger { schedule, revision, due, .. } = &self.claim;
        let mut cause = Cause::triggered_by(vec![Trigger::Due(*due)]);
        cause.missed = self.missed;
        cause.uses.insert(format!("{SECTION}/{schedule}"), format!("revision {revision}"));
        cause
    }

    /// The user under whose name the scheduled job is submitted, normally the schedule's owner. If
    /// the owner's account was deleted, the job is declined and recorded under root. Recording it
    /// under the owner's name would show it to a later account with that name.
    pub fn user(&self) -> &str {
        if self.has_owner { &self.schedule.user } else { "root" }
    }

    /// The parameters that the schedule holds as secrets, and that its job no longer treats so.
    ///
    /// # Errors
    /// The job would show such a value. Only a plug-in's standard input can hide it.
    pub fn undeclared_secrets(
        &self,
        state: &State,
        job: &Declaration,
        params: &Params,
    ) -> Result<Vec<String>, RpcError> {
        let declared = job.secret_param_names(state, params);
        let mut held = self.schedule.params_without_secrets();
        held.retain(|name, it| is_redacted_secret(it) && !declared.contains(&name.as_str()));
        match held.keys().find(|name| job.plugin.is_none_or(|it| it.spec.exposes(name))) {
            Some(name) => {
                let why =
                    format!("the schedule holds it as a secret, and {} would show it", job.name);
                Err(RpcError::invalid(name, why)
                    .hint("mark it as secret, or add the schedule again"))
            }
            None => Ok(held.into_iter().map(|(name, _)| name).collect()),
        }
    }

    /// Builds the options for submitting the scheduled job. `secrets` is the decrypted content of
    /// `sealed_secrets`.
    ///
    /// # Errors
    /// Returns the reason to decline the job: the owner was deleted, or the secret parameters are
    /// lost.
    pub fn call_options(&self, secrets: Option<Params>) -> Result<CallOptions, String> {
        if !self.has_owner {
            return Err(format!("the schedule's owner {} was deleted", self.schedule.user));
        }
        let mut params = self.schedule.params_without_secrets();
        if secrets.is_none() && params.values().any(is_redacted_secret) {
            return Err("the schedule's secret parameters are lost; add it again".to_owned());
        }
        params.extend(secrets.unwrap_or_default());
        Ok(CallOptions {
            params,
            reason: Some(format!("{REASON_PREFIX}{}", self.claim.schedule)),
            not_before: Some(self.claim.due),
            start_within_s: Some(self.schedule.start_within_s),
            deadline_s: self.schedule.deadline_s,
            ..CallOptions::default()
        })
    }
}

/// The next due time of one schedule, and the inputs from which it was computed.
#[derive(Clone, Copy)]
struct CachedScheduleDueTime {
    revision: u64,
    after: Time,
    /// The next due time, or `None` if the schedule is paused or its time zone is unknown.
    next: Option<Time>,
    lacks_time_zone: bool,
}

#[derive(Default)]
pub struct ScheduleDueTimeCache {
    /// The replicated cursors from which the cached due times were computed. A cursor holds the
    /// time up to which its schedule has been processed. Any change to a schedule's config entry
    /// also changes the cursors, so comparing them detects a stale cache.
    cursors: CronScheduleCursors,
    schedules: BTreeMap<Arc<str>, CachedScheduleDueTime>,
    earliest_due: Option<Time>,
    latest_cursor: Time,
    lacks_time_zone: bool,
}

impl ScheduleDueTimeCache {
    /// Brings the cached due times up to date. Call it before the other methods.
    pub fn refresh(&mut self, state: &State, zones: ZoneLookup<'_>) {
        if !self.lacks_time_zone && self.cursors.ptr_eq(&state.schedule_cursors) {
            return;
        }
        self.cursors = state.schedule_cursors.clone();
        let cached = std::mem::take(&mut self.schedules);
        for (name, cursor) in &self.cursors {
            let Some(entry) = state.config.get_by_segments(&[SECTION, name]) else { continue };
            let is_current = |old: &CachedScheduleDueTime| {
                old.revision == entry.revision()
                    && old.after == cursor.after
                    && !old.lacks_time_zone
            };
            let known = cached.get(name).copied().filter(is_current);
            let due = known.unwrap_or_else(|| compute_due_time(entry, cursor.after, zones));
            self.schedules.insert(name.clone(), due);
        }
        self.lacks_time_zone = self.schedules.values().any(|due| due.lacks_time_zone);
        self.earliest_due = self.schedules.values().filter_map(|due| due.next).min();
        self.latest_cursor = self.schedules.values().map(|due| due.after).max().unwrap_or_default();
    }

    /// Whether a schedule cannot run, because this node does not know its time zone.
    pub fn lacks_time_zone(&self) -> bool {
        self.lacks_time_zone
    }

    pub fn earliest_due(&self) -> Option<Time> {
        self.earliest_due
    }

    /// Whether the wall clock was set back so far that a schedule's cursor lies hours in the
    /// future. The master must then propose `RewindSchedules`, which moves the cursors back.
    pub fn needs_cursor_rewind(&self, now: Time) -> bool {
        was_clock_set_back(self.latest_cursor, now)
    }

    /// Returns one run for each schedule that is due. A schedule that has missed several due times
    /// gets a single run, for the latest of them.
    pub fn due_runs(
        &self,
        state: &State,
        now: Time,
        zones: ZoneLookup<'_>,
    ) -> Vec<DueScheduledRun> {
        if self.earliest_due.is_none_or(|earliest| now < earliest) {
            return Vec::new();
        }
        let run = |(name, cached): (&Arc<str>, &CachedScheduleDueTime)| {
            let next = cached.next.filter(|next| *next <= now)?;
            let entry = state.config.get_by_segments(&[SECTION, name])?;
            let schedule = entry.parse::<ScheduleConfig>()?;
            let pattern = CronPattern::parse(&schedule.cron, &schedule.zone, zones);
            let newest = pattern.as_ref().ok().and_then(|pattern| pattern.latest_at_or_before(now));
            let claim = CronRunTrigger {
                schedule: name.clone(),
                revision: cached.revision,
                after: cached.after,
                due: newest.map_or(next, |newest| newest.max(next)),
                refusal: None,
            };
            let secrets = entry.leaf_child_value(SECRETS_KEY).and_then(sealed_ciphertext);
            let has_owner = schedule.owner_account_exists(state);
            let times = pattern.iter().flat_map(|pattern| pattern.times_after(cached.after));
            // A token cannot write a schedule for credentials. It may have reverted its removal.
            let is_by_token =
                state.schedule_cursors.get(name)?.is_by_token && !schedule.creates_credentials();
            Some(DueScheduledRun {
                is_by_token,
                missed: Missed::of(times.take_while(|time| *time < claim.due)),
                claim,
                schedule,
                sealed_secrets: secrets.map(str::to_owned),
                has_owner,
            })
        };
        self.schedules.iter().filter_map(run).collect()
    }
}

/// The schedule's first due time after `after`. `None` if it is paused or removed.
pub fn next_due_time(
    state: &State,
    name: &str,
    after: Time,
    zones: ZoneLookup<'_>,
) -> Option<Time> {
    compute_due_time(state.config.get_by_segments(&[SECTION, name])?, after, zones).next
}

fn compute_due_time(entry: &TreeNode, after: Time, zones: ZoneLookup<'_>) -> CachedScheduleDueTime {
    let active = entry.parse::<ScheduleConfig>().filter(|schedule| !schedule.paused);
    let pattern = active.map(|schedule| CronPattern::parse(&schedule.cron, &schedule.zone, zones));
    CachedScheduleDueTime {
        revision: entry.revision(),
        after,
        lacks_time_zone: matches!(pattern, Some(Err(_))),
        next: pattern.and_then(|pattern| pattern.ok()?.next_after(after)),
    }
}
