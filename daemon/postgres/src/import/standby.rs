//! The copy while it runs as the source's standby.

use super::Import;
use super::source::{Connection, MD5_ROLES, SESSION_OPTIONS, run_sql};
use crate::control_file::PostgresControlFile;
use crate::server_config::{quote_connection_value as quote, render_parameters};
use crate::server_process::PostmasterProcess;
use crate::{format_path_error, server_log, warn};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tiebeam_databases::import::{SLOT, Source, describe_md5_roles};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The copy has caught up if it reaches the source's position within this time.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(2);
/// The port only names a socket in a private directory.
const PORT: &str = "1023";
const LOG: &str = "postgresql.log";

pub(super) struct Standby<'a> {
    import: &'a Import<'a>,
    server: PostmasterProcess,
    conninfo: String,
}

/// The log's errors after which the copy can never follow again.
const DEAD_ENDS: [(&str, &str); 3] = [
    (
        "forked off current database system timeline",
        "the source has failed over to a standby that was behind the copy. Begin anew after \
         `abort: true`",
    ),
    (
        "has already been removed",
        "the source has removed WAL that the copy needs. Begin anew after `abort: true`; Patroni \
         drops the slot unless its `ignore_slots` names it",
    ),
    (
        "for Tablespace/CREATE",
        "a tablespace was created on the source. Drop it, and begin anew after `abort: true`",
    ),
];

impl<'a> Standby<'a> {
    pub(super) fn start(import: &'a Import<'a>, source: &Connection<'_>) -> Result<Self, String> {
        let Import { programs, data, folder, .. } = import;
        source.ensure_slot()?;
        let private = source.private.path();
        let write = |path: PathBuf, text: &str| {
            fs::write(&path, text).map_err(format_path_error("write", &path))
        };
        write(private.join("pg_hba.conf"), "local all all trust\n")?;
        write(data.join("standby.signal"), "")?;
        let own = [
            ("hba_file", &*private.join("pg_hba.conf").to_string_lossy().into_owned()),
            ("ident_file", "/dev/null"),
            ("lc_messages", "C"),
            ("listen_addresses", ""),
            ("port", PORT),
            ("primary_conninfo", &source.conninfo),
            ("primary_slot_name", SLOT),
            ("unix_socket_directories", &format!("\"{}\"", private.display())),
            // The search for the source's last record reads WAL that has been replayed.
            ("wal_keep_size", "256MB"),
            ("wal_receiver_timeout", "30s"),
        ]
        .map(|(name, value)| (name, value.to_owned()));
        let chosen = import.request.seed.parameters.iter().map(|(name, it)| (&**name, &**it));
        let own = own.iter().map(|(name, value)| (*name, &**value));
        write(data.join("postgresql.conf"), &render_parameters(chosen.chain(own)))?;
        // Replay would follow a new tablespace's path, which may hold the source's own files.
        set_tablespace_mode(data, 0o500)?;
        let control = PostgresControlFile::read(data, programs)?;
        let mut command = programs.command("postgres");
        command
            .arg("-D")
            .arg(data)
            .args(control.limit_override_options(&import.request.seed.parameters));
        command.args(control.wal_senders_option());
        let log = folder.join(LOG);
        command.stderr(File::create(&log).map_err(format_path_error("create", &log))?);
        let _ = fs::remove_file(data.join("postmaster.pid"));
        let child = source.with_password(&mut command).spawn();
        let child = child.map_err(format_path_error("start PostgreSQL in", data))?;
        let host = quote(&private.to_string_lossy());
        let conninfo = format!("host={host} port={PORT} dbname={}", quote(&source.database));
        Ok(Standby { import, server: PostmasterProcess::of_child(data, child), conninfo })
    }

    fn query_as(&self, role: &str, sql: &str) -> Result<String, String> {
        let mut psql =
            self.import.programs.psql(&format!("{} user={}", self.conninfo, quote(role)));
        run_sql(psql.env("PGOPTIONS", SESSION_OPTIONS), sql)
    }

    /// The end of the replayed WAL. `None` while the copy accepts no session.
    pub(super) fn replayed(&self) -> Option<u64> {
        let query = "SELECT pg_last_wal_replay_lsn() - '0/0'";
        self.query_as(&self.import.login.0, query).ok()?.parse().ok()
    }

    /// The process that receives WAL. A new connection to the source has a new one.
    pub(super) fn receiver(&self) -> Option<u32> {
        self.server.wal_receiver_pid()
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.import.folder.join(LOG)).unwrap_or_default()).into()
    }

    fn last_error(&self) -> String {
        server_log::last_error_line(&self.log()).unwrap_or_else(|| "it logs no error".to_owned())
    }

    pub(super) fn check_is_running(&mut self) -> Result<(), String> {
        self.import.directory.space_guard().check()?;
        let is_running = self.server.running_pid().is_some();
        let log = self.log();
        match DEAD_ENDS.iter().find(|(sign, _)| log.contains(sign)) {
            Some((_, why)) => Err((*why).to_owned()),
            None if log.contains("insufficient parameter settings") => {
                Err("the source has raised a limit such as max_connections: call again".to_owned())
            }
            None if is_running => Ok(()),
            None => Err(format!("the copy has ended: {}", self.last_error())),
        }
    }

    /// Returns the bytes that the copy is behind in the end.
    pub(super) fn catch_up(&mut self, source: &Connection<'_>) -> Result<u64, String> {
        let flushed = || {
            let row = source.query("SELECT pg_current_wal_flush_lsn() - '0/0'")?;
            row.parse::<u64>().map_err(|_| "the source has no WAL position".to_owned())
        };
        let is_connected =
            format!("SELECT active FROM pg_replication_slots WHERE slot_name = '{SLOT}'");
        let timeout = Duration::from_secs(self.import.request.timeout_s);
        let mut goal = (flushed()?, Instant::now());
        let mut progress = ((None, 0), Instant::now());
        loop {
            self.check_is_running()?;
            let replayed = self.replayed();
            let took = goal.1.elapsed();
            if replayed >= Some(goal.0) && source.query(&is_connected)? == "t" {
                let now = flushed()?;
                if took < CAUGHT_UP_WITHIN {
                    return Ok(now.saturating_sub(self.replayed().unwrap_or(goal.0)));
                }
                goal = (now, Instant::now());
            }
            let seen = (replayed, self.server.replay_progress());
            if seen != progress.0 {
                progress = (seen, Instant::now());
            } else if progress.1.elapsed() > timeout {
                let seconds = timeout.as_secs();
                return Err(format!(
                    "the copy has not moved for {seconds} s: {}",
                    self.last_error()
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The copy trusts its socket, so the first superuser can read what the source has refused.
    pub(super) fn warn_of_md5_roles(&self, source: &Source) {
        let row = self.query_as(&source.bootstrap_role, MD5_ROLES).unwrap_or_default();
        let roles: Vec<String> = serde_json::from_str(&row).unwrap_or_default();
        if !roles.is_empty() && source.md5_roles.is_empty() {
            warn(&describe_md5_roles(&roles));
        }
    }

    pub(super) fn stop(mut self) -> Result<(), String> {
        self.server.stop_cleanly()
    }
}

impl Drop for Standby<'_> {
    fn drop(&mut self) {
        let _ = self.server.stop_and_wait();
    }
}

pub(super) fn set_tablespace_mode(data: &Path, mode: u32) -> Result<(), String> {
    let links = data.join("pg_tblspc");
    fs::set_permissions(&links, Permissions::from_mode(mode))
        .map_err(format_path_error("change the mode of", &links))
}
