//! Runs the programs with which a standby connects to the primary: `psql` to check that the primary
//! is ready, and `pg_rewind` or `pg_basebackup` to copy its data.

use crate::agent_stdio::PostgresAgentStdioChannels;
use crate::disk_monitor::directory_size_bytes;
use crate::instance_directory::{PostgresInstanceDirectory, remove_tree};
use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use crate::space_guard::{Ended, kill_tree};
use crate::{format_path_error, server_config, server_log, tablespaces, timeline_files};
use ring::digest;
use serde::Deserialize;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::agent_rules::observations_and_actions::PrimaryReadinessCheckResult;
use tiebeam_databases::disk_space::OWN_DISK;
use tiebeam_databases::size_units::format_size;
use tiebeam_databases::wal_archive_state::{SEGMENT_BYTES, WalSegment};
use tiebeam_proto::canonical::hex;

pub(crate) const REWIND: &str = "pg_rewind";
pub(crate) const BASE_BACKUP: &str = "pg_basebackup";
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
const CHECK_PAUSE: Duration = Duration::from_millis(200);

fn prepare_primary_conninfo(
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
) -> Result<String, String> {
    server_config::write_password_file(directory, input)?;
    let primary = input.spec.failover.primary;
    let connection =
        primary.and_then(|node| server_config::remote_node_conninfo(directory, input, node));
    connection.ok_or_else(|| "the primary's node is not in the cluster".to_owned())
}

/// The answer of a primary from which a standby can copy.
#[derive(Deserialize)]
struct ReadyPrimary {
    flushed_lsn: u64,
    history_sha256: String,
    first_waiting: Option<String>,
    tablespaces: Vec<PathBuf>,
}

/// Asks the primary in the background whether a standby can copy from it.
#[derive(Default)]
pub(crate) struct PrimaryReadyForResyncCheck {
    /// The running `psql` process, and the number (epoch) of the failover election whose primary it
    /// queries.
    running: Option<(Child, u32)>,
    started: Option<Instant>,
    /// The error with which the primary refused the last check's login.
    pub login_error: Option<String>,
    /// The locations of the primary's tablespaces.
    pub tablespaces: Vec<PathBuf>,
    /// The first WAL segment that the primary had not archived.
    pub first_unarchived: Option<u64>,
}

impl PrimaryReadyForResyncCheck {
    pub(crate) fn start_if_idle(
        &mut self,
        directory: &PostgresInstanceDirectory,
        programs: &PostgresBinDirectory,
        input: &DesiredState,
    ) {
        if self.running.is_some() || self.started.is_some_and(|at| at.elapsed() < CHECK_PAUSE) {
            return;
        }
        self.started = Some(Instant::now());
        let Ok(connection) = prepare_primary_conninfo(directory, input) else { return };
        let epoch = input.spec.failover.epoch;
        // The primary is ready only once it has a checkpoint on its new timeline, because
        // `pg_rewind` reads the source's timeline from the last checkpoint.
        let query = format!(
            "SELECT jsonb_build_object('flushed_lsn', pg_current_wal_flush_lsn() - '0/0', \
             'history_sha256', encode(sha256(coalesce( \
                 pg_read_binary_file('{}', 0, 99999999, true), '')), 'hex'), \
             'first_waiting', (SELECT left(name, 24) FROM pg_ls_archive_statusdir() \
                 WHERE name ~ '^[0-9A-F]{{24}}[.]ready$' ORDER BY name LIMIT 1), \
             'tablespaces', ARRAY(SELECT pg_tablespace_location(oid) FROM pg_tablespace)) \
             FROM pg_control_checkpoint() WHERE timeline_id = {epoch} AND NOT pg_is_in_recovery()",
            timeline_files::history_path(epoch)
        );
        let mut command = programs.psql(&format!("{connection} replication=database"));
        command.args(["--command", &query]).stdout(Stdio::piped()).stderr(Stdio::piped());
        self.running = command.spawn().ok().map(|child| (child, epoch));
    }

    /// Returns the result of the background check, once it has found the primary ready.
    pub(crate) fn take_result(
        &mut self,
        data: &Path,
        now_ms: u64,
    ) -> Option<PrimaryReadinessCheckResult> {
        let (child, _) = self.running.as_mut()?;
        if self.started.is_some_and(|at| at.elapsed() > CHECK_TIMEOUT) {
            let _ = child.kill();
        }
        child.try_wait().ok()??;
        let (child, epoch) = self.running.take()?;
        let output = child.wait_with_output().ok()?;
        self.login_error = server_log::login_refusal(&String::from_utf8_lossy(&output.stderr));
        let primary: ReadyPrimary = serde_json::from_slice(&output.stdout).ok()?;
        self.tablespaces = primary.tablespaces;
        let waiting = primary.first_waiting.as_deref().and_then(WalSegment::from_name);
        self.first_unarchived =
            Some(waiting.map_or(primary.flushed_lsn / SEGMENT_BYTES, |it| it.number));
        let has_same_hash = |history: Vec<u8>| {
            hex(digest::digest(&digest::SHA256, &history).as_ref()) == primary.history_sha256
        };
        let history = fs::read(data.join(timeline_files::history_path(epoch)));
        Some(PrimaryReadinessCheckResult {
            epoch,
            flushed_lsn: primary.flushed_lsn,
            checked_ms: now_ms,
            has_same_history: history.ok().map(has_same_hash),
        })
    }
}

pub(crate) struct StandbyResyncFailure {
    pub message: String,
    /// The program's error output. Empty if it did not run.
    printed: String,
    pub is_own_disk_full: bool,
}

impl From<String> for StandbyResyncFailure {
    fn from(message: String) -> StandbyResyncFailure {
        StandbyResyncFailure { message, printed: String::new(), is_own_disk_full: false }
    }
}

impl StandbyResyncFailure {
    /// Whether `pg_rewind` failed before it modified the data directory. With `--progress`, it
    /// prints "need to copy" before its first write.
    pub(crate) fn left_data_intact(&self) -> bool {
        !self.printed.contains("need to copy")
    }
}

/// Resynchronizes a stopped instance from the current primary, with `pg_rewind` or `pg_basebackup`.
pub(crate) struct StandbyResync<'a> {
    pub directory: &'a PostgresInstanceDirectory,
    pub programs: &'a PostgresBinDirectory,
    pub input: &'a DesiredState,
    /// The locations of the primary's tablespaces.
    pub tablespaces: &'a [PathBuf],
}

impl StandbyResync<'_> {
    pub(crate) fn rewind(
        &self,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<(), StandbyResyncFailure> {
        self.check_room_for_rewind(pipes)?;
        let mut command = self.programs.command(REWIND);
        command.arg("--target-pgdata").arg(&self.directory.data);
        command.args(["--no-ensure-shutdown", "--progress"]);
        // The primary's agent removes no WAL while it sees this name.
        command.env("PGAPPNAME", REWIND);
        command.args(["--source-server", &prepare_primary_conninfo(self.directory, self.input)?]);
        // If the database starts to elect a new primary, let `pg_rewind` continue, and abort it
        // only once that primary is elected. Aborting is costly, because the standby then needs a
        // full base backup.
        self.run(command, REWIND, pipes, |now| now.spec.failover.primary.is_some())
    }

    /// `pg_rewind` copies all WAL of the primary before it removes any file, and a rewind that ends
    /// halfway costs the standby its data.
    fn check_room_for_rewind(&self, pipes: &mut PostgresAgentStdioChannels) -> Result<(), String> {
        let connection = prepare_primary_conninfo(self.directory, self.input)?;
        let mut psql = self.programs.psql(&format!("{connection} replication=database"));
        let query = "SET statement_timeout = '5s';\nSELECT name FROM pg_ls_waldir()";
        let names = pipes.run_with_heartbeat(|| run_checked_for_stdout(&mut psql, query));
        let own = self.directory.data.join("pg_wal");
        let is_new =
            |name: &&str| WalSegment::from_name(name).is_some() && !own.join(name).exists();
        let new_bytes =
            names.unwrap_or_default().lines().filter(is_new).count() as u64 * SEGMENT_BYTES;
        let space = self.directory.space_guard();
        let needed = new_bytes + space.reserve_bytes().min(OWN_DISK.rewind);
        let free = space.free_bytes();
        // The disk's other instances may give up their WAL while the rewind runs.
        let wal_bytes = |data: PathBuf| directory_size_bytes(&data.join("pg_wal"));
        if free >= needed
            || free + self.directory.neighbours().map(wal_bytes).sum::<u64>() >= needed
        {
            return Ok(());
        }
        let [new, free] = [new_bytes, free].map(format_size);
        Err(format!("{REWIND} would copy {new} of WAL, and the disk has only {free} free"))
    }

    /// The sizes of the old data and of the primary's. `None` if there is no old data or no answer.
    pub(crate) fn sizes(&self, pipes: &mut PostgresAgentStdioChannels) -> Option<[u64; 2]> {
        let connection = prepare_primary_conninfo(self.directory, self.input).ok()?;
        let data = Some(&self.directory.data).filter(|data| data.exists())?;
        let mut psql = self.programs.psql(&format!("{connection} replication=database"));
        let query =
            "SET statement_timeout = '20s';\nSELECT sum(pg_database_size(oid)) FROM pg_database";
        let (printed, old_bytes) = pipes.run_with_heartbeat(|| {
            (run_checked_for_stdout(&mut psql, query), directory_size_bytes(data))
        });
        Some([old_bytes, printed.ok()?.trim().parse().ok()?])
    }

    /// Copies the primary into a new directory beside the data directory, and returns its path.
    pub(crate) fn base_backup(
        &self,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<PathBuf, StandbyResyncFailure> {
        // A temporary slot keeps the WAL that the copy needs, but the primary may have none left.
        match self.run_base_backup(&[], pipes) {
            Err(failure) if failure.printed.contains("replication slot") => {
                self.run_base_backup(&["--no-slot"], pipes)
            }
            result => result,
        }
    }

    fn run_base_backup(
        &self,
        options: &[&str],
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<PathBuf, StandbyResyncFailure> {
        let copy = self.directory.root.join("data.new");
        // The tablespaces arrive before the data directory links to them. Until then this link
        // names them, so that the next attempt removes those of a copy that was killed.
        let unfinished = self.directory.root.join("tablespaces.new");
        if let Ok(leftover) = fs::read_link(&unfinished) {
            remove_tree(&leftover)?;
            remove_link(&unfinished)?;
        }
        let own_tablespaces = tablespaces::new_directory(&self.directory.root);
        remove_tree(&copy)?;
        // Ignore errors. The link may not fit on a full disk, which the copy then reports.
        let _ = std::os::unix::fs::symlink(&own_tablespaces, &unfinished);
        let mut command = self.programs.command(BASE_BACKUP);
        command.arg("--pgdata").arg(&copy).arg("--no-clean").args(options);
        command.args(tablespaces::mapping_options(self.tablespaces, &own_tablespaces));
        command.args([
            "--checkpoint=fast",
            "--wal-method=stream",
            "--no-manifest",
            "--no-password",
        ]);
        command.args(["--dbname", &prepare_primary_conninfo(self.directory, self.input)?]);
        let checked = self.run(command, BASE_BACKUP, pipes, |_| true).and_then(|()| {
            let label = fs::read_to_string(copy.join("backup_label")).unwrap_or_default();
            let expected = format!("START TIMELINE: {}", self.input.spec.failover.epoch);
            match label.lines().any(|line| line == expected) {
                true => Ok(()),
                false => Err("the primary changed during the copy".to_owned().into()),
            }
        });
        if checked.is_err() {
            remove_tree(&copy)?;
            remove_tree(&own_tablespaces)?;
        }
        remove_link(&unfinished)?;
        checked.map(|()| copy)
    }

    /// Runs `pg_rewind` or `pg_basebackup` and waits for it. Kills the program if the database is
    /// stopped. Also kills it if the election of a new primary has begun and `interrupts` returns
    /// true for the daemon's latest message.
    fn run(
        &self,
        mut command: Command,
        name: &str,
        pipes: &mut PostgresAgentStdioChannels,
        interrupts: impl Fn(&DesiredState) -> bool,
    ) -> Result<(), StandbyResyncFailure> {
        let lock = self.directory.lock.try_clone();
        command.stdin(lock.map_err(format_path_error("run", name.as_ref()))?);
        command.env("PGOPTIONS", self.programs.session_options());
        let mut space = self.directory.space_guard();
        if name == REWIND {
            space.reserve_bytes_max = OWN_DISK.rewind;
        }
        let ended = space.watch(&mut command, &mut |child| {
            let now = &pipes.input;
            let is_new_epoch = now.spec.failover.epoch != self.input.spec.failover.epoch;
            if !now.spec.running || is_new_epoch && interrupts(now) {
                kill_tree(child.id());
            }
            pipes.wait_with_heartbeat();
        });
        let Ended { output: Output { status, stderr, .. }, full_disk } = ended?;
        let printed = String::from_utf8_lossy(&stderr).into_owned();
        let notable = printed.lines().filter(|line| !line.ends_with("copied"));
        notable.for_each(|line| server_log::append_agent_log(&self.directory.logs, line));
        if status.success() {
            return Ok(());
        }
        let is_own_disk_full = full_disk.is_some();
        let error = full_disk.or_else(|| server_log::last_error_line(&printed));
        let error = error.unwrap_or_else(|| status.to_string());
        Err(StandbyResyncFailure { message: format!("{name}: {error}"), printed, is_own_disk_full })
    }
}

fn remove_link(path: &Path) -> Result<(), String> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(format_path_error("remove", path)),
    }
}
