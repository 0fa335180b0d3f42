//! Restores a backup into a staging directory (the seed), and replays its WAL.
//!
//! The recovering server runs in single-user mode, so it neither listens nor archives. The
//! instance's own data is not touched.

use crate::control_file::PostgresControlFile;
use crate::initial_data_directory::{password_literal, single_user_command};
use crate::instance_directory::PostgresInstanceDirectory;
use crate::pgbackrest::{self, PgBackRestRunner, run_pgbackrest};
use crate::programs::{PostgresBinDirectory, run_and_capture, shell_quote_path};
use crate::{format_path_error, server_log};
use ring::digest;
use std::collections::BTreeSet;
use std::path::Path;
use tiebeam_databases::backup_upgrade_node_requests::{
    DatabaseRecoveryTarget, DatabaseRestoreOptions, DatabaseRestoreResult,
};
use tiebeam_databases::database_config::OWNER_ROLE;
use tiebeam_databases::wal_archive_state::WalSegment;
use tiebeam_proto::time::Time;

pub(crate) fn restore_to_staging(
    directory: &PostgresInstanceDirectory,
    programs: &PostgresBinDirectory,
    pgbackrest: &PgBackRestRunner,
    options: &DatabaseRestoreOptions,
) -> Result<DatabaseRestoreResult, String> {
    directory.build_staged_data_directory(&options.seed.job, |new| {
        let mut restore = pgbackrest.stanza_command("restore", &options.archive);
        restore.arg(format!("--pg1-path={}", new.display()));
        // Retry only once. pgBackRest waits 15 s before its second retry, and no retry can repair a
        // corrupt file.
        restore.args([&format!("--set={}", options.label), "--type=none", "--job-retry=1"]);
        run_pgbackrest(&mut restore)?;
        let last_commit = replay_wal(programs, pgbackrest, new, options)?;
        let timeline = PostgresControlFile::read(new, programs)?.timeline();
        Ok(DatabaseRestoreResult {
            timeline: timeline.ok_or("the data has no timeline")?,
            last_commit,
        })
    })
}

fn recovery_target_options(target: DatabaseRecoveryTarget) -> Vec<String> {
    match target {
        DatabaseRecoveryTarget::EndOfBackup => {
            vec!["--recovery_target=immediate".into(), "--recovery_target_timeline=current".into()]
        }
        DatabaseRecoveryTarget::Time(time_us) => {
            let time = Time(time_us).to_rfc3339().replace('T', " ").replace('Z', "+00");
            vec![format!("--recovery_target_time={time}")]
        }
        DatabaseRecoveryTarget::EndOfArchive => Vec::new(),
    }
}

/// Replays the archived WAL on the restored data, and then sets the owner's password and the target
/// database's name. Returns the time of the last replayed commit.
fn replay_wal(
    programs: &PostgresBinDirectory,
    pgbackrest: &PgBackRestRunner,
    data: &Path,
    options: &DatabaseRestoreOptions,
) -> Result<Option<String>, String> {
    for name in ["recovery.signal", "postgresql.auto.conf"] {
        let path = data.join(name);
        std::fs::File::create(&path).map_err(format_path_error("create", &path))?;
    }
    let seed = &options.seed;
    let fetch = format!(
        "{} --no-config --stanza={} --pg1-path={}",
        shell_quote_path(&pgbackrest.program),
        shell_quote_path(options.archive.as_ref()),
        shell_quote_path(data)
    );
    // PostgreSQL treats any exit status up to 125 of `restore_command` as the end of the archive.
    // pgBackRest reports a missing file only with status 1. Map its other errors to 255, which
    // aborts the recovery.
    let fetch = format!(
        "{} archive-get %f \"%p\" || exit $(($? == 1 ? 1 : 255))",
        fetch.replace('%', "%%")
    );
    let mut server = single_user_command(programs, data, seed)?;
    pgbackrest.set_option_env_vars(&mut server);
    server.arg(format!("--restore_command={fetch}")).args(recovery_target_options(options.target));
    server.args(["--hot_standby=off", "--recovery_target_action=promote"]);
    server.args(["--log_timezone=UTC", "--log_min_messages=log", "--client_min_messages=log"]);
    server
        .args(PostgresControlFile::read(data, programs)?.limit_override_options(&seed.parameters));
    let mut statements = format!("ALTER ROLE {OWNER_ROLE} PASSWORD {}\n", password_literal(seed));
    if options.source != seed.database {
        let source = options.source.replace('"', "\"\"");
        statements += &format!("ALTER DATABASE \"{source}\" RENAME TO \"{}\"\n", seed.database);
    }
    let output = run_and_capture(server.arg("postgres"), &statements)?;
    let log = String::from_utf8_lossy(&output.stderr);
    // A corrupt WAL record looks like the end of the WAL to PostgreSQL. Verify the last segments,
    // unless the recovery has reached an explicit target and thereby proved them intact.
    if !output.status.success() || options.target == DatabaseRecoveryTarget::EndOfArchive {
        for segment in last_fetched_segments(&log) {
            verify_segment(pgbackrest, &options.archive, data, segment)?;
        }
    }
    if output.status.success() {
        return Ok(last_commit_time(&log));
    }
    Err(describe_recovery_error(&log))
}

/// The last two WAL segments that the recovery fetched, according to its log. A corrupt record that
/// ended the recovery may span both.
fn last_fetched_segments(log: &str) -> Vec<&str> {
    let names = log.split("restored log file \"").skip(1).filter_map(|rest| rest.split('"').next());
    let segments = BTreeSet::from_iter(names.filter(|name| WalSegment::from_name(name).is_some()));
    segments.into_iter().rev().take(2).collect()
}

/// Compares a segment with the checksum in its file's name. pgBackRest does not do that when it
/// fetches one, and PostgreSQL takes a damaged record for the end of the WAL.
fn verify_segment(
    pgbackrest: &PgBackRestRunner,
    archive: &str,
    data: &Path,
    segment: &str,
) -> Result<(), String> {
    let copy =
        tempfile::NamedTempFile::new_in(data).map_err(format_path_error("write to", data))?;
    let mut fetch = pgbackrest.stanza_command("archive-get", archive);
    run_pgbackrest(
        fetch.arg(format!("--pg1-path={}", data.display())).arg(segment).arg(copy.path()),
    )?;
    let content = std::fs::read(copy.path()).map_err(format_path_error("read", copy.path()))?;
    let checksum = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &content);
    let name = format!("{segment}-{}", tiebeam_proto::canonical::hex(checksum.as_ref()));
    let mut list = pgbackrest.command("repo-ls");
    list.args(["--recurse", &format!("--filter={name}"), &format!("archive/{archive}")]);
    if run_pgbackrest(&mut list)?.contains(&name) {
        return Ok(());
    }
    Err(format!("the WAL segment {segment} is damaged in the store: restore an earlier time"))
}

fn last_commit_time(log: &str) -> Option<String> {
    let (_, rest) = log.rsplit_once("last completed transaction was at log time ")?;
    let time = format!("{}:00", rest.lines().next()?.trim().replace(' ', "T"));
    Time::parse(&time).map(Time::to_rfc3339)
}

fn describe_recovery_error(log: &str) -> String {
    if let Some(error) = pgbackrest::parse_last_error(log) {
        return format!("pgBackRest: {error}");
    }
    if log.contains("recovery ended before configured recovery target was reached") {
        let last = last_commit_time(log).unwrap_or_else(|| "the backup's end".to_owned());
        return format!("the archive has no commit after {last}: give an earlier time, or latest");
    }
    let error = server_log::last_error_line(log);
    format!("postgres: {}", error.as_deref().or(log.lines().last()).unwrap_or_default())
}
