//! The agent's connection to the daemon, over standard input and output. Each pipe has its own
//! thread, so that a hung daemon cannot block the agent.

use parking_lot::{Condvar, Mutex};
use std::io::{BufRead, Write};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::{DesiredState, PostgresInstanceStatus};

/// An unchanged status is sent again after this time.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);

/// The daemon's latest input. It follows the daemon even while the agent's loop is blocked.
pub(crate) struct Inbox {
    latest: Mutex<Latest>,
    arrived: Condvar,
}

struct Latest {
    input: DesiredState,
    received: Instant,
    is_daemon_gone: bool,
}

impl Inbox {
    pub(crate) fn names_other_primary(&self) -> bool {
        let latest = self.latest.lock();
        let spec = &latest.input.spec;
        spec.failover.primary.is_some_and(|node| node != spec.node)
    }

    fn follow_daemon(&self) {
        while let Some(input) = read_input() {
            *self.latest.lock() = Latest { input, received: Instant::now(), is_daemon_gone: false };
            self.arrived.notify_one();
        }
        self.latest.lock().is_daemon_gone = true;
    }
}

fn read_input() -> Option<DesiredState> {
    serde_json::from_str(&std::io::stdin().lock().lines().next()?.ok()?).ok()
}

pub(crate) struct PostgresAgentStdioChannels {
    /// The desired state that the agent has last taken from the inbox.
    pub input: DesiredState,
    pub received: Instant,
    pub is_daemon_gone: bool,
    pub inbox: Arc<Inbox>,
    statuses: SyncSender<PostgresInstanceStatus>,
    last_status: Option<(PostgresInstanceStatus, Instant)>,
}

impl PostgresAgentStdioChannels {
    /// Opens the channels to the daemon, and waits for its first message with the instance's
    /// desired state.
    pub(crate) fn open() -> Result<PostgresAgentStdioChannels, String> {
        let input = read_input().ok_or("the daemon sent no instance")?;
        let received = Instant::now();
        let latest = Mutex::new(Latest { input: input.clone(), received, is_daemon_gone: false });
        let inbox = Arc::new(Inbox { latest, arrived: Condvar::new() });
        let shared = inbox.clone();
        std::thread::spawn(move || shared.follow_daemon());
        let (statuses, receiver) = sync_channel::<PostgresInstanceStatus>(4);
        std::thread::spawn(move || {
            for status in receiver {
                // Ignore write errors. Writing to standard output fails once the daemon has exited,
                // and the agent must keep running.
                let line = serde_json::to_string(&status).unwrap_or_default();
                let _ = writeln!(std::io::stdout(), "{line}");
            }
        });
        let last_status = None;
        Ok(PostgresAgentStdioChannels {
            input,
            received,
            is_daemon_gone: false,
            inbox,
            statuses,
            last_status,
        })
    }

    /// Waits up to `timeout` for an input, and takes the latest. Returns whether the input changed.
    pub(crate) fn receive(&mut self, timeout: Duration) -> bool {
        let mut latest = self.inbox.latest.lock();
        if latest.received == self.received {
            self.inbox.arrived.wait_for(&mut latest, timeout);
        }
        self.is_daemon_gone = latest.is_daemon_gone;
        self.received = latest.received;
        let has_changed = latest.input != self.input;
        if has_changed {
            self.input = latest.input.clone();
        }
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
