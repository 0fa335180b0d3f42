//! Finishes the crash recovery of a former primary, before it starts as a standby.
//!
//! A standby accepts no connections while its WAL ends inside a transaction with more than 64
//! subtransactions. A crashed primary can leave such WAL behind, and the agent could then never
//! query the WAL position that it must report for a failover election. Crash recovery prevents
//! this, because it ends with a shutdown checkpoint that closes all transactions. The recovery
//! starts no new timeline.

use crate::agent_stdio::PostgresAgentStdioChannels;
use crate::control_file::PostgresControlFile;
use crate::instance_directory::PostgresInstanceDirectory;
use crate::programs::PostgresBinDirectory;
use crate::{server_config, superuser_role};
use std::io::Write;
use std::process::Stdio;

/// The states in `pg_controldata` of a server that was a primary when it ended uncleanly.
const CRASHED_STATES: [&str; 3] = ["in production", "in crash recovery", "shutting down"];

pub(crate) fn is_needed(
    directory: &PostgresInstanceDirectory,
    control: &PostgresControlFile,
) -> bool {
    // Exclude standbys and fresh base backups, whose control files can show the same states as that
    // of a crashed primary.
    let has_file = |name: &&str| directory.data.join(name).exists();
    !["standby.signal", "backup_label"].iter().any(has_file)
        && CRASHED_STATES.contains(&control.state())
}

/// Performs crash recovery by running the stopped server once in single-user mode. A failure is
/// ignored, because the subsequent start as a standby replays the WAL again and reports any error.
///
/// The run also repairs the superuser's role, which no session can do once that role is locked out.
pub(crate) fn run(
    directory: &PostgresInstanceDirectory,
    programs: &PostgresBinDirectory,
    pipes: &mut PostgresAgentStdioChannels,
) {
    let _ = std::fs::remove_file(directory.data.join("postmaster.pid"));
    let mut command = programs.command("postgres");
    command.arg("--single").arg("-D").arg(&directory.data);
    command.arg(format!("--config-file={}", server_config::config_file(directory).display()));
    // Keep all WAL. Crash recovery ends with a checkpoint, which would otherwise remove segments
    // that a later `pg_rewind` needs.
    command.arg(format!("--wal_keep_size={}", i32::MAX));
    command.args(["--default_transaction_read_only=off", "--synchronous_commit=local"]);
    command.args(["--lock_timeout=1s", "template1"]);
    let Ok(mut server) = command.stdin(Stdio::piped()).spawn() else { return };
    let repair = superuser_role::repair_statement();
    let _ = server.stdin.take().map(|mut input| writeln!(input, "{repair}"));
    pipes.report_replay();
    while matches!(server.try_wait(), Ok(None)) {
        pipes.wait_with_heartbeat();
    }
}
