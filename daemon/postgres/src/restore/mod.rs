//! Restores a backup into a staging directory (the seed), and replays its WAL.
//!
//! The recovering server admits no session, archives nothing and starts no worker. The
//! instance's own data is not touched.

mod adoption;
mod recovery;
mod replay_server;
mod sandbox;

use crate::control_file::PostgresControlFile;
use crate::initial_data_directory::private_server_command;
use crate::instance_directory::{PostgresInstanceDirectory, remove_tree};
use crate::pgbackrest::{self, PgBackRestRunner};
use crate::programs::PostgresBinDirectory;
use crate::space_guard::SpaceGuard;
use crate::{format_path_error, tablespaces, warn};
use sandbox::Links;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use tiebeam_databases::backup_upgrade_node_requests::{
    DatabaseRecoveryTarget, DatabaseRestoreOptions, DatabaseRestoreResult,
};

/// The least room for prepared transactions in a recovery. The WAL can have more of them than the
/// backup's own limit, if that was raised later.
const PREPARED_TRANSACTIONS_MIN: usize = 1024;

struct Restore<'a> {
    programs: &'a PostgresBinDirectory,
    pgbackrest: &'a PgBackRestRunner,
    options: &'a DatabaseRestoreOptions,
    data: &'a Path,
    tablespaces: &'a Path,
    space: SpaceGuard,
}

pub(crate) fn restore_to_staging(
    directory: &PostgresInstanceDirectory,
    programs: &PostgresBinDirectory,
    pgbackrest: &PgBackRestRunner,
    options: &DatabaseRestoreOptions,
) -> Result<DatabaseRestoreResult, String> {
    let tablespaces = &tablespaces::new_directory(&directory.root);
    let restored = directory.build_staged_data_directory(&options.seed.job, |data| {
        Restore { programs, pgbackrest, options, data, tablespaces, space: directory.space_guard() }
            .run()
    });
    match restored {
        // The directory stays if it has a tablespace.
        Ok(_) => drop(fs::remove_dir(tablespaces)),
        Err(_) => drop(remove_tree(tablespaces)),
    }
    restored
}

impl Restore<'_> {
    fn run(&self) -> Result<DatabaseRestoreResult, String> {
        self.copy_backup()?;
        let mut last_commit = self.recover()?;
        let mut contents = self.read_contents()?;
        // PostgreSQL stops before the first commit after the time. `DROP DATABASE` has removed its
        // files by then, because that precedes its commit.
        let is_time = matches!(self.options.target, DatabaseRecoveryTarget::Time(_));
        if let Some(time) = last_commit.filter(|_| is_time && contents.has_invalid_database()) {
            self.copy_backup()?;
            last_commit = self.recover_through_commit(time)?;
            contents = self.read_contents()?;
            if last_commit != Some(time) {
                warn(&format!("commits up to {} may be missing", time.to_rfc3339()));
            }
        }
        self.adopt(&contents)?;
        let synced = fs::File::open(self.data).and_then(|data| Ok(rustix::fs::syncfs(data)?));
        synced.map_err(format_path_error("sync", self.data))?;
        tablespaces::warn_about_long_paths(self.tablespaces);
        let timeline = PostgresControlFile::read(self.data, self.programs)?.timeline();
        Ok(DatabaseRestoreResult {
            timeline: timeline.ok_or("the data has no timeline")?,
            last_commit: last_commit.map(|time| time.to_rfc3339()),
        })
    }

    /// Replaces the staged files by those of the backup.
    fn copy_backup(&self) -> Result<(), String> {
        for path in [self.data, self.tablespaces] {
            remove_tree(path)?;
            fs::create_dir(path).map_err(format_path_error("create", path))?;
        }
        let mut restore = self.pgbackrest.stanza_command("restore", &self.options.archive);
        restore.arg(format!("--pg1-path={}", self.data.display()));
        restore.arg(format!("--tablespace-map-all={}", self.tablespaces.display()));
        // Retry only once. pgBackRest waits 15 s before its second retry, and no retry can repair a
        // corrupt file.
        restore.args([&format!("--set={}", self.options.label), "--type=none", "--job-retry=1"]);
        pgbackrest::check_output(&self.run_confined(&mut restore, "", Links::Allowed)?)?;
        for name in ["recovery.signal", "postgresql.auto.conf"] {
            let path = self.data.join(name);
            fs::File::create(&path).map_err(format_path_error("create", &path))?;
        }
        Ok(())
    }

    /// The command for a server, with limits that suffice for the data.
    /// Without a number of prepared transactions, it has room for all that the WAL may have.
    fn server_command(
        &self,
        mode: &[&str],
        prepared_transactions: Option<usize>,
    ) -> Result<Command, String> {
        let seed = &self.options.seed;
        let mut server = private_server_command(self.programs, self.data, seed, mode)?;
        let limits = PostgresControlFile::read(self.data, self.programs)?;
        server.args(limits.limit_override_options(&seed.parameters));
        let prepared_transactions = prepared_transactions
            .unwrap_or_else(|| limits.max_prepared_transactions().max(PREPARED_TRANSACTIONS_MIN));
        let configured = seed.parameters.get("max_prepared_transactions");
        let limit = configured.and_then(|text| text.parse().ok()).unwrap_or(0);
        server.arg(format!("--max_prepared_transactions={}", prepared_transactions.max(limit)));
        // The other types of shared memory have files outside the data directory.
        server.arg("--dynamic_shared_memory_type=mmap");
        // A restore that is interrupted begins anew, so one sync at its end is enough.
        server.args(["--fsync=off", "--wal_keep_size=0", "--wal_recycle=off"]);
        server.args([
            "--log_timezone=UTC",
            "--log_min_messages=warning",
            "--client_min_messages=log",
        ]);
        Ok(server)
    }

    fn run_confined(
        &self,
        command: &mut Command,
        input: &str,
        links: Links,
    ) -> Result<Output, String> {
        self.confine(links, || self.space.run(command, input, &mut |_| {}))
    }

    fn confine(
        &self,
        links: Links,
        program: impl FnOnce() -> Result<Output, String> + Send,
    ) -> Result<Output, String> {
        let scratch = [self.tablespaces, self.pgbackrest.private.path()];
        sandbox::run(self.data, &scratch, links, program)
    }
}
