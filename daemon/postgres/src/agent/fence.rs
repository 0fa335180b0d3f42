//! Kills a deposed primary on a failed disk, even while the agent's loop is blocked on that disk.
//!
//! Such a server acknowledges no commit, but clients would still choose it, and hang.

use super::PostgresAgent;
use crate::agent_stdio::Inbox;
use crate::server_process::PostmasterProcess;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

impl PostgresAgent {
    /// The thread must never touch the instance's disk.
    pub(super) fn start_fence(&self, inbox: Arc<Inbox>) {
        let server = PostmasterProcess::adopt(&self.directory.data);
        let (disk, runs_as_primary) = (self.disk.clone(), self.runs_as_primary.clone());
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(INTERVAL);
                let is_deposed = runs_as_primary.load(Relaxed) && inbox.names_other_primary();
                if is_deposed && disk.failure().is_some() {
                    server.kill_postgres_processes();
                }
            }
        });
    }
}
