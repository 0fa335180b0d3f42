//! Creates the empty data directory of a database: `initdb`, the owner's role and the SQL database.

use crate::instance_directory::{InstanceDirectory, remove_tree};
use crate::programs::{PostgresPrograms, run_to_end};
use crate::psql_session::sql_literal;
use crate::{cannot, server_config};
use tiebeam_databases::database_config::{OWNER_ROLE, SUPERUSER_ROLE};
use tiebeam_databases::node_requests::FirstInstanceOptions;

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

/// Leaves a stopped server on timeline 1 in the job's seed directory.
pub(crate) fn create_seed(
    directory: &InstanceDirectory,
    programs: &PostgresPrograms,
    options: &FirstInstanceOptions,
) -> Result<(), String> {
    let new = directory.root.join("seed.new");
    remove_tree(&new)?;
    let mut initdb = programs.command("initdb");
    initdb.arg("--pgdata").arg(&new).args(["--username", SUPERUSER_ROLE, "--auth=reject"]);
    // With the collation C, no upgrade of the C library can corrupt an index.
    initdb.args(["--data-checksums", "--encoding=UTF8", "--locale=C", "--no-instructions"]);
    run_to_end(&mut initdb, "").map_err(|error| format!("initdb: {error}"))?;
    // The server runs once with the user's parameters, which proves that it starts with them.
    let config = directory.root.join("seed.conf");
    let parameters = options.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    std::fs::write(&config, server_config::render_parameters(parameters))
        .map_err(cannot("write", &config))?;
    let password = options.admin_password.as_deref().map_or("NULL".to_owned(), sql_literal);
    let statements = format!(
        "CREATE ROLE {OWNER_ROLE} LOGIN CREATEDB CREATEROLE PASSWORD {password}\n\
         CREATE DATABASE \"{}\" OWNER {OWNER_ROLE}\n",
        options.database
    );
    let mut server = programs.command("postgres");
    server.arg("--single").arg("-D").arg(&new).arg(format!("--config-file={}", config.display()));
    server.args(SINGLE_USER_OPTIONS).arg("postgres");
    run_to_end(&mut server, &statements).map_err(|error| format!("postgres: {error}"))?;
    std::fs::remove_file(&config).map_err(cannot("remove", &config))?;
    directory.rename(&new, &directory.seed(&options.job))
}
