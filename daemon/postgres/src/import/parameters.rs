//! Finds the parameters in which a source differs from the database that it is imported into.

use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use crate::server_config;
use std::collections::BTreeMap;

/// The query needs no operator, so that the session can keep the source's own `search_path`.
pub(super) const QUERY: &str = "SELECT pg_catalog.json_agg(pg_catalog.json_build_array(
    name, source, pg_catalog.current_setting(name), setting, boot_val))
    FROM pg_catalog.pg_settings";

/// A parameter's name, where its value comes from, that value with and without its unit, and
/// PostgreSQL's default.
pub(super) type Row = (String, String, String, Option<String>, Option<String>);

/// Each session or machine has its own value of these.
const LOCAL: [&str; 3] = ["application_name", "client_encoding", "max_stack_depth"];

/// The parameters that decide how sessions behave. The source's own `pg_settings` would name the
/// categories in its language.
pub(super) fn session_parameters(programs: &PostgresBinDirectory) -> Result<Vec<String>, String> {
    const CATEGORIES: [&str; 2] = ["Client Connection Defaults", "Version and Platform"];
    let table = run_checked_for_stdout(programs.command("postgres").arg("--describe-config"), "")?;
    let name_of = |line: &str| match Vec::from_iter(line.split('\t'))[..] {
        [name, _, category, ..] if CATEGORIES.iter().any(|it| category.starts_with(it)) => {
            Some(name.to_ascii_lowercase())
        }
        _ => None,
    };
    Ok(table.lines().filter_map(name_of).collect())
}

fn may_be_secret(name: &str) -> bool {
    let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
    has(&["conninfo", "command"])
        || name.contains('.') && has(&["pass", "secret", "key", "token", "dsn", "url"])
}

/// Returns the source's differing values, and the names of those that the session cannot see.
pub(super) fn compare(
    rows: Vec<Row>,
    target: &BTreeMap<String, String>,
) -> (BTreeMap<String, String>, Vec<String>) {
    let (mut differing, mut hidden) = (BTreeMap::new(), Vec::new());
    for (name, origin, shown, bare, default) in rows {
        let name = name.to_ascii_lowercase();
        if LOCAL.contains(&&*name) {
            continue;
        }
        if matches!(&*origin, "global" | "database" | "user" | "database user" | "client") {
            hidden.push(name);
            continue;
        }
        let own = target.get(&name).map(String::as_str).or(server_config::constant_value(&name));
        let differs = match own {
            Some(own) => own != shown && Some(own) != bare.as_deref(),
            None if server_config::is_per_instance(&name) => true,
            None => !matches!(&*origin, "default" | "override") && bare != default,
        };
        if differs {
            let is_masked = may_be_secret(&name) && !shown.is_empty();
            differing.insert(name, if is_masked { "…".to_owned() } else { shown });
        }
    }
    (differing, hidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_on_either_side_is_found_and_no_secret_is_shown() {
        let file = "configuration file";
        let rows = [
            ("DateStyle", file, "ISO, DMY", "ISO, MDY"),
            ("TimeZone", "default", "GMT", "GMT"),
            ("archive_command", file, "put --key 1", ""),
            ("basebackup_to_shell.command", file, "put --key 2", ""),
            ("fsync", file, "on", "on"),
            ("jit", "default", "on", "on"),
            ("search_path", "user", "a", "b"),
            ("ssl", file, "on", "off"),
        ];
        let rows = rows.map(|(name, origin, value, default)| {
            (name.into(), origin.into(), value.into(), Some(value.into()), Some(default.into()))
        });
        let (differing, hidden) = compare(rows.into(), &[("jit".into(), "off".into())].into());
        assert_eq!(Vec::from_iter(differing.values()), ["…", "…", "ISO, DMY", "on", "GMT"]);
        assert_eq!(hidden, ["search_path"]);
    }
}
