//! Backs a running primary up, and removes backups from a store.

use crate::backup_listing::{add_wal_coverage, list_backups, list_damaged_files};
use crate::instance_directory::SOCKETS;
use crate::pgbackrest::{
    PgBackRestRunner, describe_failure, forward_warnings, parse_last_error, run_pgbackrest,
};
use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use crate::psql_session::local_psql_command;
use crate::{format_path_error, tablespaces, warn};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tiebeam_databases::archive_history::ArchiveHistory;
use tiebeam_databases::backup_catalog::{DatabaseBackupCatalogEntry, DatabaseBackupListing};
use tiebeam_databases::backup_upgrade_node_requests::{
    DatabaseBackupOptions, LocalPostgresInstanceRef,
};
use tiebeam_databases::config::SUPERUSER_ROLE;
use tiebeam_databases::node_requests::DatabaseNodeSettings;
use tiebeam_databases::problems::describe_tablespace;
use tiebeam_databases::wal_archive_state::WalSegment;

/// The file in an instance's directory with the percentage that the running backup has copied.
pub(crate) const PROGRESS_FILE: &str = "backup.progress";
/// An SQL statement that writes a commit record to the WAL without changing any data.
pub(crate) const MARKER_COMMIT: &str = "SELECT pg_logical_emit_message(true, 'tiebeam', '')";
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The PostgreSQL primary that runs on this node.
pub(crate) struct LocalPostgresPrimary {
    root: PathBuf,
    sockets: PathBuf,
    port: u16,
    programs: PostgresBinDirectory,
}

/// The time and WAL segment of a dummy commit, which writes a commit record without changing any
/// data. The commit is synchronous, so with synchronous replication a standby has acknowledged it
/// before this struct is created.
struct PostgresDummyCommitPosition {
    time_us: i64,
    /// The name of the WAL segment that contains the commit.
    segment: String,
}

impl LocalPostgresPrimary {
    pub(crate) fn find(
        settings: &DatabaseNodeSettings,
        (disk, volume): (&Path, &str),
        instance: &LocalPostgresInstanceRef,
    ) -> Result<LocalPostgresPrimary, String> {
        let root = disk.join(volume).join(&instance.directory);
        Ok(LocalPostgresPrimary {
            root: root.canonicalize().map_err(format_path_error("find", &root))?,
            sockets: disk.join(SOCKETS),
            port: instance.port,
            programs: PostgresBinDirectory::find(settings, instance.version)?,
        })
    }

    fn pgbackrest_command(
        &self,
        pgbackrest: &PgBackRestRunner,
        verb: &str,
        archive: &str,
    ) -> Command {
        let mut command = pgbackrest.stanza_command(verb, archive);
        command.arg(format!("--pg1-path={}", self.root.join("data").display()));
        command.arg(format!("--pg1-socket-path={}", self.sockets.display()));
        command.args([format!("--pg1-port={}", self.port), format!("--pg1-user={SUPERUSER_ROLE}")]);
        command.env("PGOPTIONS", self.programs.session_options());
        command
    }

    fn explain_failure(&self, pgbackrest: &PgBackRestRunner, error: String) -> String {
        pgbackrest.explain_version_error(&error, self.programs.version()).unwrap_or(error)
    }

    fn warn_about_tablespaces(&self) {
        let mut psql = local_psql_command(&self.programs, &self.sockets, self.port);
        let names = run_checked_for_stdout(&mut psql, tablespaces::NAMES_QUERY);
        names.unwrap_or_default().lines().for_each(|name| warn(&describe_tablespace(name)));
    }

    /// Writes a dummy commit and switches to a new WAL segment, so that PostgreSQL archives the
    /// commit immediately.
    fn commit_and_switch_wal(&self) -> Result<PostgresDummyCommitPosition, String> {
        let statements = format!(
            "SET synchronous_commit = on;\n{MARKER_COMMIT} \\gset\n\
             SELECT (extract(epoch FROM now()) * 1e6)::bigint, pg_walfile_name(pg_switch_wal());\n"
        );
        let mut psql = local_psql_command(&self.programs, &self.sockets, self.port);
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(run_checked_for_stdout(&mut psql, &statements)));
        let printed = receiver.recv_timeout(COMMIT_TIMEOUT);
        let printed = printed.map_err(|_| "no standby acknowledges a commit")??;
        let parse = |(time_us, segment): (&str, &str)| {
            Some(PostgresDummyCommitPosition {
                time_us: time_us.parse().ok()?,
                segment: segment.to_owned(),
            })
        };
        printed.trim().split_once('|').and_then(parse).ok_or_else(|| format!("psql: {printed}"))
    }

    fn wait_until_archived(&self, segment: &str) -> Result<(), String> {
        let ready = self.root.join(format!("data/pg_wal/archive_status/{segment}.ready"));
        let deadline = Instant::now() + ARCHIVE_TIMEOUT;
        while ready.exists() {
            if Instant::now() > deadline {
                return Err("the newest WAL does not reach the store; db_info says why".to_owned());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub(crate) fn archive_current_wal(&self) -> Result<(), String> {
        self.wait_until_archived(&self.commit_and_switch_wal()?.segment)
    }

    pub(crate) fn create_stanza(
        &self,
        pgbackrest: &PgBackRestRunner,
        archive: &str,
    ) -> Result<(), String> {
        list_backups(pgbackrest)?;
        let mut create = self.pgbackrest_command(pgbackrest, "stanza-create", archive);
        run_pgbackrest(&mut create).map(drop).map_err(|why| self.explain_failure(pgbackrest, why))
    }

    /// Runs the backup, and keeps its percentage in [`PROGRESS_FILE`].
    fn run_backup_with_progress(&self, command: &mut Command) -> Result<(), String> {
        let progress = self.root.join(PROGRESS_FILE);
        let mut percent = String::new();
        let mut notes = String::new();
        let _ = std::fs::remove_file(&progress);
        command.arg("--log-level-stderr=detail").stderr(Stdio::piped());
        let mut child = command.spawn().map_err(format_path_error("run", "pgbackrest".as_ref()))?;
        let output = child.stderr.take().map(|output| BufReader::new(output).lines());
        for line in output.into_iter().flatten().map_while(Result::ok) {
            match parse_progress_percent(&line) {
                Some(newer) if newer != percent => {
                    newer.clone_into(&mut percent);
                    // The backup goes on if its progress cannot be shown.
                    let _ = std::fs::write(&progress, &percent);
                }
                None if !line.contains("DETAIL:") => notes.extend([&line, "\n"]),
                _ => {}
            }
        }
        let status = child.wait().map_err(format_path_error("wait for", "pgbackrest".as_ref()))?;
        let _ = std::fs::remove_file(&progress);
        if status.success() {
            forward_warnings(&notes);
            return Ok(());
        }
        let error = describe_failure(&notes, status);
        // If pgBackRest says that WAL was not archived, only PostgreSQL's log has the cause.
        let logged =
            || parse_last_error(&crate::server_log::read_newest_log_tail(&self.root.join("log")));
        match error.contains("was not archived").then(logged).flatten() {
            Some(cause) => Err(format!("{error}: {cause}")),
            None => Err(error),
        }
    }

    /// Makes a backup, and removes those that have expired.
    pub(crate) fn back_up(
        &self,
        pgbackrest: &PgBackRestRunner,
        options: &DatabaseBackupOptions,
    ) -> Result<DatabaseBackupCatalogEntry, String> {
        let archive = &options.archive;
        let listing = list_backups(pgbackrest)?;
        let level = listing.next_backup_level(archive, options.level, options.now_s);
        // The expired backups may fill the store, and then no backup would succeed.
        remove_expired(pgbackrest, &listing, options);
        let kind = match level {
            0 => "--type=full",
            1 => "--type=diff",
            _ => "--type=incr",
        };
        let mut notes = vec![
            format!("database={}", options.database),
            format!("database_id={}", options.database_id),
            format!("bid={}", options.bid),
            format!("level={level}"),
        ];
        notes.extend(options.lineage.incarnation_us.map(|time| format!("incarnation_us={time}")));
        let first = listing.backups.iter().find(|backup| backup.archive == *archive);
        notes.extend(first.map(|first| format!("archive_began_s={}", first.archive_begin_s())));
        notes.extend(options.expires_s.map(|time| format!("expires_s={time}")));
        let mut command = self.pgbackrest_command(pgbackrest, "backup", archive);
        command.args([kind, "--start-fast", "--no-expire-auto", "--no-resume"]);
        command.args(notes.iter().map(|note| format!("--annotation={note}")));
        self.run_backup_with_progress(&mut command)
            .map_err(|error| self.explain_failure(pgbackrest, error))?;
        self.warn_about_tablespaces();
        let commit = self.commit_and_switch_wal()?;
        if WalSegment::from_name(&commit.segment).is_none_or(|own| own.timeline != options.epoch) {
            return Err("the database has elected a primary during the backup".to_owned());
        }
        let mut listing = list_backups(pgbackrest)?;
        let is_new = |one: &&mut DatabaseBackupCatalogEntry| {
            one.archive == *archive && one.bid == options.bid
        };
        let backup = listing.backups.iter_mut().find(is_new);
        let backup = backup.ok_or("the store does not list the new backup")?;
        set_backup_annotation(
            pgbackrest,
            (archive, &backup.label),
            &format!("confirmed_us={}", commit.time_us),
        )?;
        backup.confirmed_us = Some(commit.time_us);
        let mut backup = backup.clone();
        if backup.has_error {
            let files = list_damaged_files(pgbackrest, &backup);
            backup.damaged_files = files.unwrap_or_else(|_| vec!["some files".to_owned()]);
        }
        remove_expired(pgbackrest, &listing, options);
        Ok(backup)
    }
}

fn remove_expired(
    pgbackrest: &PgBackRestRunner,
    listing: &DatabaseBackupListing,
    options: &DatabaseBackupOptions,
) {
    let mut own = listing.clone();
    own.backups.retain(|backup| backup.database_id == options.database_id);
    // Listing all WAL takes long, and one archive has no rival.
    if own.backups.iter().any(|backup| backup.archive != options.archive)
        && let Err(error) = add_wal_coverage(pgbackrest, &mut own, &options.database)
    {
        return warn(&format!("expired backups were not removed: {error}"));
    }
    let history = ArchiveHistory::new(own.backups.iter(), &options.lineage);
    let mut expired: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for old in own.removable_backups(&options.database_id, &history, options.now_s) {
        expired.entry(&old.archive).or_default().push(old.label.clone());
    }
    for (archive, labels) in expired {
        // An archive goes with its last backup, and the one in use must stay.
        let count = listing.backups.iter().filter(|backup| backup.archive == archive).count();
        if archive == options.archive && count == labels.len() {
            continue;
        }
        if let Err(error) = remove_backups(pgbackrest, listing, archive, &labels) {
            warn(&format!("expired backups were not removed: {error}"));
        }
    }
}

/// Extracts the integer part of the percentage from a pgBackRest log line such as `backup file …
/// (16MB, 45.12%) checksum …`.
fn parse_progress_percent(line: &str) -> Option<&str> {
    let (before, _) = line.rsplit_once("%)")?;
    let (percent, _) = before.rsplit(' ').next()?.split_once('.')?;
    percent.bytes().all(|byte| byte.is_ascii_digit()).then_some(percent)
}

/// Sets one pgBackRest annotation on a backup. `note` has the form `key=value`.
pub(crate) fn set_backup_annotation(
    pgbackrest: &PgBackRestRunner,
    (archive, label): (&str, &str),
    note: &str,
) -> Result<(), String> {
    let mut command = pgbackrest.stanza_command("annotate", archive);
    run_pgbackrest(command.args([format!("--set={label}"), format!("--annotation={note}")]))
        .map(drop)
}

/// Removes backups, and the WAL that no other backup needs. If no backup remains, the entire
/// archive (pgBackRest stanza) is deleted.
pub(crate) fn remove_backups(
    pgbackrest: &PgBackRestRunner,
    listing: &DatabaseBackupListing,
    archive: &str,
    labels: &[String],
) -> Result<(), String> {
    let in_archive = listing.backups.iter().filter(|backup| backup.archive == archive);
    let (removed, kept): (Vec<_>, Vec<_>) = in_archive.partition(|one| labels.contains(&one.label));
    // Before deleting anything, check that `listing` has as many backups as pgBackRest counts in
    // this archive. `listing` omits the backups of an archive that could not be read. The code
    // below could then assume that no backup remains, and delete the entire archive.
    if crate::backup_listing::count_backups(pgbackrest, archive)? != removed.len() + kept.len() {
        return Err(format!("the archive {archive} has backups that Tiebeam cannot list"));
    }
    if removed.is_empty() {
        return Ok(());
    }
    if kept.is_empty() {
        run_pgbackrest(&mut pgbackrest.stanza_command("stop", archive))?;
        // `--force` skips pgBackRest's check of the PostgreSQL server, which no longer exists for
        // this archive.
        let mut delete = pgbackrest.stanza_command("stanza-delete", archive);
        return run_pgbackrest(delete.args(["--force", "--pg1-path=/nonexistent"])).map(drop);
    }
    // pgBackRest expires WAL only if a retention is set. Set it to the number of remaining full
    // backups, so that all of them keep their WAL.
    let is_full = |backup: &&&DatabaseBackupCatalogEntry| backup.prior.is_none();
    let mut full_count = kept.iter().chain(&removed).filter(is_full).count();
    for backup in removed.iter().rev() {
        full_count -= usize::from(is_full(&backup));
        let mut expire = pgbackrest.stanza_command("expire", archive);
        expire.args([
            format!("--set={}", backup.label),
            format!("--repo1-retention-archive={full_count}"),
        ]);
        run_pgbackrest(&mut expire)?;
    }
    Ok(())
}
