//! Feature levels, which let two versions apply the same log alike during an upgrade.
//!
//! A version may bring jobs, rules of the configuration and ways to apply an entry that an older
//! one does not know. All of them ask [`State::feature_level`], which the master raises by an entry
//! once every member has reported that it supports more. It must never fall. The schema's rules
//! that are newer than level 1 are here too.

use crate::lock::Lock;
use crate::path::path;
use crate::schema::ConfigViolation;
use crate::state::State;
use crate::tree::Tree;

/// From this level on a job that ended in doubt holds a service on the nodes in doubt only, and a
/// command may leave processes behind.
pub const PER_NODE: u32 = 2;
/// From this level on the history has a second chain, and events are records.
pub const RECORDED: u32 = 3;
/// From this level on the configuration has the sections of devices.
pub const DEVICES: u32 = 4;
/// From this level on there are permits and advice, and requests to devices expire.
pub const ACTS: u32 = 5;
/// From this level on there is firmware, jobs hold devices, and a job may begin later.
pub const FIRMWARE: u32 = 6;
/// From this level on there are feeds, and members restart by a job.
pub const FEEDS: u32 = 7;
/// From this level on devices and images have the fields for makers' PDUs and catalogs.
pub const MAKERS: u32 = 8;
/// From this level on rights end with their account and by the wall clock, holds and members have
/// room in a full configuration, and a hand edit names its paths.
pub const ACCOUNTS: u32 = 9;
/// One level more than the newest: that of the build for tests of upgrades.
pub const NEXT: u32 = ACCOUNTS + 1;

/// The newest feature level that this version supports. The feature `next-level` makes a build that
/// stands for the next version, so that tests can upgrade to it. The shipped program has no such
/// switch, as it would have with an environment variable.
pub const SUPPORTED: u32 = if cfg!(feature = "next-level") { NEXT } else { NEXT - 1 };

impl State {
    /// The newest level that a member reported. Without a report it is the cluster's own level,
    /// which the member follows.
    pub fn supported_level(&self, raft_id: u64) -> u32 {
        self.supported.get(&raft_id).copied().unwrap_or(self.feature_level)
    }

    /// The level that every member supports, offline ones included, if it is a new one.
    pub fn next_level(&self) -> Option<u32> {
        let levels = self.members.values().map(|member| self.supported_level(member.raft_id));
        levels.min().filter(|level| *level > self.feature_level)
    }

    /// The locks that a job keeps while the results of its commands on `nodes` are unknown.
    pub(crate) fn locks_kept_in_doubt(&self, locks: &[Lock], nodes: &[u32]) -> Vec<Lock> {
        if self.feature_level < PER_NODE {
            return locks.to_vec();
        }
        locks.iter().flat_map(|lock| lock.narrow_to_nodes(nodes)).collect()
    }
}

/// Validates `app` by a test rule that represents one of the next version.
pub(crate) fn check_app(tree: &Tree, level: u32) -> Result<(), ConfigViolation> {
    if !cfg!(feature = "next-level") || level < NEXT {
        return Ok(());
    }
    let app = tree.get(&path(&["app"]));
    let names = app.and_then(|node| node.as_map());
    match names.into_iter().flat_map(|names| names.iter()).find(|(name, _)| name.starts_with('_')) {
        None => Ok(()),
        Some((name, _)) => Err(ConfigViolation {
            at: path(&["app", name]).as_str().to_owned(),
            why: "from the next level on no name begins with an underscore".to_owned(),
        }),
    }
}
