//! Gives recovered data the name and the owner's password of the database that it is restored into.
//!
//! Users may have changed anything in the backup. A step that is impossible is a warning, because
//! the data is still worth having.

use super::Restore;
use super::sandbox::Links;
use crate::initial_data_directory::{password_literal, single_user_value};
use crate::{server_log, superuser_role, warn};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::process::Command;
use tiebeam_databases::config::OWNER_ROLE;

/// The SQL databases in which a session is tried. Single-user mode may enter `template0`.
const SESSION_DATABASES: [&str; 3] = ["postgres", "template1", "template0"];

#[derive(Deserialize)]
pub(super) struct Contents {
    /// Whether each SQL database is valid, by name.
    databases: BTreeMap<String, bool>,
    has_owner: bool,
    prepared: Vec<String>,
    subscriptions: Vec<String>,
}

impl Contents {
    pub(super) fn has_invalid_database(&self) -> bool {
        self.databases.values().any(|is_valid| !is_valid)
    }
}

impl Restore<'_> {
    /// Runs one statement a line. Returns the server's output, and the errors of the statements.
    fn run_statements(
        &self,
        server: impl Fn() -> Result<Command, String>,
        statements: &str,
    ) -> Result<(String, Vec<String>), String> {
        let mut failure = None;
        for database in SESSION_DATABASES {
            let mut server = server()?;
            // A prepared transaction keeps its locks for ever.
            server.args(["--exit_on_error=off", "--lock_timeout=1s", database]);
            let output = self.run_confined(&mut server, statements, Links::Denied)?;
            let log = String::from_utf8_lossy(&output.stderr);
            if output.status.success() {
                let errors = log.lines().filter_map(|line| line.split_once("ERROR:  "));
                let errors = errors.map(|(_, error)| error.to_owned()).collect();
                return Ok((String::from_utf8_lossy(&output.stdout).into_owned(), errors));
            }
            failure = failure.or(server_log::last_error_line(&log));
        }
        Err(format!("postgres: {}", failure.as_deref().unwrap_or("it ended without an error")))
    }

    pub(super) fn read_contents(&self) -> Result<Contents, String> {
        // An interrupted `DROP DATABASE` leaves the limit -2.
        let query = format!(
            "SELECT jsonb_build_object(\
             'databases', (SELECT json_object_agg(datname, datconnlimit <> -2) FROM pg_database), \
             'has_owner', to_regrole('{OWNER_ROLE}') IS NOT NULL, \
             'subscriptions', ARRAY(SELECT subname FROM pg_subscription ORDER BY 1), \
             'prepared', ARRAY(SELECT gid FROM pg_prepared_xacts ORDER BY prepared)) AS contents\n"
        );
        let (printed, errors) =
            self.run_statements(|| self.server_command(&["--single"], None), &query)?;
        single_user_value(&printed)
            .and_then(|json| serde_json::from_str(json).ok())
            .ok_or_else(|| format!("postgres: its catalogs cannot be read: {}", errors.join("; ")))
    }

    pub(super) fn adopt(&self, contents: &Contents) -> Result<(), String> {
        let run = |statements: String| {
            let server = || self.server_command(&["--single"], Some(contents.prepared.len()));
            self.run_statements(server, &statements).map(|(_, errors)| errors)
        };
        let password = password_literal(&self.options.seed);
        let owner = if contents.has_owner {
            format!("ALTER ROLE {OWNER_ROLE} PASSWORD {password}")
        } else {
            warn(&format!("the backup has no role {OWNER_ROLE}: it is created, and owns nothing"));
            format!("CREATE ROLE {OWNER_ROLE} LOGIN CREATEDB CREATEROLE PASSWORD {password}")
        };
        for error in run(format!("{}\n{owner}\n", superuser_role::repair_statement()))? {
            warn(&format!("{OWNER_ROLE} may have the password that it had in the backup: {error}"));
        }
        let source = &self.options.source;
        let target = &self.options.seed.database;
        if source != target && contents.databases.contains_key(source) {
            let quoted = source.replace('"', "\"\"");
            for error in run(format!("ALTER DATABASE \"{quoted}\" RENAME TO \"{target}\"\n"))? {
                warn(&format!(
                    "the SQL database keeps the name {source}; use it in `connect`: {error}"
                ));
            }
        } else if !contents.databases.contains_key(target) {
            let names = contents.databases.keys().map(String::as_str);
            let names = Vec::from_iter(names.filter(|name| !name.starts_with("template")));
            warn(&format!(
                "the backup has no SQL database {source}; use one of these in `connect`: {:.300}",
                names.join(", ")
            ));
        }
        warn_about_leftovers(contents);
        self.settle_subscriptions(&contents.subscriptions, run)
    }

    /// A publisher's slot sends each row once, so a copy must not read or drop the original's.
    fn settle_subscriptions(
        &self,
        names: &[String],
        run: impl Fn(String) -> Result<Vec<String>, String>,
    ) -> Result<(), String> {
        if names.is_empty() {
            return Ok(());
        }
        let names = names.join(", ");
        if self.options.is_in_place() {
            warn(&format!(
                "the subscriptions {names:.300} are missing the rows that came after the restored \
                 time, and their publishers do not send them again: copy those rows, or subscribe \
                 anew"
            ));
            return Ok(());
        }
        let detach = "UPDATE pg_subscription SET subenabled = false, subslotname = NULL\n";
        if let Some(error) = run(detach.to_owned())?.pop() {
            return Err(format!("the subscriptions {names:.300} cannot be disabled: {error}"));
        }
        warn(&format!(
            "the subscriptions {names:.300} are disabled, so that they take no rows from the \
             original. If this database replaces it, run ALTER SUBSCRIPTION with SET (slot_name = \
             …), and then with ENABLE"
        ));
        Ok(())
    }
}

fn warn_about_leftovers(contents: &Contents) {
    if !contents.prepared.is_empty() {
        warn(&format!(
            "these transactions are prepared, and keep their locks until COMMIT PREPARED or \
             ROLLBACK PREPARED: {:.300}",
            contents.prepared.join(", ")
        ));
    }
    for (name, _) in contents.databases.iter().filter(|(_, is_valid)| !**is_valid) {
        warn(&format!(
            "the SQL database {name} was being dropped, and is invalid: restore an earlier time"
        ));
    }
}
