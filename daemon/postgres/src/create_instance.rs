//! Creates the empty data directory of a database: `initdb`, the owner's role and the SQL database.

use crate::instance_directory::PostgresInstanceDirectory;
use crate::programs::{PostgresPrograms, run_checked_for_stdout};
use crate::psql_session::sql_literal;
use crate::{format_path_error, server_config};
use std::path::Path;
use std::process::Command;
use tiebeam_databases::database_config::{OWNER_ROLE, SUPERUSER_ROLE};
use tiebeam_databases::volume_node_requests::NewDataDirectoryOptions;

/// Keeps the statement with the password out of the output.
const SINGLE_USER_OPTIONS: [&str; 9] = [
    "--exit_on_error=on",
    "--log_statement=none",
    "--log_min_error_statement=panic",
    "--log_min_duration_statement=-1",
    "--log_min_duration_sample=-1",
    "--log_transaction_sample_rate=0",
    "--pg_stat_statements.track=none",
    "--password_encryption=scram-sha-256",
    "--standard_conforming_strings=on",
];

pub(crate) fn initdb(programs: &PostgresPrograms, data: &Path) -> Result<(), String> {
    let mut initdb = programs.command("initdb");
    initdb.arg("--pgdata").arg(data).args(["--username", SUPERUSER_ROLE, "--auth=reject"]);
    // With the collation C, no upgrade of the C library can corrupt an index.
    initdb.args(["--data-checksums", "--encoding=UTF8", "--locale=C", "--no-instructions"]);
    run_checked_for_stdout(&mut initdb, "").map(drop).map_err(|error| format!("initdb: {error}"))
}

/// A server without connections in `data`. It has the user's parameters, which proves that it
/// starts with them. The caller adds options and the database's name.
pub(crate) fn single_user_command(
    programs: &PostgresPrograms,
    data: &Path,
    options: &NewDataDirectoryOptions,
) -> Result<Command, String> {
    // Instances read another file, so this one may stay.
    let config = data.join("postgresql.conf");
    let parameters = options.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    std::fs::write(&config, server_config::render_parameters(parameters))
        .map_err(format_path_error("write", &config))?;
    let mut server = programs.command("postgres");
    server.arg("--single").arg("-D").arg(data).args(SINGLE_USER_OPTIONS);
    Ok(server)
}

/// The owner's password in SQL.
pub(crate) fn password_literal(options: &NewDataDirectoryOptions) -> String {
    options.admin_password.as_deref().map_or("NULL".to_owned(), sql_literal)
}

/// Leaves a stopped server on timeline 1 in the job's seed directory.
pub(crate) fn create_initial_data_directory(
    directory: &PostgresInstanceDirectory,
    programs: &PostgresPrograms,
    options: &NewDataDirectoryOptions,
) -> Result<(), String> {
    let statements = format!(
        "CREATE ROLE {OWNER_ROLE} LOGIN CREATEDB CREATEROLE PASSWORD {}\n\
         CREATE DATABASE \"{}\" OWNER {OWNER_ROLE}\n",
        password_literal(options),
        options.database
    );
    directory.build_staged_data(&options.job, |new| {
        initdb(programs, new)?;
        let mut server = single_user_command(programs, new, options)?;
        let ran = run_checked_for_stdout(server.arg("postgres"), &statements);
        ran.map(drop).map_err(|error| format!("postgres: {error}"))
    })
}
