//! Runs the replicated state machine on this node: the threads that run raft, write the log and
//! apply entries.
//!
//! `raft_thread` owns the raft node and does no I/O, `log_writer` owns the log, `apply_thread` owns
//! State, and `snapshotter` writes snapshots of State. Each thread handles everything in its queue
//! at once, which results in group commit. `proposal_queue` buffers new proposals while the
//! previous batch is being replicated. The rest of the daemon proposes through `proposer` and reads
//! State from `AppliedStatePublisher`.
//!
//! These modules assert their invariants. A failure logs its cause and exits the process, because a
//! partly working node is worse than a stopped one.

pub mod applied_state_publisher;
pub mod apply_thread;
mod entry_cache_budget;
mod halt_reason;
pub mod job_progress;
pub mod lock_key_watchers;
pub mod log_writer;
pub mod metrics;
mod proposal_batch_size;
pub mod proposal_queue;
pub mod proposer;
pub mod raft_inbox;
pub mod raft_role;
pub mod raft_thread;
pub mod replica_threads;
pub mod snapshotter;
pub mod task_supervisor;

use crate::local::previous_daemon_exit;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::raft_proposal::Proposal;
use tiebeam_proto::report;
use tiebeam_replica::RaftLogEntry;

use crate::state::proposer::ProposalResult;
use tokio::sync::oneshot;

/// A proposer that waits for the result of applying its entry.
pub struct ProposalWaiter {
    /// The index the proposal got.
    pub index: u64,
    /// The proposal's term. An entry with another term at that index means that the proposal was
    /// lost.
    pub term: u64,
    /// The proposal, so that it need not be decoded.
    pub proposal: Arc<Proposal>,
    pub reply: oneshot::Sender<ProposalResult>,
}

/// Committed entries to apply, and their waiters. Both are ordered by index.
pub struct CommittedEntryBatch {
    pub entries: Vec<RaftLogEntry>,
    pub waiters: Vec<ProposalWaiter>,
}

/// A message to the apply thread.
pub enum ApplyThreadMessage {
    /// Apply these entries.
    Batch(CommittedEntryBatch),
    /// Replace State with this snapshot.
    Install(Box<State>),
    /// Take a snapshot now.
    Snapshot,
}

/// The message of a panic, as an error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PanicError(String);

impl From<Box<dyn std::any::Any + Send>> for PanicError {
    fn from(panic: Box<dyn std::any::Any + Send>) -> PanicError {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        PanicError(text.unwrap_or("it panicked").to_owned())
    }
}

/// Runs `work` and exits the process if `work` panics. Ending only the panicking thread would leave
/// the other threads waiting forever. `what` describes the failure.
pub fn exit_on_panic<T>(what: impl FnOnce() -> String, work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|panic| exit_fatally(&what(), &PanicError::from(panic)))
}

/// The hook that notifies the other members of a fatal error.
static FATAL_HOOK: OnceLock<FatalHook> = OnceLock::new();
type FatalHook = Box<dyn Fn(&str) -> Duration + Send + Sync>;

/// Sets a hook that is called with the reason before the process exits on a fatal error. The hook
/// returns the time to wait for its messages to be sent.
pub fn set_fatal_hook(hook: impl Fn(&str) -> Duration + Send + Sync + 'static) {
    // Ignore the result. `set` fails only on a second call, and startup installs the hook once.
    let _ = FATAL_HOOK.set(Box::new(hook));
}

/// Tells the other members why this node is about to stop. Only the first call sends its cause, and
/// later calls return that cause. A failing master calls this before it transfers leadership, so
/// that its successor can record the cause.
fn broadcast_fatal_cause(why: String) -> &'static (String, Duration) {
    static CAUSE: OnceLock<(String, Duration)> = OnceLock::new();
    CAUSE.get_or_init(|| {
        let wait = FATAL_HOOK.get().map_or(Duration::ZERO, |hook| hook(&why));
        (why, wait)
    })
}

/// Logs an unrecoverable error, notifies the other members, and exits the process with status 70.
/// The reason is the last line of the node's log output.
pub fn exit_fatally(what: &str, why: &dyn std::error::Error) -> ! {
    let why = report::chain(why);
    tracing::error!(why, "{what}: this node stops");
    // Avoid `eprintln!`, which panics if standard error is not writable. That panic would skip the
    // exit.
    let _ = writeln!(std::io::stderr(), "tiebeamd: {what}: {why}: this node stops");
    static REPORTED: std::sync::Once = std::sync::Once::new();
    REPORTED.call_once(|| {
        let (why, wait) = broadcast_fatal_cause(format!("{what}: {why}"));
        previous_daemon_exit::record_fatal_error(why);
        std::thread::sleep(*wait);
    });
    std::process::exit(70);
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    /// The test runs itself in a child process, in which a replica thread panics.
    #[test]
    fn a_panic_ends_the_process_and_not_only_its_thread() {
        const INSIDE: &str = "TIEBEAM_TEST_PANICS";
        if std::env::var_os(INSIDE).is_some() {
            let thread =
                super::replica_threads::spawn_critical_thread("apply", || panic!("on purpose"))
                    .unwrap();
            let _ = thread.join();
            return;
        }
        let own = "state::tests::a_panic_ends_the_process_and_not_only_its_thread";
        let mut again = Command::new(std::env::current_exe().unwrap());
        let ended = again.args([own, "--exact", "--nocapture"]).env(INSIDE, "1").output().unwrap();
        let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
        assert_eq!(ended.status.code(), Some(70), "{stderr}");
        assert!(stderr.contains("the thread `apply` failed: on purpose"), "{stderr}");
    }
}
