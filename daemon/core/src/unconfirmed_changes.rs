//! Changes that are reverted unless somebody confirms them in time (commit-confirmed).
//!
//! The old values are kept in the replicated state, including their encrypted secrets, so that a
//! revert can restore a secret. They cannot be taken from the job history, because the history
//! stores only the hashes of secrets.

use crate::access::credential_expiry::Now;
use crate::access::workloads;
use crate::config::diff::paths_by_entry;
use crate::config::path::ConfigPath;
use crate::config::transaction::contains_secret_marker;
use crate::config::tree::{ConfigTree, Hash};
use crate::job::live::{Job, parse_job_id};
use crate::raft_proposal::PlannedStateWrite;
use crate::replicated_state::State;
use crate::schedules;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_proto::record::Change;
use tiebeam_proto::time::Time;

/// The limit of `confirm_within_s`.
pub const CONFIRM_WITHIN_MAX_S: u64 = 86_400;
/// This many changes can wait for a confirmation.
pub const UNCONFIRMED_MAX: usize = 100;
/// The maximum number of unconfirmed changes for a user who is not in the administrators' group
/// `exaadm`.
const UNCONFIRMED_PER_USER_MAX: usize = 10;
/// The key in a dry run's result that names an effect of the job which a revert could not undo.
pub const IRREVERSIBLE_KEY: &str = "irreversible";
pub(crate) const USER_DELETION: &str = "the deletion of a user";
/// The configuration sections whose changes make the nodes create or delete files. Such a change
/// cannot be reverted, because deleted files cannot be restored.
const SECTIONS_WITH_FILES: [&str; 5] = ["buckets", "databases", "firmware", "plugins", "volumes"];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnconfirmedChange {
    /// The id of the job that made the change.
    pub job: Arc<str>,
    /// The name of that job.
    pub name: Arc<str>,
    pub user: Arc<str>,
    /// The deadline in cluster time.
    pub deadline_us: u64,
    /// The deadline by the wall clock.
    pub confirm_by: Time,
    /// Whether a wall clock was suspected to be wrong when the change was made. If so, `confirm_by`
    /// is only for display, and `deadline_us` alone triggers the revert.
    pub is_clock_suspect: bool,
    /// A schedule that the revert brings back then counts as written by an API token.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_by_token: bool,
    pub paths: Vec<UnconfirmedChangeUndoEntry>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnconfirmedChangeUndoEntry {
    pub path: String,
    pub old: ConfigValueBeforeChange,
    /// The hash of what the change wrote. `None` if it removed the path.
    pub written: Option<Hash>,
}

/// The value that a path had before the change, with its secrets encrypted. This is not an
/// `Option<Value>`, because JSON encodes `Some(null)` and `None` alike.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigValueBeforeChange {
    Absent,
    Sealed(Value),
}

impl UnconfirmedChange {
    /// The time until the change is reverted, by cluster time or by the wall clock, whichever is
    /// shorter. Cluster time alone is not enough, because it stops while the cluster is down.
    pub fn remaining_us(&self, now: Now) -> u64 {
        let by_cluster_time = self.deadline_us.saturating_sub(now.clock_us);
        if self.is_clock_suspect {
            return by_cluster_time;
        }
        let by_wall_clock = self.confirm_by.0.saturating_sub(now.wall.0);
        by_cluster_time.min(u64::try_from(by_wall_clock).unwrap_or(0))
    }

    pub fn old_values_contain_secrets(&self) -> bool {
        let has_secret = |path: &UnconfirmedChangeUndoEntry| match &path.old {
            ConfigValueBeforeChange::Sealed(value) => contains_secret_marker(value),
            ConfigValueBeforeChange::Absent => false,
        };
        self.paths.iter().any(has_secret)
    }

    /// The first path of this unconfirmed change that overlaps one of `others`, taken in order.
    pub(crate) fn overlapping_path<'a>(
        &self,
        others: impl IntoIterator<Item = &'a str>,
    ) -> Option<&str> {
        let mut places = BTreeMap::new();
        for (place, own) in self.paths.iter().enumerate() {
            places.entry(widen_to_whole_schedule(&own.path)).or_insert(place);
        }
        let first = |other| widen_to_whole_schedule(other).overlaps_in(&places).min().copied();
        others.into_iter().find_map(first).map(|place| self.paths[place].path.as_str())
    }
}

/// Widens a path inside a cron schedule to the whole schedule, and leaves other paths unchanged. A
/// schedule stores both a job and the owner with whose rights the job runs. Reverting only one of
/// those fields could therefore run one user's job with another user's rights.
fn widen_to_whole_schedule(path: &str) -> ConfigPath {
    let at = ConfigPath::from_unchecked(path);
    if at.section() != schedules::SECTION {
        return at;
    }
    at.segments().take(2).fold(ConfigPath::root(), |parent, name| parent.child(&name))
}

/// A revert could enable somebody whom the directory has disabled meanwhile.
fn is_state_of_external_user(at: &ConfigPath) -> bool {
    let field = at.segments().nth(2);
    at.section() == "users"
        && field.is_some_and(|field| ["locked", "left", "suspended", "subject"].contains(&&*field))
}

/// A revert would bring back a login that somebody has ended.
fn is_trust_or_issuer(at: &ConfigPath) -> bool {
    at.segments().take(2).eq(workloads::ISSUERS)
        || at.section() == "users" && at.segments().nth(2).is_some_and(|it| it == workloads::TRUSTS)
}

/// Names the first effect of a job that a revert could not undo.
pub fn find_irreversible_effect(
    writes: &[PlannedStateWrite],
    changes: &[Change],
) -> Option<&'static str> {
    let of_change = |change: &Change| match ConfigPath::parse(&change.path) {
        Err(_) => Some("a change of so long a path"),
        Ok(at) if SECTIONS_WITH_FILES.contains(&at.section()) => {
            Some("a change of files on the nodes")
        }
        Ok(at) if change.old.is_some() && is_trust_or_issuer(&at) => {
            Some("a change of a trust or an issuer")
        }
        Ok(at) if is_state_of_external_user(&at) => Some("a change of an external user"),
        Ok(at) => (at.section() == "users" && at.depth() == 2 && change.value.is_none())
            .then_some(USER_DELETION),
    };
    let of_write = |write: &PlannedStateWrite| match write {
        PlannedStateWrite::Set { path, .. } | PlannedStateWrite::Remove { path }
            if path == crate::leases::PREFIXES_PATH =>
        {
            Some("a change of the lock prefixes")
        }
        PlannedStateWrite::Set { .. }
        | PlannedStateWrite::UseUndoReserve
        | PlannedStateWrite::Remove { .. }
        | PlannedStateWrite::Shown { .. }
        | PlannedStateWrite::Retract { .. } => None,
        PlannedStateWrite::Credential { .. } | PlannedStateWrite::CredentialRemove { .. } => {
            Some("a change of a password")
        }
        PlannedStateWrite::Factor { .. } => Some("a change of a second factor"),
        PlannedStateWrite::JoinToken { .. } | PlannedStateWrite::JoinTokenUsed { .. } => {
            Some("a join token")
        }
        PlannedStateWrite::Permit { .. }
        | PlannedStateWrite::PermitTakeOver { .. }
        | PlannedStateWrite::PermitRevoke { .. } => Some("a change of permits"),
        PlannedStateWrite::ApiToken { .. } | PlannedStateWrite::ApiTokenRevoke { .. } => {
            Some("a change of API tokens")
        }
        PlannedStateWrite::ForgetSecrets { .. } => Some("a change that forgets old secrets"),
        PlannedStateWrite::File { .. } => Some("a change of a bucket's files"),
        PlannedStateWrite::LockRelease { .. }
        | PlannedStateWrite::BreakSessions { .. }
        | PlannedStateWrite::DropRetractions { .. }
        | PlannedStateWrite::Approve { .. }
        | PlannedStateWrite::MarkPlan { .. }
        | PlannedStateWrite::CancelTokenJobs { .. }
        | PlannedStateWrite::ClockAccept { .. }
        | PlannedStateWrite::ResolveUnconfirmed { .. } => Some("this job"),
    };
    changes.iter().find_map(of_change).or_else(|| writes.iter().find_map(of_write))
}

/// The message for a job id that has no unconfirmed change.
pub fn no_unconfirmed_change_message(job: &str) -> String {
    format!(
        "job {job} has no change of yours that waits for a confirmation; it may be confirmed or \
         reverted already, and cluster_info lists those that wait"
    )
}

impl State {
    /// The unconfirmed change of the job with this id.
    pub fn unconfirmed_change(&self, job: &str) -> Option<&UnconfirmedChange> {
        let (_, sequence) = parse_job_id(job)?;
        self.unconfirmed.get(&sequence).filter(|change| *change.job == *job)
    }

    /// Checks that `user` may make another change that is reverted unless confirmed. The number of
    /// such pending changes is limited, and half of the cluster-wide limit is reserved for
    /// administrators.
    pub(crate) fn check_unconfirmed_change_limit(&self, user: &str) -> Result<(), String> {
        let all = self.unconfirmed.len();
        let own = self.unconfirmed.values().filter(|change| *change.user == *user).count();
        let is_admin = self.can_cancel_any_job(user);
        if !is_admin && own >= UNCONFIRMED_PER_USER_MAX {
            return Err(format!("{own} of your changes wait for a confirmation; confirm some"));
        }
        if all >= if is_admin { UNCONFIRMED_MAX } else { UNCONFIRMED_MAX / 2 } {
            return Err(format!("{all} changes wait for a confirmation; confirm some"));
        }
        Ok(())
    }

    /// Registers a change that is reverted unless it is confirmed within `within_s` seconds. Call
    /// this before the new configuration is installed, because the old values are read from the
    /// current one.
    pub(crate) fn add_unconfirmed_change(
        &mut self,
        job: &mut Job,
        within_s: u64,
        (config, changes): (&ConfigTree, &[Change]),
    ) {
        // A section's first entry appears in the diff as the addition of the whole section. A later
        // change of any other entry must not conflict with this one.
        let is_by_entry = self.feature_level >= crate::feature_level::WAITING_ENTRIES;
        let own_paths = |it: &Change| {
            let is_new_section = is_by_entry && it.old.is_none() && !it.path.contains('/');
            let section = if is_new_section { &it.path } else { schedules::SECTION };
            paths_by_entry(it, section, it.value.as_ref())
        };
        let path = |at: ConfigPath| {
            let old = self.config.get(&at).map(|node| node.to_sealed_value());
            UnconfirmedChangeUndoEntry {
                path: at.as_str().to_owned(),
                old: old.map_or(ConfigValueBeforeChange::Absent, ConfigValueBeforeChange::Sealed),
                written: config.get(&at).map(|node| node.hash()),
            }
        };
        // These jobs change a schema only to add a mark, which a revert keeps.
        let only_marks = self.feature_level >= crate::feature_level::SECRET_ANSWERS
            && ["config_set", "config_merge", "config_change"].contains(&&*job.record.name);
        let changes = changes.iter().filter(|it| !(only_marks && it.path.starts_with("schemas")));
        let within_us = within_s.saturating_mul(1_000_000);
        let change = UnconfirmedChange {
            job: job.record.job.clone(),
            name: job.record.name.clone(),
            user: job.record.user.clone(),
            deadline_us: self.clock_us.saturating_add(within_us),
            confirm_by: Time(self.wall.0.saturating_add_unsigned(within_us)),
            is_clock_suspect: self.wall_clock_expiry(within_us).is_none(),
            is_by_token: self.is_by_token(&job.record, None),
            paths: changes.flat_map(own_paths).map(path).collect(),
        };
        job.set_result_plan_field("confirm_by", json!(change.confirm_by));
        self.unconfirmed.insert(job.sequence, change);
    }
}
