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

/// The agent maintains the owner's own predefined roles.
const PREDEFINED_MEMBERSHIPS: &str = "SELECT to_jsonb(ARRAY(SELECT format('%s in %s', \
    member::regrole, roleid::regrole) FROM pg_auth_members WHERE roleid::regrole::text ~ '^pg_' \
    AND member::regrole::text !~ '^(pg_|admin$)' ORDER BY 1)) AS contents\n";

/// Runs a query on the old data, whether its server runs or not.
fn read_list(
    programs: &PostgresBinDirectory,
    data: &Path,
    config: &Path,
    query: &str,
) -> Result<Vec<String>, String> {
    let json = if let Some((sockets, port)) = PostmasterProcess::adopt(data).socket() {
        run_checked_for_stdout(&mut local_psql_command(programs, &sockets, port), query)?
    } else {
        let mut server = programs.command("postgres");
        server.arg("--single").arg("-D").arg(data);
        server.arg(format!("--config-file={}", config.display()));
        server.args(["--search_path=pg_catalog", "template1"]);
        let printed = run_checked_for_stdout(&mut server, query)?;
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
    match read_list(programs, data, config, SUBSCRIPTIONS) {
        Ok(names) => names.iter().map(describe).collect(),
        Err(why) => {
            vec![format!("the upgrade disables subscriptions, and cannot list them: {why}")]
        }
    }
}

/// Up to 15, `CREATEROLE` may also grant and revoke the predefined roles.
pub(crate) fn predefined_role_warning(
    programs: &PostgresBinDirectory,
    data: &Path,
    config: &Path,
) -> Option<String> {
    if programs.version() >= 16 {
        return None;
    }
    let found = match read_list(programs, data, config, PREDEFINED_MEMBERSHIPS) {
        Ok(found) if found.is_empty() => return None,
        Ok(found) => found.join(", "),
        Err(why) => format!("the members cannot be listed: {why}"),
    };
    Some(format!("after the upgrade, only a superuser can revoke a predefined role: {found:.1000}"))
}

/// Up to 15, `CREATEROLE` covers all ordinary roles. Later versions need `ADMIN OPTION` on each,
/// and `REVOKE` removes only the caller's own grants. `pg_upgrade` records the first superuser,
/// which has the oid 10, as the grantor of all.
/// A role that leads to a superuser or to the server's files is not an ordinary one.
pub(crate) fn grant_ordinary_roles(
    programs: &PostgresBinDirectory,
    data: &Path,
    seed: &InitOptions,
) {
    let statement = format!(
        "DO $$ DECLARE one record; m record; BEGIN \
         FOR one IN SELECT r.oid, r.rolname, EXISTS (SELECT \
             FROM pg_auth_members WHERE roleid = r.oid AND member = o.oid) AS is_member \
         FROM pg_roles r, pg_roles o WHERE o.rolname = '{OWNER_ROLE}' AND o.rolcreaterole \
         AND r.rolname !~ '^pg_' AND NOT EXISTS (SELECT FROM pg_roles s \
             WHERE pg_has_role(r.oid, s.oid, 'MEMBER') AND (s.oid = o.oid OR s.rolsuper \
             OR s.rolreplication OR s.rolbypassrls OR s.rolname ~ '^pg_.*_server_')) \
         LOOP EXECUTE format('GRANT %I TO {OWNER_ROLE} WITH ADMIN TRUE%s', one.rolname, \
             CASE WHEN NOT one.is_member THEN ', INHERIT FALSE, SET FALSE' END); \
         FOR m IN SELECT * FROM pg_auth_members WHERE roleid = one.oid AND grantor = 10 \
             AND member NOT IN (10, '{OWNER_ROLE}'::regrole) \
         LOOP EXECUTE format('GRANT %I TO %s WITH ADMIN %s, INHERIT %s, SET %s GRANTED BY \
             {OWNER_ROLE}', one.rolname, m.member::regrole, m.admin_option::text, \
             m.inherit_option::text, m.set_option::text); \
         EXECUTE format('REVOKE %I FROM %s GRANTED BY %s', one.rolname, m.member::regrole, \
             10::regrole); END LOOP; END LOOP; END $$\n"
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
