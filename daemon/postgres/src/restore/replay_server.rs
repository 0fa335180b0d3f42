//! Runs the postmaster that replays a restore's WAL, in bounded space.
//!
//! Single-user mode has no checkpointer, and would keep every segment that it has fetched.

use super::Restore;
use super::sandbox::Links;
use crate::control_file::PostgresControlFile;
use crate::server_process::{PostmasterProcess, send_signal};
use crate::{format_path_error, wal_files};
use nix::sys::signal::Signal;
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

const OPTIONS: [&str; 14] = [
    // The server runs for a moment after its recovery. Subscriptions and `pg_cron` need workers.
    "--archive_mode=off",
    "--autovacuum=off",
    "--listen_addresses=",
    "--max_logical_replication_workers=0",
    "--max_worker_processes=0",
    // Each checkpoint in the WAL becomes a quick restartpoint, which removes the older segments.
    "--checkpoint_completion_target=0",
    "--max_wal_size=32MB",
    "--min_wal_size=32MB",
    // Prefetching would read a quiet archive far beyond the target.
    "--recovery_prefetch=off",
    "--ident_file=/dev/null",
    "--log_checkpoints=off",
    "--log_destination=stderr",
    "--restart_after_crash=off",
    "--unix_socket_permissions=0700",
];
/// The segments that stay when the older ones are removed between two checkpoints.
const SEGMENTS_KEPT: usize = 3;
const PRUNE_INTERVAL: Duration = Duration::from_millis(100);

impl Restore<'_> {
    /// Runs the server until its recovery has ended or failed.
    pub(super) fn run_replay_server(&self, server: &mut Command) -> Result<Output, String> {
        // PostgreSQL does not start without a socket and an access rule.
        let private = self.pgbackrest.private.path();
        let rules = private.join("pg_hba.conf");
        std::fs::write(&rules, "local all all reject\n")
            .map_err(format_path_error("write", &rules))?;
        server.args(OPTIONS).arg(format!("--hba_file={}", rules.display()));
        server.arg(format!("--unix_socket_directories=\"{}\"", private.display()));
        let mut pruned = Instant::now();
        let mut poll = |child: &Child| {
            if PostmasterProcess::adopt(self.data).accepts_connections() {
                send_signal(child.id(), Signal::SIGINT);
            } else if pruned.elapsed() >= PRUNE_INTERVAL {
                self.remove_replayed_wal();
                pruned = Instant::now();
            }
        };
        let output = self.confine(Links::Denied, || self.space.run(server, "", &mut poll));
        PostmasterProcess::adopt(self.data).stop_and_wait().and(output)
    }

    /// The source's checkpoints can be gigabytes apart. Replay fetches a segment again if it needs
    /// one. Only the state of a prepared transaction is read from `pg_wal` alone.
    fn remove_replayed_wal(&self) {
        let files = wal_files::list(self.data);
        if files.len() < 2 * SEGMENTS_KEPT {
            return;
        }
        let control = PostgresControlFile::read(self.data, self.programs);
        if control.is_ok_and(|it| {
            it.state() == "in archive recovery" && it.max_prepared_transactions() == 0
        }) {
            files.iter().rev().skip(SEGMENTS_KEPT).for_each(|file| file.remove(self.data));
        }
    }
}
