//! Change freezes as the configuration stores them. The jobs crate has the rule that they impose.

use crate::access::user_name_reuse::account_creation_revision;
use crate::config::tree::ConfigTree;
use crate::feature_level::FREEZES;
use crate::job::live::Job;
use crate::job::path_lock::{LockMode, PathLock};
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiebeam_proto::Outcome;
use tiebeam_proto::keys::FREEZE_OUTPUT;
use tiebeam_proto::path::overlap;
use tiebeam_proto::time::Time;

pub const SECTION: &str = "freezes";
/// The jobs that pass a freeze, unless they bring back what was taken back before it.
pub const WAYS_BACK: [&str; 3] = ["config_undo", "config_rollback", "config_revert"];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Freeze {
    pub by: String,
    pub reason: String,
    pub from: Time,
    pub until: Time,
    pub paths: Vec<String>,
    pub jobs: Vec<String>,
    /// The group that may override it, beside the administrators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    pub overrides: Vec<Override>,
    /// The team whose owners may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Override {
    pub user: String,
    /// The revision that created the user's account, so that a later namesake does not pass.
    pub account: u64,
    pub until: Time,
    pub job: String,
}

impl Freeze {
    pub fn is_active(&self, time: Time) -> bool {
        self.from <= time && time < self.until
    }

    /// The job that lets this user pass.
    pub fn override_for(&self, state: &State, user: &str, time: Time) -> Option<&str> {
        let account = account_creation_revision(&state.config, user);
        let own =
            self.overrides.iter().find(|it| it.user == user && Some(it.account) == account)?;
        (time < own.until).then_some(&own.job)
    }

    /// Locks say what a job may change. Only its diff will decide.
    pub fn may_concern(&self, job: &str, locks: &[PathLock]) -> bool {
        let mut written = locks.iter().filter(|lock| lock.access == LockMode::Write);
        let is_frozen = |lock: &PathLock| self.paths.iter().any(|it| overlap(it, &lock.path));
        !WAYS_BACK.contains(&job)
            && (self.jobs.iter().any(|frozen| frozen == job) || written.any(is_frozen))
    }

    pub fn may_decline_deferred(&self, state: &State, job: &Job) -> bool {
        let Some(begins) = job.start.and_then(|window| window.not_before) else { return false };
        self.is_active(begins)
            && self.may_concern(&job.record.name, &job.locks)
            && self.override_for(state, &job.record.user, begins).is_none()
    }
}

/// The freezes that hold at this time, with their names.
pub fn active(config: &ConfigTree, time: Time) -> impl Iterator<Item = (String, Freeze)> {
    config.parse_children::<Freeze>(&[SECTION]).filter(move |(_, freeze)| freeze.is_active(time))
}

impl State {
    /// Whether a job has ended in this way because of a freeze. Nothing is wrong with such a job.
    pub(crate) fn is_declined_by_freeze(&self, outcome: Outcome, output: Option<&Value>) -> bool {
        self.feature_level >= FREEZES
            && outcome == Outcome::Declined
            && output.is_some_and(|output| output[FREEZE_OUTPUT].is_string())
    }
}
