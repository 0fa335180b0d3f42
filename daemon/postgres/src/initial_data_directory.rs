//! Creates the empty data directory of a database: `initdb`, the owner's role and the SQL database.

use crate::instance_directory::PostgresInstanceDirectory;
use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use crate::psql_session::sql_literal;
use crate::{format_path_error, server_config};
use std::path::Path;
use std::process::Command;
use tiebeam_databases::config::{OWNER_ROLE, SUPERUSER_ROLE};
use tiebeam_databases::node_requests::InitOptions;

/// Server options for single-user mode. They turn off statement logging, because one statement
/// contains a password.
const SINGLE_USER_OPTIONS: [&str; 14] = [
    "--exit_on_error=on",
    "--lc_messages=C",
    "--log_error_verbosity=default",
    "--search_path=pg_catalog",
    "--statement_timeout=0",
    "--log_statement=none",
    "--log_min_error_statement=panic",
    "--log_min_duration_statement=-1",
    "--log_min_duration_sample=-1",
    "--log_transaction_sample_rate=0",
    "--pg_stat_statements.track=none",
    "--pgaudit.log=none",
    "--password_encryption=scram-sha-256",
    "--standard_conforming_strings=on",
];

pub(crate) fn initdb(
    programs: &PostgresBinDirectory,
    data: &Path,
    [locale, ctype]: [Option<&str>; 2],
    superuser: &str,
) -> Result<(), String> {
    let mut initdb = programs.command("initdb");
    initdb.arg("--pgdata").arg(data).args(["--username", superuser, "--auth=reject"]);
    // The sort order of the `C` locale does not depend on the C library's version, so a library
    // upgrade cannot corrupt an index.
    initdb.arg(format!("--locale={}", locale.unwrap_or("C")));
    initdb.args(ctype.map(|ctype| format!("--lc-ctype={ctype}")));
    initdb.args(["--data-checksums", "--encoding=UTF8", "--lc-messages=C", "--no-instructions"]);
    run_checked_for_stdout(&mut initdb, "").map(drop).map_err(|error| format!("initdb: {error}"))
}

/// Builds the command that runs PostgreSQL in single-user mode on the directory `data`. The server
/// gets the user's parameters, so a successful run proves that it can start with them. The caller
/// appends further options and the database's name.
pub(crate) fn single_user_command(
    programs: &PostgresBinDirectory,
    data: &Path,
    options: &InitOptions,
) -> Result<Command, String> {
    private_server_command(programs, data, options, &["--single"])
}

/// `mode` has the options that PostgreSQL takes only as its first ones.
pub(crate) fn private_server_command(
    programs: &PostgresBinDirectory,
    data: &Path,
    options: &InitOptions,
    mode: &[&str],
) -> Result<Command, String> {
    // The `postgresql.conf` that is written here can stay in the data directory. The running server
    // never reads it, because the agent starts the server with a configuration file outside that
    // directory.
    let config = data.join("postgresql.conf");
    let parameters = options.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    std::fs::write(&config, server_config::render_parameters(parameters))
        .map_err(format_path_error("write", &config))?;
    let mut server = programs.command("postgres");
    server.args(mode).arg("-D").arg(data).args(SINGLE_USER_OPTIONS);
    server.args((programs.version() >= 17).then_some("--transaction_timeout=0"));
    Ok(server)
}

/// The value of the column `contents` in the output of single-user mode.
pub(crate) fn single_user_value(printed: &str) -> Option<&str> {
    Some(printed.split_once("contents = \"")?.1.split_once("\"\t")?.0)
}

/// The password of the database's owner role as an SQL literal, or `NULL` if there is none.
pub(crate) fn password_literal(options: &InitOptions) -> String {
    options.admin_password.as_deref().map_or("NULL".to_owned(), sql_literal)
}

/// Creates the data directory of a new database, with the owner role and the SQL database. The
/// result is on timeline 1, and stays in the job's staging directory (the seed) until the agent
/// installs it.
pub(crate) fn create_initial_data_directory(
    directory: &PostgresInstanceDirectory,
    programs: &PostgresBinDirectory,
    options: &InitOptions,
) -> Result<(), String> {
    let statements = format!(
        "CREATE ROLE {OWNER_ROLE} LOGIN CREATEDB CREATEROLE PASSWORD {}\n\
         CREATE DATABASE \"{}\" OWNER {OWNER_ROLE}\n",
        password_literal(options),
        options.database
    );
    directory.build_staged_data_directory(&options.job, |new| {
        initdb(
            programs,
            new,
            [options.locale.as_deref(), options.ctype.as_deref()],
            SUPERUSER_ROLE,
        )?;
        let mut server = single_user_command(programs, new, options)?;
        let ran = run_checked_for_stdout(server.arg("postgres"), &statements);
        ran.map(drop).map_err(|error| format!("postgres: {error}"))
    })
}
