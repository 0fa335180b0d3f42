//! Keeps the agent's session open, and polls the server through it.

use super::PostgresAgent;
use crate::psql_session::{PsqlQueryError, PsqlSession, PsqlSessionKind, SQL_DATABASE};
use crate::{server_log, superuser_role, timeline_files};
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::agent_rules::observations_and_actions::PostgresServerState;

/// The SQL database for the time in which [`SQL_DATABASE`] takes no session. The agent leaves it
/// soon, because a session in it makes `CREATE DATABASE` fail.
const FALLBACK_DATABASE: &str = "template1";
/// A WAL receiver that cannot stream ends sooner than this.
const LIVE_RECEIVER_AGE: Duration = Duration::from_secs(3);

/// What the agent has learnt from its attempts to log in since the server started.
#[derive(Default)]
pub(super) struct Login {
    /// Whether the agent has lost its ordinary session. If so, it reconnects with a replication
    /// connection, which the server accepts even if clients have used up `max_connections`.
    has_session_ended: bool,
    uses_fallback: bool,
    /// The error with which the server has refused the last attempts.
    pub error: Option<String>,
    /// The WAL receiver of a server that does not answer, and when it was first seen.
    receiver: Option<(u32, Instant)>,
}

/// Whether a login was refused for its role, its SQL database, a rule or a lack of slots.
pub(super) fn is_about_access(error: &str) -> bool {
    let signs =
        ["database \"", "pg_hba.conf", "authentication", "too many", "slots", "max_wal_senders"];
    superuser_role::is_lockout(error) || signs.iter().any(|sign| error.contains(sign))
}

impl Login {
    pub(super) fn has_live_receiver(&self) -> bool {
        self.receiver.is_some_and(|(_, since)| since.elapsed() >= LIVE_RECEIVER_AGE)
    }

    fn note_receiver(&mut self, pid: Option<u32>) {
        let known = self.receiver.filter(|(known, _)| Some(*known) == pid);
        self.receiver = known.or(pid.map(|pid| (pid, Instant::now())));
    }

    /// Chooses another way for the next attempt.
    fn note_refusal(&mut self, kind: PsqlSessionKind, error: String) {
        let is_about = |database| error.contains(&format!("database \"{database}\""));
        if is_about(SQL_DATABASE) || is_about(FALLBACK_DATABASE) {
            self.uses_fallback = !self.uses_fallback;
        } else {
            self.has_session_ended = kind == PsqlSessionKind::Ordinary;
        }
        self.error = Some(error);
    }
}

impl PostgresAgent {
    pub(super) fn poll_server(&mut self, input: &DesiredState) -> PostgresServerState {
        if self.server.running_pid().is_none() {
            self.close_sessions();
            return PostgresServerState::Stopped;
        }
        let kind = match self.login.has_session_ended {
            true => PsqlSessionKind::Replication,
            false => PsqlSessionKind::for_settings(&self.settings),
        };
        self.session.take_if(|session| session.kind != kind);
        if self.session.is_none() && self.server.accepts_connections() {
            let sockets = &self.directory.sockets;
            let database = if self.login.uses_fallback { FALLBACK_DATABASE } else { SQL_DATABASE };
            self.session =
                PsqlSession::connect(&self.programs, sockets, input.port, kind, database).ok();
        }
        let Some(session) = &mut self.session else {
            self.login.note_receiver(self.server.wal_receiver_pid());
            return PostgresServerState::Unavailable { progress: self.server.replay_progress() };
        };
        match session.poll(&self.settings) {
            Ok(mut poll) if !self.server.is_suspended() => {
                self.unanswered_since = None;
                self.login.error = None;
                self.login.receiver = None;
                poll.is_overridden |= *session
                    .has_reserved_options
                    .get_or_insert_with(|| self.server.has_reserved_options());
                poll.has_loaded_settings &= !poll.is_overridden;
                if poll.in_recovery && self.settings.upstream.is_none() {
                    let timeline = poll.position.timeline;
                    let data = &self.directory.data;
                    poll.has_newer_history =
                        timeline_files::has_newer_timeline_history(data, timeline);
                }
                return PostgresServerState::Available(poll);
            }
            Ok(_) | Err(PsqlQueryError::Pending) => {}
            Err(PsqlQueryError::Ended(output)) => {
                self.session = None;
                if let Some(error) = server_log::login_refusal(&output) {
                    // A server that refuses only its agent does not hang. Any other error, such as
                    // a damaged catalog, also keeps the clients out.
                    let since = self.unanswered_since.unwrap_or_else(Instant::now);
                    self.unanswered_since = (!is_about_access(&error)).then_some(since);
                    self.login.note_refusal(kind, error);
                    self.login.note_receiver(self.server.wal_receiver_pid());
                    return PostgresServerState::Unavailable { progress: 0 };
                }
                self.login.has_session_ended |= kind == PsqlSessionKind::Ordinary;
            }
        }
        self.unanswered_since.get_or_insert_with(Instant::now);
        PostgresServerState::Unavailable { progress: 0 }
    }

    /// Ends the session, so that the next poll logs in as on a server that has just started.
    pub(super) fn log_in_anew(&mut self) {
        self.session = None;
        self.login = Login::default();
    }

    /// Runs a statement in the agent's session, and returns its last line of output.
    pub(super) fn execute_sql(&mut self, statement: &str) -> Result<String, String> {
        let mut session = self.session.take().ok_or("the agent has no session")?;
        let result = session.execute(statement)?;
        self.session = Some(session);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_server_is_not_taken_for_one_that_refuses_its_agent() {
        for (error, expected) in [
            ("database \"postgres\" does not exist", true),
            ("role \"tiebeam\" is not permitted to log in", true),
            ("sorry, too many clients already", true),
            ("Peer authentication failed for user \"tiebeam\"", true),
            ("could not open file \"global/1262\": Permission denied", false),
            ("invalid page in block 0 of relation global/1260", false),
            ("out of memory", false),
        ] {
            assert_eq!(is_about_access(error), expected, "{error}");
        }
    }
}
