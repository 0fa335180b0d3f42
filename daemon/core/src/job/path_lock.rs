//! Read and write locks on paths, which jobs hold while they run.
//!
//! Two locks conflict if one path is a prefix of the other and at least one lock is a write lock.
//! `LockTable` implements this rule as a table. State has tables for running and waiting
//! jobs, and the master has another table for changes that are proposed but not yet applied.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use tiebeam_proto::path::overlap;

/// The path prefix of service locks. It is followed by a unit and an optional node id.
const SERVICES: &str = "services/";
/// The log and the record list each lock, so more paths than this are locked by their parents.
const PATHS_MAX: usize = 64;
/// A whole section has the values of other teams too, so it is locked only above this many entries.
const ENTRIES_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LockMode {
    /// Shared access.
    Read,
    /// Exclusive access.
    Write,
}

/// One lock that a job asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PathLock {
    pub access: LockMode,
    /// The locked path. An empty one means everything, and is shown as `*`.
    pub path: Arc<str>,
}

impl PathLock {
    /// A write lock on `path`.
    pub fn write(path: impl AsRef<str>) -> PathLock {
        PathLock { access: LockMode::Write, path: Arc::from(path.as_ref()) }
    }

    /// A read lock on `path`.
    pub fn read(path: impl AsRef<str>) -> PathLock {
        PathLock { access: LockMode::Read, path: Arc::from(path.as_ref()) }
    }

    /// A bounded number of write locks that cover these paths of the configuration.
    pub fn covering<'a>(paths: impl IntoIterator<Item = &'a str>) -> Vec<PathLock> {
        let mut paths = BTreeSet::from_iter(paths);
        let mut depth = paths.iter().map(|it| ancestors(it).count()).max().unwrap_or(0);
        while depth > 1 && paths.len() > if depth > 2 { PATHS_MAX } else { ENTRIES_MAX } {
            depth -= 1;
            paths = paths.into_iter().map(|it| ancestors(it).nth(depth).unwrap_or(it)).collect();
        }
        paths.into_iter().map(PathLock::write).collect()
    }

    /// Whether this lock and `other` cannot be held at the same time.
    pub fn conflicts_with(&self, other: &PathLock) -> bool {
        (self.access == LockMode::Write || other.access == LockMode::Write)
            && overlap(&self.path, &other.path)
    }

    /// The lock on a service of one node. Without `node`, it covers the service on all nodes,
    /// including those that join while it is held.
    pub fn for_service(unit: &str, node: Option<u32>) -> PathLock {
        match node {
            Some(node) => PathLock::write(format!("{SERVICES}{unit}/{node}")),
            None => PathLock::write(format!("{SERVICES}{unit}")),
        }
    }

    /// Narrows this lock to these nodes. A service's lock becomes one for each node, and any other
    /// lock stays as it is.
    pub fn narrow_to_nodes(&self, nodes: &[u32]) -> Vec<PathLock> {
        let Some(service) = self.path.strip_prefix(SERVICES) else { return vec![self.clone()] };
        let node_lock = |unit: &str, node: u32| PathLock {
            access: self.access,
            ..PathLock::for_service(unit, Some(node))
        };
        match service.split_once('/') {
            None => nodes.iter().map(|node| node_lock(service, *node)).collect(),
            Some((unit, own)) => {
                let own = nodes.iter().filter(|node| node.to_string() == own);
                own.map(|node| node_lock(unit, *node)).collect()
            }
        }
    }
}

/// The paths above a lock's path, beginning with the empty one.
pub(super) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    let root = (!path.is_empty()).then_some("");
    root.into_iter().chain(path.match_indices('/').map(|(at, _)| &path[..at]))
}

impl fmt::Display for PathLock {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = if self.access == LockMode::Write { "write" } else { "read" };
        let path = if self.path.is_empty() { "*" } else { &self.path };
        write!(out, "{access} {path}")
    }
}

/// The numbers of readers and writers of a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct HolderCounts {
    readers: u32,
    writers: u32,
}

/// A table of held locks. Cloning it is a pointer copy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LockTable {
    paths: OrdMap<Arc<str>, HolderCounts>,
}

impl LockTable {
    /// An empty table.
    pub fn new() -> LockTable {
        LockTable::default()
    }

    /// Whether no lock is held.
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Whether any of `locks` conflicts with one that is held.
    pub fn conflicts_with_any(&self, locks: &[PathLock]) -> bool {
        !self.paths.is_empty() && locks.iter().any(|lock| self.conflicts_with_lock(lock))
    }

    fn conflicts_with_lock(&self, lock: &PathLock) -> bool {
        let blocks = |held: &HolderCounts| {
            held.writers > 0 || (lock.access == LockMode::Write && held.readers > 0)
        };
        let path: &str = &lock.path;
        if path.is_empty() {
            return self.paths.values().any(blocks);
        }
        for above in ancestors(path).chain([path]) {
            if self.paths.get(above).is_some_and(blocks) {
                return true;
            }
        }
        let below: Arc<str> = Arc::from(format!("{path}/"));
        self.paths
            .range(below.clone()..)
            .take_while(|(held, _)| held.starts_with(&*below))
            .any(|(_, held)| blocks(held))
    }

    /// Increments the holder count of each lock.
    pub fn acquire(&mut self, locks: &[PathLock]) {
        for lock in locks {
            let mut held = self.paths.get(&lock.path).copied().unwrap_or_default();
            match lock.access {
                LockMode::Read => held.readers += 1,
                LockMode::Write => held.writers += 1,
            }
            self.paths.insert(lock.path.clone(), held);
        }
    }

    /// Decrements the holder count of each lock. Panics if a lock is not held, because the table is
    /// then corrupt.
    pub fn release(&mut self, locks: &[PathLock]) {
        for lock in locks {
            let mut held = self.paths.get(&lock.path).copied().expect("a released lock is held");
            match lock.access {
                LockMode::Read => held.readers -= 1,
                LockMode::Write => held.writers -= 1,
            }
            if held == HolderCounts::default() {
                self.paths.remove(&lock.path);
            } else {
                self.paths.insert(lock.path.clone(), held);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_paths_are_locked_by_their_parents() {
        for (parent, count, locks, first) in [
            ("app/a", 64, 64, "app/a/0"),
            ("app/a/b", 65, 1, "app/a/b"),
            ("app", 1_000, 1_000, "app/0"),
            ("app", 1_001, 1, "app"),
        ] {
            let paths = Vec::from_iter((0..count).map(|it| format!("{parent}/{it}")));
            let covering = PathLock::covering(paths.iter().map(String::as_str));
            assert_eq!((covering.len(), &*covering[0].path), (locks, first));
        }
    }

    #[test]
    fn a_lock_on_a_service_shrinks_to_the_nodes_that_need_it() {
        let all_nodes = PathLock::for_service("web.service", None);
        let on = |node| PathLock::for_service("web.service", Some(node));
        assert_eq!(all_nodes.narrow_to_nodes(&[12, 13]), [on(12), on(13)]);
        assert_eq!(on(12).narrow_to_nodes(&[12, 13]), [on(12)]);
        assert_eq!(on(11).narrow_to_nodes(&[12, 13]), []);
        assert!(all_nodes.conflicts_with(&on(12)) && !on(11).conflicts_with(&on(12)));
        assert_eq!(PathLock::write("ssl").narrow_to_nodes(&[12]), [PathLock::write("ssl")]);
    }

    #[test]
    fn the_table_agrees_with_the_definition() {
        let paths = ["", "a", "a/b", "a/b/c", "a/bc", "ab", "b"];
        let locks: Vec<PathLock> =
            paths.iter().flat_map(|p| [PathLock::read(p), PathLock::write(p)]).collect();
        for held in &locks {
            let mut table = LockTable::new();
            table.acquire(std::slice::from_ref(held));
            for wanted in &locks {
                assert_eq!(
                    table.conflicts_with_any(std::slice::from_ref(wanted)),
                    held.conflicts_with(wanted),
                    "{held} against {wanted}"
                );
            }
            table.release(std::slice::from_ref(held));
            assert!(table.is_empty());
        }
    }
}
