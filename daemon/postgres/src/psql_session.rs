//! The agent's long-lived `psql` on the server's unix socket, and the query that polls the server.
//!
//! During a role change, the session is a logical replication connection. Only such a connection
//! can query a standby's timeline, and a server at `max_connections` still accepts it. At other
//! times the session is an ordinary connection, because PostgreSQL 15 wakes all replication
//! connections at each commit.

use crate::programs::PostgresBinDirectory;
use crate::server_config::{
    REVISION_PARAMETER, SETTINGS_PARAMETER, quote_connection_value, synchronous_standby_names,
};
use crate::server_log::last_error_line;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_protocol::LoadedPostgresConfig;
use tiebeam_databases::agent_rules::observations_and_actions::{
    ConnectedStandby, PostgresPollResult, PostgresReplicationSettings,
};
use tiebeam_databases::config::SUPERUSER_ROLE;

const END_OF_RESPONSE: &str = "end-of-response";
/// The SQL database of Tiebeam's own sessions.
pub(crate) const SQL_DATABASE: &str = "postgres";

/// Prepares the query that polls the server's state.
///
/// PostgreSQL leaves `pending_restart` set for a parameter that was added to the configuration file
/// and then removed again. The query filters such parameters out.
const PREPARE_POLL: &str = "PREPARE poll AS
    WITH startup AS (
        SELECT wait_event, wait_event_type FROM pg_stat_get_activity(NULL)
        WHERE backend_type = 'startup')
    SELECT json_build_object(
    'in_recovery', pg_is_in_recovery(),
    'lsn', CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
        ELSE pg_current_wal_flush_lsn() END - '0/0',
    'primary_wal_file', CASE WHEN NOT pg_is_in_recovery()
        THEN pg_walfile_name(pg_current_wal_flush_lsn()) END,
    'received_lsn', pg_last_wal_receive_lsn() - '0/0',
    'settings', current_setting($1, true),
    'standby_names', current_setting('synchronous_standby_names'),
    'is_durable', current_setting('fsync')::bool AND current_setting('full_page_writes')::bool,
    'revision', current_setting($2, true)::bigint,
    'pending_restart', CASE WHEN $3 THEN (
        SELECT coalesce(json_object_agg(name, current_setting(name)), '{}')
        FROM pg_settings WHERE pending_restart AND (
            source = 'configuration file' OR name IN (SELECT name FROM pg_file_settings))) END,
    'sent_lsn', (SELECT latest_end_lsn - '0/0' FROM pg_stat_wal_receiver),
    'is_replay_idle', EXISTS (
        SELECT FROM startup WHERE wait_event = 'RecoveryRetrieveRetryInterval'),
    'is_replay_paused', EXISTS (SELECT FROM startup WHERE wait_event = 'RecoveryPause'),
    'is_replay_blocked', EXISTS (SELECT FROM startup
        WHERE wait_event LIKE 'RecoveryConflict%' OR wait_event_type IN ('Lock', 'BufferPin')),
    'receiver', (SELECT json_build_array(pid, status) FROM pg_stat_wal_receiver),
    'has_epoch_name', EXISTS (
        SELECT FROM pg_stat_wal_receiver WHERE conninfo ~ ' application_name=n[0-9]+[.]'),
    'standbys', (SELECT json_agg(json_build_array(
            application_name, state, sync_priority, flush_lsn - '0/0'))
        FROM pg_stat_replication WHERE pid <> pg_backend_pid()));
    SET plan_cache_mode = force_generic_plan;\n";

/// A standby's name, state, synchronous priority and flush position.
type StatReplicationRow = (String, String, u32, Option<u64>);

/// The JSON that the poll query returns.
#[derive(Deserialize)]
pub struct PostgresPollQueryResult {
    in_recovery: bool,
    lsn: u64,
    primary_wal_file: Option<String>,
    received_lsn: Option<u64>,
    settings: Option<String>,
    standby_names: String,
    is_durable: bool,
    revision: Option<u64>,
    pending_restart: Option<BTreeMap<String, String>>,
    sent_lsn: Option<u64>,
    is_replay_idle: bool,
    is_replay_paused: bool,
    is_replay_blocked: bool,
    has_epoch_name: bool,
    receiver: Option<(u32, Option<String>)>,
    standbys: Option<Vec<StatReplicationRow>>,
}

/// The reason why a query gave no result.
pub(crate) enum PsqlQueryError {
    /// The query is still running. The next poll waits for its result.
    Pending,
    /// The session has ended, with this output.
    Ended(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PsqlSessionKind {
    Ordinary,
    Replication,
}

impl PsqlSessionKind {
    /// Chooses between an ordinary connection and a replication connection. The latter is needed
    /// only to query a standby's timeline. A writable primary therefore gets an ordinary
    /// connection, and so does a standby that is known to be on the elected primary's timeline.
    /// Such a standby is recognized by the election's number (epoch) in its `application_name`.
    pub(crate) fn for_settings(settings: &PostgresReplicationSettings) -> PsqlSessionKind {
        let is_following = settings.upstream.is_some_and(|upstream| upstream.uses_epoch_name);
        if settings.is_open || is_following {
            return PsqlSessionKind::Ordinary;
        }
        PsqlSessionKind::Replication
    }
}

pub(crate) struct PsqlSession {
    pub kind: PsqlSessionKind,
    pub database: &'static str,
    child: Child,
    responses: Receiver<String>,
    is_poll_pending: bool,
    pub is_catalog_query_prepared: bool,
    /// The server's options are read once, because a session does not outlive its server.
    pub has_reserved_options: Option<bool>,
    /// The process id of the WAL receiver in the last poll.
    pub wal_receiver: Option<u32>,
    pub replay_lag_bytes: Option<u64>,
    /// The configuration that the server has loaded. It is cached, because reading `pg_settings` at
    /// every poll is too slow. `None` makes the next poll read it again.
    pub loaded: Option<LoadedPostgresConfig>,
    /// The configuration revision and replication settings that the last poll returned. A change
    /// invalidates `loaded`.
    loaded_files: (Option<u64>, Option<String>),
}

/// Builds a `psql` command that connects as the superuser over the server's unix socket. It uses a
/// replication connection, which works even if `max_connections` is reached.
pub(crate) fn local_psql_command(
    programs: &PostgresBinDirectory,
    sockets: &Path,
    port: u16,
) -> Command {
    psql_command_for_session_kind(
        programs,
        sockets,
        port,
        PsqlSessionKind::Replication,
        SQL_DATABASE,
    )
}

fn psql_command_for_session_kind(
    programs: &PostgresBinDirectory,
    sockets: &Path,
    port: u16,
    kind: PsqlSessionKind,
    database: &str,
) -> Command {
    let host = quote_connection_value(&sockets.to_string_lossy());
    let mut connection = format!("host={host} port={port} user={SUPERUSER_ROLE} dbname={database}");
    if kind == PsqlSessionKind::Replication {
        connection.push_str(" replication=database");
    }
    let mut command = programs.psql(&connection);
    command.env("PGAPPNAME", "tiebeam-agent");
    command.args(["--set", "ON_ERROR_STOP=1", "--set", "VERBOSITY=terse"]);
    command
}

/// Quotes a string for SQL with `standard_conforming_strings`.
pub(crate) fn sql_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Parses a standby's `application_name`, such as `n12` or `n12.8`. Returns the node id (12) and,
/// if present, the number (epoch) of the election whose primary the standby follows (8).
pub fn parse_standby_name(name: &str) -> Option<(u32, Option<u32>)> {
    let name = name.strip_prefix('n')?;
    match name.split_once('.') {
        Some((node, epoch)) => Some((node.parse().ok()?, Some(epoch.parse().ok()?))),
        None => Some((name.parse().ok()?, None)),
    }
}

/// Parses the response to a poll into the query's row and the server's timeline.
pub fn parse_poll_row(
    response: &str,
    kind: PsqlSessionKind,
    written: &PostgresReplicationSettings,
) -> Option<(PostgresPollQueryResult, u32)> {
    let mut lines = response.lines().rev().skip(1);
    let row: PostgresPollQueryResult = serde_json::from_str(lines.next()?).ok()?;
    // A promotion can end between `IDENTIFY_SYSTEM` and the query, so a primary's timeline
    // comes from the query.
    let timeline = match (kind, row.primary_wal_file.as_ref().filter(|_| !row.in_recovery)) {
        (_, Some(name)) => u32::from_str_radix(name.get(..8)?, 16).ok()?,
        (PsqlSessionKind::Replication, None) => lines.next()?.split('|').nth(1)?.parse().ok()?,
        (PsqlSessionKind::Ordinary, None) => written.upstream?.epoch,
    };
    Some((row, timeline))
}

impl PsqlSession {
    pub(crate) fn connect(
        programs: &PostgresBinDirectory,
        sockets: &Path,
        port: u16,
        kind: PsqlSessionKind,
        database: &'static str,
    ) -> std::io::Result<PsqlSession> {
        let (reader, writer) = std::io::pipe()?;
        let mut command = psql_command_for_session_kind(programs, sockets, port, kind, database);
        command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        let child = command.spawn()?;
        let (sender, responses) = sync_channel(1);
        std::thread::Builder::new().spawn(move || {
            let mut response = String::new();
            for line in BufReader::new(reader).lines().map_while(Result::ok) {
                response.push_str(&line);
                response.push('\n');
                if line == END_OF_RESPONSE {
                    let _ = sender.send(std::mem::take(&mut response));
                }
            }
            let _ = sender.send(response);
        })?;
        let mut session = PsqlSession {
            kind,
            database,
            child,
            responses,
            is_poll_pending: false,
            is_catalog_query_prepared: false,
            has_reserved_options: None,
            wal_receiver: None,
            replay_lag_bytes: None,
            loaded: None,
            loaded_files: (None, None),
        };
        session.write(PREPARE_POLL);
        Ok(session)
    }

    fn write(&mut self, text: &str) {
        // Ignore write errors. If `psql` has exited, the next `receive` returns its last output as
        // an error.
        let _ = self.child.stdin.as_mut().map(|stdin| stdin.write_all(text.as_bytes()));
    }

    fn receive(&mut self, timeout: Duration) -> Result<String, PsqlQueryError> {
        match self.responses.recv_timeout(timeout) {
            Ok(text) if text.trim_end().ends_with(END_OF_RESPONSE) => Ok(text),
            Ok(text) => Err(PsqlQueryError::Ended(text)),
            Err(RecvTimeoutError::Timeout) => Err(PsqlQueryError::Pending),
            Err(RecvTimeoutError::Disconnected) => Err(PsqlQueryError::Ended(String::new())),
        }
    }

    /// Runs a statement, and returns its last line of output or PostgreSQL's error. It waits only
    /// briefly for a client's lock. The session must be dropped after the outer error alone,
    /// because a new login may be impossible.
    pub(crate) fn execute(&mut self, statement: &str) -> Result<Result<String, String>, String> {
        self.write(&format!(
            "SET lock_timeout = 250;\n\\unset ON_ERROR_STOP\n{statement};\n\
             \\set ON_ERROR_STOP 1\nRESET lock_timeout;\n\\echo {END_OF_RESPONSE}\n"
        ));
        match self.receive(Duration::from_secs(5)) {
            Ok(output) => Ok(match output.lines().find_map(|line| line.strip_prefix("ERROR:")) {
                Some(error) => Err(error.trim().to_owned()),
                None => Ok(output.lines().rev().nth(1).unwrap_or_default().to_owned()),
            }),
            Err(PsqlQueryError::Pending) => Err("PostgreSQL does not answer".to_owned()),
            Err(PsqlQueryError::Ended(output)) => {
                Err(last_error_line(&output).unwrap_or_else(|| "psql has ended".to_owned()))
            }
        }
    }

    /// Polls the server, and compares its settings with the `written` ones.
    pub(crate) fn poll(
        &mut self,
        written: &PostgresReplicationSettings,
    ) -> Result<PostgresPollResult, PsqlQueryError> {
        if !self.is_poll_pending {
            let names = format!("'{SETTINGS_PARAMETER}', '{REVISION_PARAMETER}'");
            if self.kind == PsqlSessionKind::Replication {
                self.write("IDENTIFY_SYSTEM;\n");
            }
            let query = format!("EXECUTE poll({names}, {});", self.loaded.is_none());
            self.write(&format!("{query}\n\\echo {END_OF_RESPONSE}\n"));
        }
        let response = self.receive(Duration::from_secs(1));
        self.is_poll_pending = matches!(response, Err(PsqlQueryError::Pending));
        let response = response?;
        self.parse_poll_response(&response, written).ok_or(PsqlQueryError::Ended(response))
    }

    fn parse_poll_response(
        &mut self,
        response: &str,
        written: &PostgresReplicationSettings,
    ) -> Option<PostgresPollResult> {
        let (row, timeline) = parse_poll_row(response, self.kind, written)?;
        let loaded = row.settings.as_ref().and_then(|text| serde_json::from_str(text).ok());
        let loaded_files = (row.revision, row.settings);
        if let Some(pending_restart) = row.pending_restart {
            let revision = row.revision.unwrap_or(0);
            self.loaded = Some(LoadedPostgresConfig { revision, pending_restart });
        } else if loaded_files != self.loaded_files {
            self.loaded = None;
        }
        self.loaded_files = loaded_files;
        let known_end = row.sent_lsn.max(row.received_lsn).filter(|_| row.in_recovery);
        self.replay_lag_bytes = known_end.map(|end| end.saturating_sub(row.lsn));
        let has_marker = loaded.as_ref() == Some(written);
        let has_values = row.is_durable && row.standby_names == synchronous_standby_names(written);
        let standby = |(name, state, priority, flushed): StatReplicationRow| {
            let (node, epoch) = parse_standby_name(&name)?;
            Some(ConnectedStandby {
                node,
                epoch,
                is_streaming: state == "streaming",
                is_synchronous: priority > 0,
                flushed_lsn: flushed.unwrap_or(0),
            })
        };
        self.wal_receiver = row.receiver.as_ref().map(|(pid, _)| *pid);
        Some(PostgresPollResult {
            in_recovery: row.in_recovery,
            position: WalPosition { timeline, lsn: row.lsn },
            received_lsn: row.received_lsn.unwrap_or(0),
            has_loaded_settings: has_marker && has_values,
            is_overridden: has_marker && !has_values,
            is_replay_idle: row.is_replay_idle,
            is_replay_paused: row.is_replay_paused,
            is_replay_blocked: row.is_replay_blocked,
            has_epoch_name: row.has_epoch_name,
            has_wal_receiver: row.receiver.is_some(),
            is_streaming: row.receiver.and_then(|(_, state)| state).as_deref() == Some("streaming"),
            has_newer_history: false,
            standbys: row.standbys.into_iter().flatten().filter_map(standby).collect(),
        })
    }
}

impl Drop for PsqlSession {
    fn drop(&mut self) {
        // Kill `psql` and reap it. Both calls are harmless if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
