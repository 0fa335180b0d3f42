//! Replays the archived WAL on the restored data, and explains why a replay failed.

use super::Restore;
use crate::control_file::PostgresControlFile;
use crate::pgbackrest::{self, PgBackRestRunner, run_pgbackrest};
use crate::programs::shell_quote_path;
use crate::{format_path_error, server_log};
use ring::digest;
use std::collections::BTreeSet;
use std::path::Path;
use tiebeam_databases::backup_upgrade_node_requests::DatabaseRecoveryTarget;
use tiebeam_databases::wal_archive_state::WalSegment;
use tiebeam_proto::time::Time;

/// The size of a name in PostgreSQL's catalogs.
const NAME_BYTES: usize = 64;

fn time_option(time: Time) -> String {
    format!("--recovery_target_time={}", time.to_rfc3339().replace('T', " ").replace('Z', "+00"))
}

impl Restore<'_> {
    /// Replays up to the job's target. Returns the time of the last replayed commit.
    pub(super) fn recover(&self) -> Result<Option<Time>, String> {
        let target = match self.options.target {
            DatabaseRecoveryTarget::EndOfBackup => {
                vec![
                    "--recovery_target=immediate".into(),
                    "--recovery_target_timeline=current".into(),
                ]
            }
            DatabaseRecoveryTarget::Time(time_us) => vec![time_option(Time(time_us))],
            DatabaseRecoveryTarget::EndOfArchive => Vec::new(),
        };
        self.recover_to(&target)
    }

    /// Replays up to the commit at `time`, and nothing after it. Only a transaction's id is such a
    /// target, and PostgreSQL logs that id when it stops before the commit.
    pub(super) fn recover_through_commit(&self, time: Time) -> Result<Option<Time>, String> {
        let before = ["--recovery_target_inclusive=off", "--recovery_target_action=shutdown"];
        let log = self.replay(&[time_option(time), before[0].into(), before[1].into()])?;
        let stop = log.rsplit_once("recovery stopping before ").map(|(_, rest)| rest);
        let id = stop.and_then(|rest| rest.split_once("of transaction ")?.1.split_once(','));
        let (id, _) = id.ok_or_else(|| self.describe_error(&log))?;
        self.recover_to(&[format!("--recovery_target_xid={id}")])
    }

    fn recover_to(&self, target: &[String]) -> Result<Option<Time>, String> {
        let log = self.replay(target)?;
        // The exit status is no proof, because a server also ends well when it is told to stop.
        let has_ended = !self.data.join("recovery.signal").exists()
            && PostgresControlFile::read(self.data, self.programs)?.state() == "shut down";
        // A corrupt WAL record looks like the end of the WAL to PostgreSQL. Verify the last
        // segments, unless the recovery has reached an explicit target and thereby proved them
        // intact.
        if !has_ended || target.is_empty() {
            for segment in last_fetched_segments(&log) {
                verify_segment(self.pgbackrest, &self.options.archive, self.data, segment)?;
            }
        }
        if has_ended { Ok(last_commit_time(&log)) } else { Err(self.describe_error(&log)) }
    }

    /// Runs the server until its recovery has ended or failed, and returns its log.
    fn replay(&self, target: &[String]) -> Result<String, String> {
        let fetch = format!(
            "{} --no-config --stanza={} --pg1-path={}",
            shell_quote_path(&self.pgbackrest.program),
            shell_quote_path(self.options.archive.as_ref()),
            shell_quote_path(self.data)
        );
        // PostgreSQL treats any exit status up to 125 of `restore_command` as the end of the
        // archive. pgBackRest reports a missing file only with status 1. Map its other errors to
        // 255, which aborts the recovery.
        let fetch = format!(
            "{} archive-get %f \"%p\" || exit $(($? == 1 ? 1 : 255))",
            fetch.replace('%', "%%")
        );
        let mut server = self.server_command(&[], None)?;
        self.pgbackrest.set_option_env_vars(&mut server);
        server.arg(format!("--restore_command={fetch}"));
        server.args(["--hot_standby=off", "--recovery_target_action=promote"]).args(target);
        let output = self.run_replay_server(&mut server)?;
        Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    fn describe_error(&self, log: &str) -> String {
        if let Some(error) = pgbackrest::parse_last_error(log) {
            return format!("pgBackRest: {error}");
        }
        if let Some(tablespace) = describe_new_tablespace(log, self.data) {
            return format!(
                "the tablespace {tablespace} was created after the backup began, and a restore \
                 writes nowhere outside its own directory: restore an earlier time, or a later \
                 backup"
            );
        }
        if log.contains("recovery ended before configured recovery target was reached") {
            let last = last_commit_time(log).map_or("the backup's end".into(), Time::to_rfc3339);
            return format!(
                "the archive has no commit after {last}: give an earlier time, or latest"
            );
        }
        let error = server_log::last_error_line(log);
        format!("postgres: {}", error.as_deref().or(log.lines().last()).unwrap_or_default())
    }
}

/// The name and location of the tablespace at whose creation replay has failed.
fn describe_new_tablespace(log: &str, data: &Path) -> Option<String> {
    let (_, record) = log.rsplit_once("for Tablespace/CREATE: ")?;
    let (oid, location) = record.lines().next()?.split_once(' ')?;
    let read = |segment| std::fs::read(data.join("pg_wal").join(segment)).unwrap_or_default();
    let wal = Vec::from_iter(last_fetched_segments(log).into_iter().rev().map(read)).concat();
    let name = find_catalog_name(&wal, oid.parse().ok()?).unwrap_or(oid);
    Some(format!("{name} in {location}"))
}

/// Finds the name in a catalog row that begins with this oid. The record that creates a tablespace
/// has no name, but the row for `pg_tablespace` precedes it in the WAL.
fn find_catalog_name(wal: &[u8], oid: u32) -> Option<&str> {
    wal.windows(4 + NAME_BYTES).find_map(|row| {
        let padded = row.strip_prefix(&oid.to_ne_bytes())?;
        let name = str::from_utf8(padded).ok()?.trim_end_matches('\0');
        let is_name =
            !name.is_empty() && !name.starts_with('/') && !name.contains(char::is_control);
        is_name.then_some(name)
    })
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
    run_pgbackrest(&mut pgbackrest.fetch_command(archive, data, segment, copy.path()))?;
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

fn last_commit_time(log: &str) -> Option<Time> {
    let (_, rest) = log.rsplit_once("last completed transaction was at log time ")?;
    Time::parse(&format!("{}:00", rest.lines().next()?.trim().replace(' ', "T")))
}
