//! The agent's connection to the daemon, over standard input and output. Each pipe has its own
//! thread, so that a hung daemon cannot block the agent.

use std::io::{BufRead, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::{DesiredState, PostgresInstanceStatus};

/// An unchanged status is sent again after this time.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);

pub(crate) struct PostgresAgentStdioChannels {
    /// The desired state that the daemon sent last.
    pub input: DesiredState,
    pub received: Instant,
    pub is_daemon_gone: bool,
    /// Follows the daemon even while the agent takes no input.
    pub has_other_primary: Arc<AtomicBool>,
    inputs: Receiver<(DesiredState, Instant)>,
    statuses: SyncSender<PostgresInstanceStatus>,
    last_status: Option<(PostgresInstanceStatus, Instant)>,
}

impl PostgresAgentStdioChannels {
    /// Opens the channels to the daemon, and waits for its first message with the instance's
    /// desired state.
    pub(crate) fn open() -> Result<PostgresAgentStdioChannels, String> {
        let (sender, inputs) = sync_channel(64);
        let has_other_primary = Arc::new(AtomicBool::new(false));
        let shared = has_other_primary.clone();
        std::thread::spawn(move || {
            for line in std::io::stdin().lock().lines().map_while(Result::ok) {
                let Ok(input) = serde_json::from_str::<DesiredState>(&line) else { return };
                let is_other = input.spec.failover.primary.is_some_and(|it| it != input.spec.node);
                shared.store(is_other, Ordering::Relaxed);
                // A full queue must not stop this thread. The daemon repeats its input.
                let _ = sender.try_send((input, Instant::now()));
            }
        });
        let (statuses, receiver) = sync_channel::<PostgresInstanceStatus>(4);
        std::thread::spawn(move || {
            for status in receiver {
                // Ignore write errors. Writing to standard output fails once the daemon has exited,
                // and the agent must keep running.
                let line = serde_json::to_string(&status).unwrap_or_default();
                let _ = writeln!(std::io::stdout(), "{line}");
            }
        });
        let (input, received) = inputs.recv().map_err(|_| "the daemon sent no instance")?;
        let last_status = None;
        Ok(PostgresAgentStdioChannels {
            input,
            received,
            is_daemon_gone: false,
            has_other_primary,
            inputs,
            statuses,
            last_status,
        })
    }

    /// Waits up to `timeout` for an input, and takes all that have arrived. Returns whether the
    /// input changed.
    pub(crate) fn receive(&mut self, timeout: Duration) -> bool {
        let first = match self.inputs.recv_timeout(timeout) {
            Ok(first) => first,
            Err(RecvTimeoutError::Timeout) => return false,
            Err(RecvTimeoutError::Disconnected) => {
                self.is_daemon_gone = true;
                std::thread::sleep(timeout);
                return false;
            }
        };
        let (input, received) = self.inputs.try_iter().last().unwrap_or(first);
        let has_changed = input != self.input;
        self.input = input;
        self.received = received;
        has_changed
    }

    /// Sends the status if it has changed, or if a heartbeat is due.
    pub(crate) fn send(&mut self, status: PostgresInstanceStatus) {
        let is_known = |(last, sent): &(PostgresInstanceStatus, Instant)| {
            *last == status && sent.elapsed() < HEARTBEAT_INTERVAL
        };
        if !self.last_status.as_ref().is_some_and(is_known) {
            // Drop the status if the queue to the daemon is full. The next heartbeat sends it
            // again.
            let _ = self.statuses.try_send(status.clone());
            self.last_status = Some((status, Instant::now()));
        }
    }

    /// Adds to the last status that the instance replays WAL, for an action that takes that long.
    pub(crate) fn report_replay(&mut self) {
        if let Some((status, _)) = self.last_status.clone() {
            self.send(PostgresInstanceStatus { is_replaying: true, ..status });
        }
    }

    /// Does slow work on another thread, so that the master does not take the agent for dead.
    pub(crate) fn run_with_heartbeat<T: Send>(&mut self, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let worker = scope.spawn(work);
            while !worker.is_finished() {
                self.wait_with_heartbeat();
            }
            worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Waits up to 10 ms for input from the daemon, and sends a heartbeat if one is due.
    /// Long-running actions call this in their wait loops.
    pub(crate) fn wait_with_heartbeat(&mut self) {
        self.receive(Duration::from_millis(10));
        if let Some((status, _)) = self.last_status.clone() {
            self.send(status);
        }
    }
}
