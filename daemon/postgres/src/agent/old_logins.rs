//! Ends the superuser's TCP connections that are older than its password. PostgreSQL checks a
//! password only at the login, so the standby of a removed node would otherwise stream for ever.

use super::PostgresAgent;
use crate::copy_from_primary::{BASE_BACKUP, REWIND};
use crate::psql_session::parse_standby_name;
use crate::server_config::{self, PASSWORD_FILE, password_file_text};
use crate::server_log::{append_agent_log, unix_time_us};
use crate::server_process::send_signal;
use crate::superuser_role;
use nix::sys::signal::Signal;
use ring::digest;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_proto::canonical::hex;

/// A login that is under way shows only once it has ended. PostgreSQL allows it a minute.
const SLOW_LOGIN_US: i64 = 120_000_000;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Password {
    sha256: String,
    /// When the server took this password. `None` once no older connection is left.
    since_us: Option<i64>,
}

/// A file keeps the password's age, because the server outlives the agent.
pub(super) struct OldLogins {
    file: PathBuf,
    password: Password,
}

impl OldLogins {
    /// Without its own file, this takes the password of `pgpass`, or else that of a new instance.
    /// A password is given as the text of that file.
    pub(super) fn open(root: &Path, password: &str) -> OldLogins {
        let file = root.join("password.json");
        let bytes = std::fs::read(&file).unwrap_or_default();
        let mut logins =
            OldLogins { password: serde_json::from_slice(&bytes).unwrap_or_default(), file };
        if logins.password.sha256.is_empty() {
            let used = std::fs::read_to_string(root.join(PASSWORD_FILE));
            logins.note(used.as_deref().unwrap_or(password));
        }
        logins
    }

    /// Notes the password that the server has now. Returns whether it had another one before.
    fn note(&mut self, password: &str) -> bool {
        let sha256 = hex(digest::digest(&digest::SHA256, password.as_bytes()).as_ref());
        if sha256 == self.password.sha256 {
            return false;
        }
        let is_replaced = !self.password.sha256.is_empty();
        self.password = Password { sha256, since_us: is_replaced.then(unix_time_us) };
        self.save();
        is_replaced
    }

    fn save(&self) {
        // On a full disk, this agent still knows the age from memory.
        let text = serde_json::to_string(&self.password).unwrap_or_default();
        let _ = server_config::replace_if_different(&self.file, &text);
    }
}

#[derive(Deserialize)]
struct Connection {
    pid: u32,
    name: String,
    is_stream: bool,
    is_old: bool,
}

/// Selects from connections that are sorted by age, oldest first. A member's standby keeps its
/// newest stream, because commits wait for it, and its own agent renews it. A copy does not name
/// its node, so it may go on while a member has no stream.
fn pids_to_end(connections: &[Connection], members: &BTreeSet<u32>) -> Vec<u32> {
    let streams = connections.iter().filter(|it| it.is_stream);
    let named = streams.filter_map(|it| Some((parse_standby_name(&it.name)?.0, it.pid)));
    let newest: BTreeMap<u32, u32> = named.filter(|(node, _)| members.contains(node)).collect();
    let may_copy = newest.len() < members.len();
    let is_spared = |it: &Connection| {
        newest.values().any(|pid| *pid == it.pid)
            || may_copy && [REWIND, BASE_BACKUP].contains(&it.name.as_str())
    };
    connections.iter().filter(|it| it.is_old && !is_spared(it)).map(|it| it.pid).collect()
}

impl PostgresAgent {
    /// Call this when the server is known to have the password of `input`.
    pub(super) fn note_password(&mut self, input: &DesiredState) {
        // The new stream needs the new password in that file.
        let is_stored = server_config::write_password_file(&self.directory, input).is_ok();
        if self.old_logins.note(&password_file_text(input)) && is_stored {
            let receiver = self.server.wal_receiver_pid();
            receiver.into_iter().for_each(|pid| send_signal(pid, Signal::SIGTERM));
        }
    }

    pub(super) fn end_old_logins(&mut self, input: &DesiredState) -> Result<(), String> {
        let Some(since_us) = self.old_logins.password.since_us else { return Ok(()) };
        let found = self.execute_sql(&format!(
            "SELECT coalesce(jsonb_agg(jsonb_build_object(
                'pid', pid, 'name', application_name, 'is_stream', backend_type = 'walsender',
                'is_old', backend_start < to_timestamp({since_us} / 1e6)) ORDER BY backend_start),
                '[]')
            FROM pg_stat_get_activity(NULL)
            WHERE client_addr IS NOT NULL AND usesysid = (SELECT oid FROM pg_authid WHERE {})",
            superuser_role::is_own_row()
        ))?;
        let connections: Vec<Connection> =
            serde_json::from_str(&found).map_err(|error| error.to_string())?;
        let is_primary = input.spec.failover.primary == Some(input.spec.node);
        let others = input.hosts.keys().copied().filter(|it| is_primary && *it != input.spec.node);
        let pids = pids_to_end(&connections, &others.collect());
        if !pids.is_empty() {
            self.execute_sql(&format!(
                "SELECT count(pg_terminate_backend(pid)) FROM unnest(ARRAY{pids:?}) pid"
            ))?;
            let text = format!("ended connections with the old superuser password: {pids:?}");
            append_agent_log(&self.directory.logs, &text);
        }
        if unix_time_us() > since_us + SLOW_LOGIN_US && !connections.iter().any(|it| it.is_old) {
            self.old_logins.password.since_us = None;
            self.old_logins.save();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_connections_end_unless_a_member_needs_them() {
        let stream = |name| (name, true, true);
        let session = |name| (name, false, true);
        type Row = (&'static str, bool, bool);
        let table: [(&[Row], &[u32]); 8] = [
            (&[stream("n12.3"), stream("n13.3"), stream("n14.3")], &[2]),
            (&[stream("n12.3"), ("n12.3", true, false)], &[0]),
            (&[stream("n12"), stream("n12.3")], &[0]),
            (&[session("n12.3"), session("psql"), ("psql", false, false)], &[0, 1]),
            (&[stream("n12.3"), stream(BASE_BACKUP), session(REWIND)], &[]),
            (&[stream("n12.3"), stream("n13.3"), stream(BASE_BACKUP), session(REWIND)], &[2, 3]),
            (&[stream("pg_receivewal")], &[0]),
            (&[], &[]),
        ];
        for (rows, ended) in table {
            let connections = Vec::from_iter((0..).zip(rows).map(|(pid, row)| Connection {
                pid,
                name: row.0.to_owned(),
                is_stream: row.1,
                is_old: row.2,
            }));
            assert_eq!(pids_to_end(&connections, &[12, 13].into()), ended, "{rows:?}");
        }
    }

    #[test]
    fn the_next_agent_knows_that_the_password_is_new() {
        let root = tempfile::tempdir().unwrap();
        assert!(!OldLogins::open(root.path(), "first").note("first"));
        assert_eq!(OldLogins::open(root.path(), "second").password.since_us, None);
        assert!(OldLogins::open(root.path(), "second").note("second"));
        let mut next = OldLogins::open(root.path(), "second");
        assert!(!next.note("second") && next.password.since_us.is_some());
    }

    #[test]
    fn a_node_that_returns_upgraded_knows_its_old_password() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join(PASSWORD_FILE), "old").unwrap();
        assert!(OldLogins::open(root.path(), "new").note("new"));
    }
}
