//! Feature levels, which let two versions apply the same log alike during an upgrade.
//!
//! A new version may add jobs, configuration rules and apply behavior that an older one lacks. All
//! of these are gated on [`State::feature_level`]. The master raises the level with a log entry
//! once every member has reported support for it. The level must never decrease. This module also
//! holds the schema rules that are newer than level 1.

use crate::config::path::path;
use crate::config::tree::ConfigTree;
use crate::config::validation::Violation;
use crate::job::path_lock::PathLock;
use crate::replicated_state::State;

/// From this feature level on, a job that ends with an unknown outcome keeps a system service
/// locked only on the nodes where its command's result is unknown, instead of on all nodes. Also, a
/// command may leave background processes running after it exits.
pub const PER_NODE: u32 = 2;
/// From this feature level on, the job history also stores events as records. It also gets an
/// additional hash chain, which links the digests of the records and so stays verifiable after
/// records are pruned.
pub const RECORDED: u32 = 3;
/// From this feature level on, the configuration has sections for devices.
pub const DEVICES: u32 = 4;
/// From this feature level on, users can be granted permits (rights to run device actions), advice
/// rules can recommend such actions, and requests to devices expire.
pub const ACTS: u32 = 5;
/// From this feature level on, there are firmware updates, holds (reservations) on devices, and
/// jobs with a later start time.
pub const FIRMWARE: u32 = 6;
/// From this feature level on, there are notification feeds, and a job can restart nodes.
pub const FEEDS: u32 = 7;
/// From this feature level on, devices and firmware images have the fields for vendors' PDUs and
/// catalogs.
pub const MAKERS: u32 = 8;
/// This feature level adds three behaviors. Rights granted to an account end when the account is
/// deleted, and they also expire by the wall clock. Holds (device reservations) and new members can
/// still be added when the configuration is at its size limit. The event that reports a hand-edited
/// configuration file lists the changed paths.
pub const ACCOUNTS: u32 = 9;
/// From this feature level on, there are volumes and databases.
pub const DATABASES: u32 = 10;
/// From this feature level on, a database can be restarted, switched over, reconfigured and reset.
pub const DATABASE_CHANGES: u32 = 11;
/// From this feature level on, there are saved plans, changes that need a confirmation, and
/// schedules.
pub const CHANGE_CONTROL: u32 = 12;

/// From this feature level on, a database can be backed up, restored and upgraded.
pub const BACKUPS: u32 = 13;
/// From this feature level on, there are buckets and their files.
pub const FILES: u32 = 14;
/// From this feature level on, there are plug-ins.
pub const PLUGINS: u32 = 15;
/// From this feature level on, there are API tokens, permits for paths, and user names with `.` or
/// `@`.
pub const API_TOKENS: u32 = 16;
/// From this feature level on, there are templates.
pub const TEMPLATES: u32 = 17;
/// From this feature level on, a feed's filter can leave out child jobs.
pub const FEED_PARTS: u32 = 18;
/// From this feature level on, the voters sign checkpoints of the job history, and notification
/// feeds can send access records such as logins. Also, the result of a job that ran no commands can
/// be hashed with a salt. A history export can then replace that result with its hash, from which
/// the result cannot be guessed. A job that writes a path and its child lists each change once.
pub const CHECKPOINTS: u32 = 19;
/// From this feature level on, a database can have a locale. Templates render as in Ansible, State
/// knows which inputs each node's files have, and a revert takes files back. Cron patterns may have
/// `N/STEP`, plug-ins' parameters a default and choices, and changes of files a precondition.
/// A held database can be restored, and databases use the configuration's reserve. Permits can be
/// taken over and can limit bytes. An expired token that is in use is kept, and a token's jobs can
/// be cancelled. A plan binds its devices' wiring, and not the absence of a parent map. Users can
/// come from LDAP or OpenID Connect, and their names can be longer and begin with a digit.
pub const SITE_SAFETY: u32 = 20;
/// From this feature level on, a feed can have headers, a definition a name, and a template the
/// second edition of Jinja. External users can be released, and suspended without losing their
/// tokens and permits. Deferred jobs outlast a change that only adds groups to their user. A
/// schedule remembers that an API token has written it.
pub const LIFECYCLE: u32 = 21;
/// From this feature level on, the time in the queue has a limit of its own, and a job that exceeds
/// it names its lock.
pub const QUEUES: u32 = 22;
/// From this feature level on, every master can run `config_change`.
pub const SEVERAL_PATHS: u32 = QUEUES;
/// From this feature level on, records list their whole floats, and `1.0` can replace `1`.
pub const NUMBER_TYPES: u32 = QUEUES;
/// From this feature level on, jobs replace the cluster key, the CA and a superuser's password.
pub const ROTATION: u32 = QUEUES;
/// From this feature level on, requests for an approval can be listed and rejected, and a schedule
/// can be paused without one.
pub const APPROVAL_REQUESTS: u32 = QUEUES;
/// From this feature level on, the master knows the servers that render, and a template can have a
/// `timeout_s`.
pub const SERVER_REPORTS: u32 = QUEUES;
/// From this feature level on, a reboot's ladder has the step `shutdown`, and an action remembers
/// the level at which it began.
pub const SHUTDOWN_STEP: u32 = QUEUES;
/// From this feature level on, a job skips a node that was suspended after the job had begun.
pub const LATE_SUSPENSION: u32 = 23;
/// From this feature level on, State keeps replaced secrets for a day, so that an undo has them.
pub const KEPT_SECRETS: u32 = 23;
/// From this feature level on, every master can run `config_move`.
pub const MOVES: u32 = 23;
/// From this feature level on, a rollout watches the machines that it has resumed, a reboot waits
/// for a slow shutdown, and actions take `group:sinfo`.
pub const SLURM_WATCH: u32 = 23;
/// From this feature level on, a snapshot stores the configurations of running jobs as patches.
pub const BASE_PATCHES: u32 = 23;
/// From this feature level on, apply checks a new schema, and not all the others again.
pub const OWN_SCHEMAS: u32 = 23;
/// From this feature level on, the size limit judges a job's net growth, an undo may use a part of
/// the reserve, and a value below `app` may have 512 KiB.
pub const NET_SIZE: u32 = 23;
/// From this feature level on, the events of a problem carry its id, and State keeps the open ones.
pub const OPEN_PROBLEMS: u32 = 23;
/// From this feature level on, every master obeys a change freeze.
pub const FREEZES: u32 = 23;
/// From this feature level on, every master stores the marks that a change of values gives, and a
/// revert keeps them. Old secrets are kept for 30 days, and a job can drop them.
pub const SECRET_ANSWERS: u32 = 24;
/// From this feature level on, a rolling job stops after a failure by default, and spares machines
/// that are put aside. A plug-in's job can have a `batch`.
pub const SAFE_ROLLOUTS: u32 = 24;
/// From this feature level on, every master gives turns to the servers that render, and a team can
/// let its own servers try again.
pub const SERVER_TURNS: u32 = 24;
/// From this feature level on, a permit outlasts its issuer, and can cover a definition or a
/// plug-in's job. A record names the team that shares its job.
pub const TEAMS: u32 = 24;
/// From this feature level on, every master takes a whole configuration in one call.
pub const LARGE_CALLS: u32 = 24;
/// From this feature level on, the result of a job that did not end ok can name its cause.
pub const CAUSES: u32 = 25;
/// From this feature level on, the check of a schema passes over secrets, so a mark needs only its
/// own path. A plan can depend on the schemas of one path, and on a size.
pub const OWN_MARKS: u32 = 25;
/// From this feature level on, every master can run `config_promote`.
pub const PROMOTIONS: u32 = 25;
/// From this feature level on, a change that waits for its confirmation and adds a section holds
/// only the entries that it has added.
pub const WAITING_ENTRIES: u32 = 25;
/// From this feature level on, a freeze also covers what is read with its paths.
pub const FROZEN_LAYERS: u32 = 25;
/// From this feature level on, every master can keep the good images of a load that fails.
pub const PARTIAL_LOADS: u32 = 25;
/// From this feature level on, every node encrypts the backups in a store that has a passphrase.
pub const STORE_PASSPHRASES: u32 = 25;
/// From this feature level on, every node can run a program with `reads: lines`.
pub const LINE_READERS: u32 = 25;
/// From this feature level on, every node asks for the code of a second factor.
pub const SECOND_FACTOR: u32 = 25;
/// From this feature level on, the indexes of Consul's API continue from a restore's time.
pub const TIMED_INDEXES: u32 = 25;
/// From this feature level on, the limit of a text below `app` counts its own bytes, not its JSON.
pub const TEXT_SIZE: u32 = 25;
/// From this feature level on, State has sessions and lock keys, and values take transactions.
pub const LEASES: u32 = 25;
/// From this feature level on, the configuration may exceed 4 MiB. The history copies it less
/// often, and a large one in pieces. Apply computes a large diff for a job's output.
pub const LARGE_CONFIG: u32 = 25;
/// From this feature level on, a team may own service users, freezes and feeds.
pub const OWNERS: u32 = 25;
/// From this feature level on, a user may trust the tokens of pods and pipelines.
pub const WORKLOADS: u32 = 25;

/// The level of the previous release. Below it a master runs only what an upgrade or a running
/// service needs, so no other job compares the cluster's level with one up to here.
pub const FLOOR: u32 = 24;

/// A simulated future feature level, one above the newest real level.
pub const NEXT: u32 = crate::replicated_state::FEATURE_LEVEL + 1;

/// The first release that supports a feature level.
pub const fn first_release(level: u32) -> &'static str {
    match level {
        0..PER_NODE => "0.1.0",
        PER_NODE..=FEEDS => "0.1.1",
        MAKERS..=CHECKPOINTS => "0.1.2",
        SITE_SAFETY => "0.1.3",
        LIFECYCLE => "0.1.4",
        QUEUES => "0.1.5",
        FREEZES => "0.1.6",
        TEAMS => "0.2.0",
        _ => "0.3.0",
    }
}

/// The newest feature level that this process supports.
///
/// In upgrade tests, the variable `TIEBEAM_NEXT_LEVEL` makes a process stand for the next version.
/// Shipped programs lack the cargo feature `next-level`, so they have no such switch.
pub fn supported() -> u32 {
    #[cfg(feature = "next-level")]
    {
        #[expect(clippy::disallowed_methods, reason = "only test builds read the variable")]
        static IS_NEXT: std::sync::LazyLock<bool> =
            std::sync::LazyLock::new(|| std::env::var_os("TIEBEAM_NEXT_LEVEL").is_some());
        if *IS_NEXT {
            return NEXT;
        }
    }
    crate::replicated_state::FEATURE_LEVEL
}

impl State {
    /// Whether the history has the type of each number of this revision.
    pub fn has_number_types_at(&self, revision: u64) -> bool {
        self.feature_level >= NUMBER_TYPES && revision >= self.first_typed_revision
    }

    /// Whether the stored parameters of this job have the type of each number.
    pub fn has_number_types_of(&self, job: u64) -> bool {
        self.feature_level >= NUMBER_TYPES && job >= self.first_typed_job
    }

    pub(crate) fn raise_feature_level(&mut self, level: u32) {
        if self.feature_level < NUMBER_TYPES && level >= NUMBER_TYPES {
            self.first_typed_revision = self.revision + 1;
            self.first_typed_job = self.last_job + 1;
        }
        if self.feature_level < FROZEN_LAYERS && level >= FROZEN_LAYERS {
            self.first_layered_revision = self.revision + 1;
        }
        if self.feature_level < LEASES && level >= LEASES {
            // The cluster from whose backup this one comes may have given fences.
            self.leases.continue_from(self.recovery.time.unwrap_or_default());
        }
        self.feature_level = level;
    }

    /// The highest feature level that a member reported. Defaults to the cluster's level, which the
    /// member already runs at.
    pub fn member_feature_level(&self, raft_id: u64) -> u32 {
        self.supported.get(&raft_id).copied().unwrap_or(self.feature_level)
    }

    /// The highest level that all members support, including offline ones, if it is above the
    /// current level.
    pub fn next_common_feature_level(&self) -> Option<u32> {
        let levels = self.members.values().map(|member| self.member_feature_level(member.raft_id));
        levels.min().filter(|level| *level > self.feature_level)
    }

    /// The locks that a job keeps while the results of its commands on `nodes` are unknown.
    pub(crate) fn locks_to_keep_in_doubt(
        &self,
        locks: &[PathLock],
        nodes: &[u32],
    ) -> Vec<PathLock> {
        if self.feature_level < PER_NODE {
            return locks.to_vec();
        }
        let kept =
            locks.iter().filter(|lock| !lock.path.starts_with(crate::templates::LOCK_PREFIX));
        kept.flat_map(|lock| lock.narrow_to_nodes(nodes)).collect()
    }
}

/// Validates the configuration's `app` section with a test-only rule, which simulates a rule of the
/// next version.
pub(crate) fn check_test_only_next_level_rule(
    tree: &ConfigTree,
    level: u32,
) -> Result<(), Violation> {
    if level < NEXT || supported() < NEXT {
        return Ok(());
    }
    match tree.children(&["app"]).find(|(name, _)| name.starts_with('_')) {
        None => Ok(()),
        Some((name, _)) => Err(Violation {
            at: path(&["app", name]).as_str().to_owned(),
            why: "from the next level on no name begins with an underscore".to_owned(),
        }),
    }
}
