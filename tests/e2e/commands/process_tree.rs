//! A script whose process tree is hard to kill, and a way to find its surviving processes.

use std::sync::atomic::{AtomicU32, Ordering};
use tiebeam_testkit::eventually;

/// A script that prints `ready` and waits, with six processes in total. Two descendants leave its
/// session: one ignores SIGTERM, and the other is orphaned.
pub const TREE_SCRIPT: &str = "setsid sh -c 'trap \"\" TERM; sleep 600; sleep 600' & \
    (setsid sh -c 'sleep 600; sleep 600' &); echo ready; sleep 600; sleep 600";
/// The number of processes that `TREE_SCRIPT` runs.
pub const TREE_SIZE: usize = 6;

/// The environment variable that identifies a command's processes. Children inherit it.
const MARK: &str = "TIEBEAM_TEST_MARK";

/// Counter that makes tags unique within this process.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// A unique environment value that identifies the processes of one command.
pub struct ProcessTag(String);

impl ProcessTag {
    /// Creates a unique tag.
    pub fn new() -> ProcessTag {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        ProcessTag(format!("{}-{count}", std::process::id()))
    }

    /// The `env` parameter of `command_run` that applies this tag.
    pub fn env(&self) -> serde_json::Value {
        serde_json::json!({MARK: self.0})
    }

    /// The live processes with this tag, including those in containers. Zombies are excluded
    /// because they have no environment.
    pub fn processes(&self) -> Vec<u32> {
        let wanted = format!("{MARK}={}", self.0);
        let has_it = |pid: &u32| {
            let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environment.split(|byte| *byte == 0).any(|entry| entry == wanted.as_bytes())
        };
        let entries = std::fs::read_dir("/proc").expect("processes can be listed");
        let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(has_it).collect()
    }

    /// Waits until exactly `count` processes have this tag.
    #[track_caller]
    pub fn await_processes(&self, count: usize) {
        eventually(&format!("{count} processes run"), || {
            (self.processes().len() == count).then_some(())
        });
    }
}
