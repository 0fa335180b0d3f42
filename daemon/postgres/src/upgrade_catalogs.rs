//! Handles what `pg_upgrade` silently loses: the tables of subscriptions, and the owner's rights
//! over its roles.

use crate::initial_data_directory::{single_user_command, single_user_value};
use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use crate::psql_session::local_psql_command;
use crate::server_process::PostmasterProcess;
use std::path::Path;
use tiebeam_databases::config::OWNER_ROLE;
use tiebeam_databases::node_requests::InitOptions;

const SUBSCRIPTIONS: &str = "SELECT to_jsonb(ARRAY(SELECT format('%I of the SQL database %I', \
    subname, datname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid ORDER BY 1)) \
    AS contents\n";

fn read_subscriptions(
    programs: &PostgresBinDirectory,
    data: &Path,
    config: &Path,
) -> Result<Vec<String>, String> {
    let json = if let Some((sockets, port)) = PostmasterProcess::adopt(data).socket() {
        run_checked_for_stdout(&mut local_psql_command(programs, &sockets, port), SUBSCRIPTIONS)?
    } else {
        let mut server = programs.command("postgres");
        server.arg("--single").arg("-D").arg(data);
        server.arg(format!("--config-file={}", config.display()));
        server.args(["--search_path=pg_catalog", "template1"]);
        let printed = run_checked_for_stdout(&mut server, SUBSCRIPTIONS)?;
        single_user_value(&printed).unwrap_or_default().to_owned()
    };
    serde_json::from_str(&json).map_err(|error| error.to_string())
}

/// The warnings about the old data's subscriptions. From 17 on, `pg_upgrade` keeps their state.
pub(crate) fn subscription_warnings(
    programs: &PostgresBinDirectory,
    data: &Path,
    config: &Path,
) -> Vec<String> {
    if programs.version() >= 17 {
        return Vec::new();
    }
    let describe = |name: &String| {
        format!(
            "the upgrade disables the subscription {name}, and drops its list of tables, so after \
             ENABLE alone it discards every row. Before db_stop, stop the publisher's writes, and \
             wait until the subscription has caught up. After \
             db_start, run ALTER SUBSCRIPTION with ENABLE and then with REFRESH PUBLICATION WITH \
             (copy_data = false), and let the writes go on. If there were writes, truncate its \
             tables first, and refresh with copy_data = true"
        )
    };
    match read_subscriptions(programs, data, config) {
        Ok(names) => names.iter().map(describe).collect(),
        Err(why) => {
            vec![format!("the upgrade disables subscriptions, and cannot list them: {why}")]
        }
    }
}

/// Up to 15, `CREATEROLE` covers all ordinary roles. Later versions need `ADMIN OPTION` on each.
/// A role that leads to a superuser or to the server's files is not an ordinary one.
pub(crate) fn grant_ordinary_roles(
    programs: &PostgresBinDirectory,
    data: &Path,
    seed: &InitOptions,
) {
    let statement = format!(
        "DO $$ DECLARE one record; BEGIN FOR one IN SELECT r.rolname, EXISTS (SELECT \
             FROM pg_auth_members WHERE roleid = r.oid AND member = o.oid) AS is_member \
         FROM pg_roles r, pg_roles o WHERE o.rolname = '{OWNER_ROLE}' AND o.rolcreaterole \
         AND r.rolname !~ '^pg_' AND NOT EXISTS (SELECT FROM pg_roles s \
             WHERE pg_has_role(r.oid, s.oid, 'MEMBER') AND (s.oid = o.oid OR s.rolsuper \
             OR s.rolreplication OR s.rolbypassrls OR s.rolname ~ '^pg_.*_server_')) \
         LOOP EXECUTE format('GRANT %I TO {OWNER_ROLE} WITH ADMIN TRUE%s', one.rolname, \
             CASE WHEN NOT one.is_member THEN ', INHERIT FALSE, SET FALSE' END); END LOOP; END $$\n"
    );
    let granted = single_user_command(programs, data, seed)
        .and_then(|mut server| run_checked_for_stdout(server.arg("template1"), &statement));
    if let Err(why) = granted {
        crate::warn(&format!(
            "{OWNER_ROLE} cannot manage its roles until a superuser runs GRANT … TO {OWNER_ROLE} \
             WITH ADMIN OPTION for each: {why}"
        ));
    }
}
