//! Ends an import only if the copy has the source's last record.
//!
//! A clean shutdown writes a checkpoint as its last record, and sends it to each connected standby.
//! So the proof is: one unbroken connection, that record at the end of the copy's WAL, and a source
//! that no longer answers. Such a record from an earlier call proves nothing, because the source
//! may have run again since.

use super::source::{Connection, Ping};
use super::standby::{POLL_INTERVAL, Standby, set_tablespace_mode};
use super::{Import, note_bootstrap_role};
use crate::control_file::PostgresControlFile;
use crate::control_file::parse_lsn;
use crate::initial_data_directory::{password_literal, single_user_command};
use crate::programs::{run_and_capture, run_checked_for_stdout};
use crate::{format_path_error, timeline_files, warn};
use std::fs;
use std::time::{Duration, Instant};
use tiebeam_databases::config::{OWNER_ROLE, SUPERUSER_ROLE};
use tiebeam_databases::import::{READY_FOR_SHUTDOWN, Source};

const AGAIN: &str = "The copy is kept: start the source if it is down, and call again";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Record {
    pub position: u64,
    is_shutdown: bool,
}

pub(super) fn format_position(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff)
}

/// Reads the last line of `pg_waldump`. Users choose the text of some records, so the line must
/// have the fields in their places.
fn parse_last_record(printed: &str) -> Option<Record> {
    let line = printed.lines().rfind(|line| line.starts_with("rmgr: "))?;
    let (position, rest) = line.split_once("lsn: ")?.1.split_once(',')?;
    let is_shutdown = line.starts_with("rmgr: XLOG ")
        && rest.split_once("desc: ")?.1.starts_with("CHECKPOINT_SHUTDOWN ");
    Some(Record { position: parse_lsn(position)?, is_shutdown })
}

/// The program fails at the end of the WAL, after it has printed all records.
fn last_record(import: &Import<'_>, timeline: u32, from: u64) -> Result<Option<Record>, String> {
    let mut dump = import.programs.command("pg_waldump");
    dump.arg("--path").arg(import.data.join("pg_wal"));
    dump.args([format!("--timeline={timeline}"), format!("--start={}", format_position(from))]);
    Ok(parse_last_record(&String::from_utf8_lossy(&run_and_capture(&mut dump, "")?.stdout)))
}

pub(super) fn await_shutdown(
    import: &Import<'_>,
    connection: &Connection<'_>,
    source: &Source,
    standby: &mut Standby<'_>,
) -> Result<Record, String> {
    let receiver = standby.receiver().ok_or(format!("the connection has ended. {AGAIN}"))?;
    let mut from = standby.replayed().ok_or(format!("the copy does not answer. {AGAIN}"))?;
    let segment = connection.query("SELECT pg_walfile_name(pg_current_wal_flush_lsn())")?;
    let timeline = segment.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok());
    let timeline = timeline.ok_or("the source has no timeline")?;
    import.report(source, READY_FOR_SHUTDOWN)?;
    let timeout_s = import.request.timeout_s;
    let deadline = Instant::now() + Duration::from_secs(timeout_s);
    // The search for the last record must begin before that record, and not long before it.
    let mut next = (from, Instant::now());
    while standby.receiver() == Some(receiver) {
        standby.check_is_running()?;
        if Instant::now() > deadline {
            return Err(format!("the source has not shut down within {timeout_s} s. {AGAIN}"));
        }
        if next.1.elapsed() > Duration::from_secs(1) {
            let replayed = standby.replayed().unwrap_or(next.0);
            from = if replayed > next.0 { next.0 } else { from };
            next = (replayed, Instant::now());
        }
        std::thread::sleep(POLL_INTERVAL / 5);
    }
    // After its last checkpoint, PostgreSQL still waits for its archiver and each WAL sender.
    let deadline = Instant::now() + Duration::from_secs(timeout_s);
    let mut is_reported = false;
    loop {
        match connection.ping() {
            Ping::Down => break,
            Ping::StartsOrStops if Instant::now() > deadline => {
                return Err(format!(
                    "the source has not ended its shutdown within {timeout_s} s: look at its \
                     archiver and its WAL senders. {AGAIN}"
                ));
            }
            Ping::StartsOrStops if !std::mem::replace(&mut is_reported, true) => {
                import.report(source, "the source is shutting down")?
            }
            Ping::StartsOrStops => std::thread::sleep(POLL_INTERVAL),
            // A source that is up again may commit, and then crash before the copy hears of it.
            Ping::Up => {
                return Err(format!("the connection broke, and the source still answers. {AGAIN}"));
            }
        }
    }
    let last = last_record(import, timeline, from)?.filter(|record| record.is_shutdown);
    last.ok_or(format!(
        "the source has crashed or was cut off, so the copy may lack commits: its last record is \
         no shutdown checkpoint. {AGAIN}"
    ))
}

/// Promotes the stopped copy, adds Tiebeam's roles, and returns the new timeline.
pub(super) fn make_seed(
    import: &Import<'_>,
    connection: &Connection<'_>,
    source: &Source,
    last: Record,
) -> Result<u32, String> {
    let seed = &import.request.seed;
    import.directory.build_staged_data_directory(&seed.job, |data| {
        // From here on the copy cannot follow the source, so a later call must not find it.
        fs::rename(&import.data, data).map_err(format_path_error("rename", &import.data))?;
        let signal = data.join("recovery.signal");
        fs::rename(data.join("standby.signal"), &signal)
            .map_err(format_path_error("create", &signal))?;
        let control = PostgresControlFile::read(data, import.programs)?;
        let mut server = single_user_command(import.programs, data, seed)?;
        let limits = control.limit_override_options(&seed.parameters);
        server.args(limits.iter().filter(|option| option.contains("prepared")));
        server.args(["--hot_standby=off", "--restore_command=false"]);
        server.args(["--recovery_target_timeline=current", &seed.database]);
        let printed = run_checked_for_stdout(&mut server, &role_statements(import))
            .map_err(|error| format!("postgres: {error}"))?;
        if printed.contains("has_owner = \"t\"") {
            warn(&format!(
                "the source has a role {OWNER_ROLE}, which keeps its password until a restore: \
                 give it to db_configure as `password`"
            ));
        }
        set_tablespace_mode(data, 0o700)?;
        note_bootstrap_role(data, &source.bootstrap_role)?;
        let timeline = PostgresControlFile::read(data, import.programs)?.timeline().unwrap_or(0);
        let history = fs::read_to_string(data.join(timeline_files::history_path(timeline)));
        let fork = history
            .unwrap_or_default()
            .lines()
            .filter_map(|it| parse_lsn(it.split('\t').nth(1)?))
            .max();
        if fork <= Some(last.position) {
            return Err("the copy has not replayed the source's last record: begin anew".to_owned());
        }
        if connection.ping() != Ping::Down {
            let why = "the source runs again, so the copy was dropped: pause whatever restarts it";
            return Err(why.to_owned());
        }
        Ok(timeline)
    })
}

/// One statement a line. A role of the source with the owner's name stays as it is.
fn role_statements(import: &Import<'_>) -> String {
    let create = format!(
        "CREATE ROLE {OWNER_ROLE} LOGIN CREATEDB CREATEROLE PASSWORD {}",
        password_literal(&import.request.seed)
    );
    let block = format!("BEGIN IF to_regrole('{OWNER_ROLE}') IS NULL THEN {create}; END IF; END");
    format!(
        "SELECT to_regrole('{OWNER_ROLE}') IS NOT NULL AS has_owner\n\
         CREATE ROLE {SUPERUSER_ROLE} SUPERUSER LOGIN REPLICATION\n\
         DO {}\n",
        crate::psql_session::sql_literal(&block)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shutdown_checkpoint_in_the_last_line_ends_an_import() {
        let line = |manager: &str, position: &str, text: &str| {
            format!(
                "rmgr: {manager:11} len (rec/tot): 114/ 114, tx: 0, lsn: {position}, prev 0/1, \
                 desc: {text}\n"
            )
        };
        let shutdown = line("XLOG", "1/0304EE78", "CHECKPOINT_SHUTDOWN redo 1/304EE78; shutdown");
        let found = parse_last_record(&shutdown).unwrap();
        assert_eq!(
            (format_position(found.position), found.is_shutdown),
            ("1/304EE78".into(), true)
        );
        for later in [
            line("XLOG", "1/0304EEF0", "CHECKPOINT_ONLINE redo 1/304EE78"),
            line("Transaction", "1/0304EEF0", "COMMIT 2026-01-01"),
            line("XLOG", "1/0304EEF0", "RESTORE_POINT desc: CHECKPOINT_SHUTDOWN x"),
        ] {
            assert!(
                !parse_last_record(&(shutdown.clone() + &later)).unwrap().is_shutdown,
                "{later}"
            );
        }
        assert_eq!(parse_last_record(""), None);
    }
}
