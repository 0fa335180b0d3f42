//! Tries a new connection now and then, because the agent's old session proves nothing about it.

use crate::server_log::last_error_line;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);
/// A burst of clients must not page anybody.
const LASTING_FAILURES: u32 = 3;

/// The probe uses a replication connection, so that it takes no client's place. It counts the
/// others instead.
const FREE_CONNECTIONS: &str = "SELECT current_setting('max_connections')::int
    - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0) - count(*)
    FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend'";

#[derive(Default)]
pub(super) struct ConnectionProbe {
    psql: Option<Child>,
    started: Option<Instant>,
    failures: u32,
    cause: Option<String>,
}

fn refusal_of(psql: Child) -> Option<String> {
    let output = psql.wait_with_output().ok()?;
    if output.status.success() {
        let free: i64 = String::from_utf8_lossy(&output.stdout).trim().parse().ok()?;
        let text = "all of max_connections are in use; end idle sessions, or raise it";
        return (free <= 0).then(|| text.to_owned());
    }
    let error = last_error_line(&String::from_utf8_lossy(&output.stderr));
    let error = error.unwrap_or_else(|| "a new connection gets no answer".to_owned());
    // Such a refusal is about the agent's own role, SQL database or kind of connection.
    if super::polling::is_about_access(&error) {
        return None;
    }
    Some(format!("{error}; check the node's memory and its limits on processes and files"))
}

impl ConnectionProbe {
    /// Takes one step, and never waits.
    pub(super) fn advance(&mut self, psql: impl FnOnce() -> Command) {
        let is_due = self.started.get_or_insert_with(Instant::now).elapsed() >= INTERVAL;
        if let Some(mut psql) = self.psql.take_if(|it| is_due || !matches!(it.try_wait(), Ok(None)))
        {
            let _ = psql.kill();
            self.note(refusal_of(psql));
        }
        if is_due {
            self.started = Some(Instant::now());
            let mut psql = psql();
            psql.args(["--command", FREE_CONNECTIONS])
                .stdout(Stdio::piped())
                .stderr(Stdio::piped());
            match psql.spawn() {
                Ok(psql) => self.psql = Some(psql),
                Err(error) => self.note(Some(format!("its user can start no process: {error}"))),
            }
        }
    }

    fn note(&mut self, cause: Option<String>) {
        self.failures = if cause.is_some() { self.failures + 1 } else { 0 };
        self.cause = cause;
    }

    pub(super) fn lasting_refusal(&self) -> Option<String> {
        if self.failures >= LASTING_FAILURES { self.cause.clone() } else { None }
    }
}

impl Drop for ConnectionProbe {
    fn drop(&mut self) {
        if let Some(psql) = &mut self.psql {
            let _ = psql.kill();
            let _ = psql.wait();
        }
    }
}
