//! A program with a family that is hard to get rid of, and the look at who of it still lives.

use std::sync::atomic::{AtomicU32, Ordering};
use tiebeam_testkit::eventually;

/// Says `ready` and waits, with children that left its session: one that takes no notice of
/// SIGTERM, and one whose parent has gone. Six processes.
pub const TREE_SCRIPT: &str = "setsid sh -c 'trap \"\" TERM; sleep 600; sleep 600' & \
    (setsid sh -c 'sleep 600; sleep 600' &); echo ready; sleep 600; sleep 600";
/// The processes of [`TREE_SCRIPT`].
pub const TREE_SIZE: usize = 6;

/// The variable by which the processes of one command are known: children inherit it.
const MARK: &str = "TIEBEAM_TEST_MARK";

/// Counts the marks of this process.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// A mark that no other command has.
pub struct ProcessTag(String);

impl ProcessTag {
    /// A new one.
    pub fn new() -> ProcessTag {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        ProcessTag(format!("{}-{count}", std::process::id()))
    }

    /// The `env` of `command_run`.
    pub fn env(&self) -> serde_json::Value {
        serde_json::json!({MARK: self.0})
    }

    /// The living processes that have it, in containers too. A zombie has no environment left.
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

    /// Waits until as many processes have it.
    #[track_caller]
    pub fn await_processes(&self, count: usize) {
        eventually(&format!("{count} processes run"), || {
            (self.processes().len() == count).then_some(())
        });
    }
}
