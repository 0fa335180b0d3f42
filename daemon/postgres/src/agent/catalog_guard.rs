//! Reads a primary's catalogs each second. Repairs the superuser's role and the SQL database
//! `postgres`, which agents and standbys need, and notes what else operators should know.
//! Slots and collations differ between instances, so standbys read those too.

use super::PostgresAgent;
use crate::psql_session::{SQL_DATABASE, sql_literal};
use crate::{superuser_role, tablespaces};
use serde::Deserialize;
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::{CatalogFindings, DesiredState};
use tiebeam_databases::agent_rules::observations_and_actions::PostgresAgentObservation;
use tiebeam_databases::config::{OWNER_ROLE, SUPERUSER_ROLE};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A client's lock may make a few checks fail.
const FAILED_CHECKS_MAX: u32 = 5;
const INSTANCE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the SQL database `postgres`. An interrupted `DROP DATABASE` leaves the limit -2.
const DATABASE_STATE: &str = "coalesce((
    SELECT CASE WHEN datconnlimit = -2 THEN 'invalid'
        WHEN datallowconn THEN 'open' ELSE 'closed' END
    FROM pg_database WHERE datname = 'postgres'), 'missing')";

const ASYNCHRONOUS_DEFAULTS: &str = "SELECT CASE
        WHEN setrole <> 0 THEN concat('ALTER ROLE ', setrole::regrole,
            ' IN DATABASE ' || quote_ident(datname))
        WHEN setdatabase <> 0 THEN 'ALTER DATABASE ' || quote_ident(datname)
        ELSE 'ALTER ROLE ALL' END
    FROM pg_db_role_setting LEFT JOIN pg_database ON oid = setdatabase, unnest(setconfig) setting
    WHERE setting ~* '^synchronous_commit=(off|false|no|0|local)$' ORDER BY 1 LIMIT 5";

const ASYNCHRONOUS_SUBSCRIPTIONS: &str = "SELECT ARRAY[quote_ident(subname), quote_ident(datname)]
    FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
    WHERE subenabled AND subsynccommit ~* '^(off|false|no|0|local)$' ORDER BY 1 LIMIT 5";

const IDLE_SLOTS: &str = "SELECT slot_name FROM pg_get_replication_slots()
    WHERE NOT active AND CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
        ELSE pg_current_wal_lsn() END - restart_lsn
        > pg_size_bytes(current_setting('wal_keep_size'))
    ORDER BY 1 LIMIT 5";

const CHANGED_COLLATIONS: &str = "
    SELECT ARRAY[quote_ident(datname), datcollversion, coalesce(actual, 'none')]
    FROM pg_database, pg_database_collation_actual_version(oid) actual
    WHERE datallowconn AND datcollversion <> coalesce(actual, '') ORDER BY 1 LIMIT 5";

const OLD_TRANSACTIONS: &str = "SELECT name FROM (
        SELECT xact_start, format('%s (pid %s)', backend_xid, pid) FROM pg_stat_get_activity(NULL)
        WHERE backend_xid IS NOT NULL
        UNION ALL SELECT prepared, format('%s (prepared)', transaction) FROM pg_prepared_xacts
    ) open (began, name) WHERE began < now() - interval '3 s' ORDER BY began LIMIT 3";

#[derive(Deserialize)]
struct Catalogs {
    is_role_intact: bool,
    verifier: Option<String>,
    database_state: String,
    findings: CatalogFindings,
}

#[derive(Default)]
pub(super) struct CatalogGuard {
    /// The time of the last check, and whether the server was a standby then.
    checked: Option<(Instant, bool)>,
    instance_checked: Option<Instant>,
    /// The last verifier and password that matched. A comparison takes milliseconds.
    matched: Option<(String, String)>,
    matched_revision: u64,
    /// Follows `matched_revision` once the connections with an older password are ended.
    pub password_revision: u64,
    pub findings: CatalogFindings,
    /// The last error of the check that is under way.
    error: Option<String>,
    failed_checks: u32,
}

fn catalog_query() -> String {
    format!(
        "SELECT jsonb_build_object(
            'is_role_intact', {},
            'verifier', rolpassword,
            'database_state', {DATABASE_STATE},
            'findings', jsonb_build_object(
                'tablespaces', ARRAY({}),
                'asynchronous_defaults', ARRAY({ASYNCHRONOUS_DEFAULTS}),
                'asynchronous_subscriptions', ARRAY({ASYNCHRONOUS_SUBSCRIPTIONS}),
                'old_transactions', ARRAY({OLD_TRANSACTIONS}),
                'lacks_checksums', current_setting('data_checksums') = 'off'))
        FROM pg_authid WHERE {}",
        superuser_role::is_intact(),
        tablespaces::NAMES_QUERY,
        superuser_role::is_own_row()
    )
}

impl PostgresAgent {
    /// A statement that fails here is tried again at the next check.
    pub(super) fn guard_catalogs(&mut self, input: &DesiredState, seen: &PostgresAgentObservation) {
        let Some(poll) = seen.last_poll_result() else { return };
        let is_recent = |(at, in_recovery): (Instant, bool)| {
            at.elapsed() < CHECK_INTERVAL && in_recovery == poll.in_recovery
        };
        if self.catalogs.checked.is_some_and(is_recent) {
            return;
        }
        self.catalogs.checked = Some((Instant::now(), poll.in_recovery));
        if !poll.in_recovery && self.rules.metadata.is_promoted {
            self.repair_catalogs(input);
            self.set_monitoring_roles(input);
        }
        if poll.is_streaming && self.catalogs.matched_revision != input.spec.revision {
            let row = superuser_role::is_own_row();
            let verifier =
                self.execute_sql(&format!("SELECT rolpassword FROM pg_authid WHERE {row}"));
            self.check_password(verifier.unwrap_or_default(), input);
        }
        self.guard_program();
        // A query must not hold up a standby that an election waits for.
        if !poll.in_recovery || poll.is_streaming {
            self.read_instance_findings();
            match self.end_old_logins(input) {
                Ok(()) => self.catalogs.password_revision = self.catalogs.matched_revision,
                Err(why) => self.catalogs.error = Some(why),
            }
        }
        let guard = &mut self.catalogs;
        guard.failed_checks = guard.error.as_ref().map_or(0, |_| guard.failed_checks + 1);
        guard.findings.error =
            guard.error.take().filter(|_| guard.failed_checks > FAILED_CHECKS_MAX);
        let is_elsewhere = self.session.as_ref().is_some_and(|own| own.database != SQL_DATABASE);
        let state_query = format!("SELECT {DATABASE_STATE}");
        if is_elsewhere && self.execute_sql(&state_query).as_deref() == Ok("open") {
            self.log_in_anew();
        }
    }

    fn execute_in_check(&mut self, statement: &str) -> Result<String, String> {
        self.execute_sql(statement).inspect_err(|why| self.catalogs.error = Some(why.clone()))
    }

    fn read_catalogs(&mut self) -> Option<Catalogs> {
        if !self.session.as_ref()?.is_catalog_query_prepared {
            self.execute_in_check(&format!("PREPARE catalogs AS {}", catalog_query())).ok()?;
            self.session.as_mut()?.is_catalog_query_prepared = true;
        }
        serde_json::from_str(&self.execute_in_check("EXECUTE catalogs").ok()?).ok()
    }

    fn read_instance_findings(&mut self) {
        if self.catalogs.instance_checked.is_some_and(|at| at.elapsed() < INSTANCE_CHECK_INTERVAL) {
            return;
        }

        let query =
            format!("SELECT jsonb_build_array(ARRAY({IDLE_SLOTS}), ARRAY({CHANGED_COLLATIONS}))");
        if let Ok(found) = serde_json::from_str(&self.execute_in_check(&query).unwrap_or_default())
        {
            self.catalogs.instance_checked = Some(Instant::now());
            let findings = &mut self.catalogs.findings;
            (findings.idle_slots, findings.changed_collations) = found;
        }
    }

    pub(super) fn repair_catalogs(&mut self, input: &DesiredState) {
        let Some(catalogs) = self.read_catalogs() else { return };
        let CatalogFindings { idle_slots, changed_collations, .. } =
            std::mem::take(&mut self.catalogs.findings);
        self.catalogs.findings =
            CatalogFindings { idle_slots, changed_collations, ..catalogs.findings };
        if !catalogs.is_role_intact {
            let text = format!("gave the role {SUPERUSER_ROLE} its attributes back");
            self.repair(&superuser_role::repair_statement(), text);
        }
        self.repair_password(catalogs.verifier.unwrap_or_default(), input);
        let create = "CREATE DATABASE postgres TEMPLATE template0";
        let statement = match catalogs.database_state.as_str() {
            "missing" => create,
            "invalid" => &format!("DROP DATABASE postgres;\n{create}"),
            "closed" => "ALTER DATABASE postgres ALLOW_CONNECTIONS true",
            _ => return,
        };
        let state = catalogs.database_state;
        self.repair(statement, format!("repaired the SQL database postgres, which was {state}"));
    }

    /// From version 16 on, the owner cannot take these roles by itself. A statement that fails is
    /// tried again at the next check.
    pub(super) fn set_monitoring_roles(&mut self, input: &DesiredState) {
        let Some(is_wanted) = input.monitoring else { return };
        let granted = format!(
            "SELECT count(DISTINCT roleid) FROM pg_auth_members WHERE admin_option
            AND member = to_regrole('{OWNER_ROLE}') AND grantor IN (10, user::regrole::oid)
            AND roleid IN ('pg_monitor'::regrole, 'pg_signal_backend'::regrole)"
        );
        let roles = "pg_monitor, pg_signal_backend";
        let statement = match (is_wanted, self.execute_sql(&granted).as_deref()) {
            (true, Ok("0" | "1")) => format!("GRANT {roles} TO {OWNER_ROLE} WITH ADMIN OPTION"),
            (false, Ok("1" | "2")) => format!("REVOKE {roles} FROM {OWNER_ROLE} CASCADE"),
            _ => return,
        };
        let _ = self.execute_in_check(&statement);
    }

    fn check_password(&mut self, verifier: String, input: &DesiredState) -> bool {
        let pair = (verifier, input.superuser_password.clone());
        if self.catalogs.matched.as_ref() != Some(&pair) {
            if !superuser_role::is_verifier_of(&pair.0, &pair.1) {
                return false;
            }
            self.note_password(input);
            self.catalogs.matched = Some(pair);
        }
        self.catalogs.matched_revision = input.spec.revision;
        true
    }

    fn repair_password(&mut self, verifier: String, input: &DesiredState) {
        if self.check_password(verifier, input) || !self.rules.metadata.has_superuser_password {
            return;
        }
        let password = &input.superuser_password;
        let statement = set_password_statement(password);
        if self.catalogs.matched.as_ref().is_some_and(|(_, earlier)| earlier != password) {
            // A job has replaced the password, so the history needs no record of a repair.
            let _ = self.execute_in_check(&statement);
        } else {
            self.repair(&statement, format!("gave the role {SUPERUSER_ROLE} its password back"));
        }
    }

    fn repair(&mut self, statement: &str, text: String) {
        match self.execute_in_check(statement) {
            Ok(_) => self.repairs.record(text),
            // The role is no superuser any more, which the refusal of a new login tells the rules.
            Err(error) if superuser_role::is_lockout(&error) => self.log_in_anew(),
            Err(_) => {}
        }
    }
}

pub(super) fn set_password_statement(password: &str) -> String {
    format!("ALTER ROLE {SUPERUSER_ROLE} PASSWORD {}", sql_literal(password))
}
