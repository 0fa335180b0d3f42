//! Copies an instance's data into a newer major version of PostgreSQL, by `pg_upgrade`.
//!
//! The old data directory stays usable, whether or not the upgrade succeeds.

use crate::control_file::PostgresControlFile;
use crate::disk_monitor::directory_size_bytes;
use crate::initial_data_directory::initdb;
use crate::instance_directory::PostgresInstanceDirectory;
use crate::pgbackrest::{PgBackRestRunner, run_pgbackrest};
use crate::programs::{PostgresBinDirectory, run_and_capture, shell_quote_path};
use crate::server_process::PostmasterProcess;
use crate::space_guard::{Ended, SpaceGuard};
use crate::{format_path_error, import, server_config, upgrade_catalogs};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use tiebeam_databases::backup_upgrade_node_requests::{
    BackupRepositoryConnection, PgUpgradeCheckResult, PgUpgradeOptions,
};
use tiebeam_databases::config::SUPERUSER_ROLE;
use tiebeam_databases::node_requests::DatabaseNodeSettings;

/// The port of the temporary new-version server that `pg_upgrade` starts. It only forms the name of
/// a unix socket in a private directory, so it cannot conflict with another server.
const NEW_SERVER_PORT: &str = "1023";
/// The time in which a server that a killed `pg_upgrade` has just started writes its pid file.
const SERVER_START_TIME: std::time::Duration = std::time::Duration::from_secs(2);
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

pub(crate) struct PostgresMajorUpgrade<'a> {
    settings: &'a DatabaseNodeSettings,
    options: &'a PgUpgradeOptions,
    /// The instance's directory.
    root: PathBuf,
    old_programs: PostgresBinDirectory,
    new_programs: PostgresBinDirectory,
}

impl<'a> PostgresMajorUpgrade<'a> {
    pub(crate) fn new(
        settings: &'a DatabaseNodeSettings,
        volume: &Path,
        options: &'a PgUpgradeOptions,
    ) -> Result<PostgresMajorUpgrade<'a>, String> {
        Ok(PostgresMajorUpgrade {
            settings,
            options,
            root: volume.join(&options.instance.directory),
            old_programs: PostgresBinDirectory::find(settings, options.instance.version)?,
            new_programs: PostgresBinDirectory::find(settings, options.seed.version)?,
        })
    }

    /// Runs `pg_upgrade --check` on the primary's data, and estimates the disk space that the
    /// upgrade needs. The primary may be running.
    pub(crate) fn check(&self) -> Result<PgUpgradeCheckResult, String> {
        let version = fs::read_to_string(self.root.join("data/PG_VERSION")).unwrap_or_default();
        if version.trim().parse() == Ok(self.options.seed.version) {
            let last_line = "The data has this version already".to_owned();
            return Ok(PgUpgradeCheckResult {
                needed_bytes: 0,
                last_line,
                is_upgraded: true,
                backup_obstacle: None,
                subscriptions: Vec::new(),
                warnings: Vec::new(),
            });
        }
        let scratch =
            tempfile::tempdir_in(&self.root).map_err(format_path_error("write to", &self.root))?;
        let last_line = self.run_pg_upgrade(&scratch.path().join("data"), None)?;
        let needed_bytes = directory_size_bytes(&self.root.join("data/base"));
        let backup_obstacle = self.find_backup_obstacle(scratch.path());
        let config = self.write_server_config(scratch.path())?;
        let data = self.root.join("data");
        let old = &self.old_programs;
        let subscriptions = upgrade_catalogs::subscription_warnings(old, &data, &config);
        let warnings =
            Vec::from_iter(upgrade_catalogs::predefined_role_warning(old, &data, &config));
        Ok(PgUpgradeCheckResult {
            needed_bytes,
            last_line,
            is_upgraded: false,
            backup_obstacle,
            subscriptions,
            warnings,
        })
    }

    /// Tries pgBackRest on the new version's empty data directory in `scratch`.
    fn find_backup_obstacle(&self, scratch: &Path) -> Option<String> {
        let url = format!("file://{}", scratch.display());
        let store = BackupRepositoryConnection { url, ..BackupRepositoryConnection::default() };
        let pgbackrest = PgBackRestRunner::new_in(scratch, self.settings, &store).ok()?;
        let mut create = pgbackrest.stanza_command("stanza-create", "check");
        create.arg("--no-online").arg(format!("--pg1-path={}", scratch.join("data").display()));
        let error = run_pgbackrest(&mut create).err()?;
        pgbackrest.explain_version_error(&error, self.new_programs.version())
    }

    pub(crate) fn upgrade(&self, directory: &PostgresInstanceDirectory) -> Result<(), String> {
        if PostgresControlFile::read(&directory.data, &self.old_programs)?.state() != "shut down" {
            return Err("the primary was not shut down cleanly: run db_start, then db_stop".into());
        }
        let job = &self.options.seed.job;
        directory.build_staged_data_directory(job, |new| {
            self.run_pg_upgrade(new, Some(&directory.space_guard()))?;
            if self.old_programs.version() < 16 {
                upgrade_catalogs::grant_ordinary_roles(&self.new_programs, new, &self.options.seed);
            }
            Ok(())
        })
    }

    /// Creates the data directory `new`, runs `pg_upgrade`, and returns its last line. Without a
    /// guard for the copy, it only checks.
    fn run_pg_upgrade(&self, new: &Path, space: Option<&SpaceGuard>) -> Result<String, String> {
        let imported_role = import::bootstrap_role(&self.root.join("data"));
        let role = imported_role.as_deref().unwrap_or(SUPERUSER_ROLE);
        // `pg_upgrade` gives the new data the locale of the old.
        initdb(&self.new_programs, new, [None; 2], role)?;
        imported_role.iter().try_for_each(|role| import::note_bootstrap_role(new, role))?;
        // Create a private directory for the temporary servers' unix sockets. Only the database's
        // system user can enter it, so connections through those sockets need no password.
        let private =
            tempfile::tempdir().map_err(format_path_error("write to", &std::env::temp_dir()))?;
        let config = self.write_server_config(private.path())?;
        let server_options = format!("-c config_file={}", shell_quote_path(&config));
        let mut command = self.new_programs.command("pg_upgrade");
        command.current_dir(private.path()).arg("--socketdir").arg(private.path());
        command.arg("--old-bindir").arg(self.old_programs.directory());
        command.arg("--new-bindir").arg(self.new_programs.directory());
        command.arg("--old-datadir").arg(self.root.join("data")).arg("--new-datadir").arg(new);
        command.args(["--old-options", &server_options, "--new-options", &server_options]);
        command.args(["--old-port", &self.options.instance.port.to_string()]);
        command.args(["--new-port", NEW_SERVER_PORT, "--username", role]);
        let Ended { output, full_disk } = match space {
            Some(space) => space.watch(&mut command, &mut |_| std::thread::sleep(POLL_INTERVAL))?,
            None => Ended { output: run_and_capture(command.arg("--check"), "")?, full_disk: None },
        };
        let printed = String::from_utf8_lossy(&output.stdout);
        if output.status.success() {
            if printed.contains("extensions that should be updated") {
                crate::warn("pg_upgrade: some extensions have newer versions: use ALTER EXTENSION");
            }
            return Ok(printed
                .trim()
                .lines()
                .last()
                .unwrap_or_default()
                .trim_matches('*')
                .to_owned());
        }
        if output.status.code().is_none() {
            std::thread::sleep(SERVER_START_TIME);
        }
        for data in [&self.root.join("data"), new] {
            stop_leftover_server(data, private.path())?;
        }
        Err(full_disk.unwrap_or_else(|| describe_failure(&output, new)))
    }

    fn write_server_config(&self, private: &Path) -> Result<PathBuf, String> {
        let rules = private.join("pg_hba.conf");
        fs::write(&rules, "local all all trust\n").map_err(format_path_error("write", &rules))?;
        let rules = rules.to_string_lossy();
        // Versions before 17 refuse `transaction_timeout`, so it cannot be overridden.
        let chosen = self.options.seed.parameters.iter();
        let chosen = chosen.filter(|(name, _)| *name != "transaction_timeout");
        let chosen = chosen.map(|(name, value)| (name.as_str(), value.as_str()));
        // These servers do not archive, and would remove the WAL that still waits for the archive.
        let all_wal = i32::MAX.to_string();
        let own = [
            ("hba_file", &*rules),
            ("wal_keep_size", &all_wal),
            ("ident_file", "/dev/null"),
            ("statement_timeout", "0"),
        ];
        let config = private.join("postgresql.conf");
        fs::write(&config, server_config::render_parameters(chosen.chain(own)))
            .map_err(format_path_error("write", &config))?;
        Ok(config)
    }
}

/// Stops the server in `data` if `pg_upgrade` started it, which its socket directory shows.
fn stop_leftover_server(data: &Path, sockets: &Path) -> Result<(), String> {
    let mut server = PostmasterProcess::adopt(data);
    match server.socket() {
        Some((directory, _)) if directory == sockets => server.stop_and_wait(),
        _ => Ok(()),
    }
}

/// Builds an error message from `pg_upgrade`'s output. Paths of report files in the output are
/// replaced by the files' content, which lists the offending objects.
fn describe_failure(output: &Output, new: &Path) -> String {
    if output.status.code().is_none() {
        return format!(
            "pg_upgrade was killed by {}, and the old data is unchanged",
            output.status
        );
    }
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    let last_passed = printed.rfind(" ok\n").map_or(0, |at| at + 4);
    let words = printed.get(last_passed..).unwrap_or_default().split_whitespace();
    let words =
        words.map(|word| match word.ends_with(".txt") && Path::new(word).starts_with(new) {
            true => fs::read_to_string(word).unwrap_or_default(),
            false => word.to_owned(),
        });
    let text = Vec::from_iter(words).join(" ");
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    format!("pg_upgrade: {text:.1500}")
}
