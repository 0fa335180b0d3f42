//! Finds out whether this node has the libraries and locales that a database needs.
//!
//! Only a server can tell, so the checks run on an empty data directory that is thrown away.

use crate::format_path_error;
use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use crate::psql_session::sql_literal;
use std::collections::BTreeMap;
use std::path::Path;
use tiebeam_databases::import::Collation;
use tiebeam_databases::node_requests::DatabaseNodeSettings;
use tiebeam_databases::server_parameters::{LIBRARIES, extra_libraries};

fn refusal(settings: &DatabaseNodeSettings, library: &str) -> Option<String> {
    (!settings.libraries.iter().any(|allowed| allowed == library)).then(|| {
        format!(
            "the library {library} is not allowed: add it to databases.libraries in tiebeamd.yaml"
        )
    })
}

/// Call this before any server runs with these parameters.
pub(crate) fn check_libraries_allowed(
    settings: &DatabaseNodeSettings,
    parameters: &BTreeMap<String, String>,
) -> Result<(), String> {
    let libraries = extra_libraries(parameters.get(LIBRARIES).map_or("", String::as_str));
    libraries.iter().find_map(|library| refusal(settings, library)).map_or(Ok(()), Err)
}

pub(crate) fn empty_data_directory(
    programs: &PostgresBinDirectory,
) -> Result<tempfile::TempDir, String> {
    let temporary = std::env::temp_dir();
    let scratch = tempfile::tempdir().map_err(format_path_error("write to", &temporary))?;
    let mut initdb = programs.command("initdb");
    initdb.arg("--pgdata").arg(scratch.path()).args(["--no-sync", "--locale=C", "--wal-segsize=1"]);
    run_checked_for_stdout(&mut initdb, "").map_err(|error| format!("initdb: {error}"))?;
    Ok(scratch)
}

/// One sentence for each library or collation that the node lacks.
pub(crate) fn find_obstacles(
    settings: &DatabaseNodeSettings,
    programs: &PostgresBinDirectory,
    libraries: &[String],
    collations: &[Collation],
) -> Result<Vec<String>, String> {
    let scratch = empty_data_directory(programs)?;
    let data = scratch.path();
    let load = |library: &String| {
        let mut server = programs.command("postgres");
        // PostgreSQL loads the libraries only for a parameter that depends on them.
        server.args(["-C", "shared_memory_size", "-D"]).arg(data);
        let error =
            run_checked_for_stdout(server.arg(format!("--{LIBRARIES}={library}")), "").err()?;
        Some(format!(
            "the library {library} is not installed for PostgreSQL {}: {error}",
            programs.version()
        ))
    };
    let of_libraries = libraries.iter().filter_map(|it| refusal(settings, it).or_else(|| load(it)));
    let numbered = collations.iter().enumerate();
    let of_collations = numbered.filter_map(|(n, it)| collation_obstacle(programs, data, n, it));
    Ok(of_libraries.chain(of_collations).collect())
}

fn collation_obstacle(
    programs: &PostgresBinDirectory,
    data: &Path,
    number: usize,
    collation: &Collation,
) -> Option<String> {
    let Collation { encoding, collate, ctype, icu, version, databases } = collation;
    // Single-user mode ends a statement at a line break, and the source has chosen these names.
    let quote = |text: &str| sql_literal(&text.replace(char::is_control, " "));
    let provider = icu.as_ref().map(|it| format!("LOCALE_PROVIDER icu ICU_LOCALE {}", quote(it)));
    let statements = format!(
        "CREATE DATABASE d{number} TEMPLATE template0 STRATEGY file_copy ENCODING {} LC_COLLATE {} \
         LC_CTYPE {} {}\n\
         SELECT coalesce(datcollversion, '') AS found FROM pg_database \
         WHERE datname = 'd{number}'\n",
        quote(encoding),
        quote(collate),
        quote(ctype),
        provider.unwrap_or_default()
    );
    let mut server = programs.command("postgres");
    server.args(["--single", "-F", "--exit_on_error=on", "-D"]).arg(data).arg("postgres");
    let name = icu.as_ref().unwrap_or(collate);
    let printed = match run_checked_for_stdout(&mut server, &statements) {
        Ok(printed) => printed,
        Err(error) => return Some(format!("the locale {name} is not installed: {error}")),
    };
    let found = printed.split("found = \"").nth(1).and_then(|rest| rest.split('"').next());
    let version = version.as_deref().unwrap_or_default();
    let shown = |version: &str| if version.is_empty() { "none" } else { version }.to_owned();
    (found.unwrap_or_default() != version).then(|| {
        format!(
            "the collation {name} has the version {}, and the source's has {} in the SQL database \
             {:.300}, so indexes would be corrupt. If the source has the same system libraries, \
             run REINDEX and ALTER DATABASE … REFRESH COLLATION VERSION there, or ALTER COLLATION \
             … REFRESH VERSION for a column's. Otherwise use the source's libraries, or pg_dump",
            shown(found.unwrap_or_default()),
            shown(version),
            databases.join(", ")
        )
    })
}
