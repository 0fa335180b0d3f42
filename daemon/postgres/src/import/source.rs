//! The connection to the server that is imported.

use super::parameters;
use crate::format_path_error;
use crate::programs::{PostgresBinDirectory, run_and_capture};
use crate::psql_session::sql_literal;
use crate::server_config::quote_connection_value as quote;
use std::process::Command;
use std::time::Duration;
use tiebeam_databases::config::SUPERUSER_ROLE;
use tiebeam_databases::import::{Request, SLOT, Source};

/// Any role may set these. The role's or the database's defaults could otherwise fail a query.
pub(super) const SESSION_OPTIONS: &str =
    "-c search_path=pg_catalog -c statement_timeout=20s -c client_encoding=UTF8";

pub(super) const MD5_ROLES: &str = "SELECT coalesce(jsonb_agg(rolname ORDER BY rolname), '[]')
    FROM pg_authid WHERE rolcanlogin AND rolpassword LIKE 'md5%'";

/// The names of the columns for ICU differ between versions, so the rows are read as JSON.
const COLLATIONS: &str = "
    SELECT jsonb_build_object('encoding', pg_encoding_to_char(encoding), 'collate', datcollate,
        'ctype', datctype, 'icu', CASE WHEN it->>'datlocprovider' = 'i'
            THEN coalesce(it->>'daticulocale', it->>'datlocale') END,
        'version', it->>'datcollversion'), datname
    FROM pg_database d, to_jsonb(d) it
    WHERE datallowconn AND coalesce(it->>'datlocprovider', 'c') <> 'b'
    UNION SELECT jsonb_build_object('encoding', getdatabaseencoding(),
        'collate', coalesce(collcollate, 'C'), 'ctype', coalesce(collctype, 'C'),
        'icu', coalesce(it->>'colliculocale', it->>'colllocale'), 'version', collversion),
        current_database()
    FROM pg_collation c, to_jsonb(c) it
    WHERE collprovider IN ('c', 'i') AND collversion IS NOT NULL
        AND c.oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)";

/// No part needs more rights than a login. Unlogged tables and the collations of columns are only
/// those of the session's SQL database.
fn facts_query(database: &str) -> String {
    format!(
        "SELECT jsonb_build_object(
        'version', current_setting('server_version_num')::int / 10000,
        'system_id', (SELECT system_identifier::text FROM pg_control_system()),
        'is_standby', pg_is_in_recovery(),
        'may_replicate', (SELECT rolsuper OR rolreplication FROM pg_roles WHERE rolname = user),
        'wal_segment_bytes', pg_size_bytes(current_setting('wal_segment_size')),
        'bytes', (SELECT coalesce(sum(pg_database_size(oid)), 0) FROM pg_database
            WHERE has_database_privilege(oid, 'CONNECT')),
        'databases', ARRAY(SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY 1),
        'tablespaces', ARRAY({tablespaces}),
        'collations', ARRAY(SELECT rules || jsonb_build_object('databases', jsonb_agg(name))
            FROM ({COLLATIONS}) used (rules, name) GROUP BY rules),
        'locale', (SELECT datcollate FROM pg_database WHERE datname = {database}),
        'bootstrap_role', pg_get_userbyid(10),
        'has_own_role', to_regrole('{SUPERUSER_ROLE}') IS NOT NULL,
        'has_slot', EXISTS(SELECT FROM pg_replication_slots WHERE slot_name = '{SLOT}'),
        'prepared_transactions', (SELECT count(*) FROM pg_prepared_xacts),
        'libraries', (SELECT setting FROM pg_settings WHERE name = 'shared_preload_libraries'),
        'superusers', ARRAY(SELECT rolname FROM pg_roles WHERE rolsuper AND rolcanlogin ORDER BY 1),
        'logical_slots', ARRAY(SELECT slot_name FROM pg_replication_slots
            WHERE slot_type = 'logical' ORDER BY 1),
        'unlogged_tables', ARRAY(SELECT oid::regclass::text FROM pg_class
            WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY 1 LIMIT 20),
        'other_standbys', (SELECT count(*) FROM pg_stat_replication
            WHERE application_name <> '{SLOT}'))",
        tablespaces = crate::tablespaces::NAMES_QUERY,
        database = sql_literal(database),
    )
}

#[derive(PartialEq)]
pub(super) enum Ping {
    Up,
    StartsOrStops,
    Down,
}

pub(super) struct Connection<'a> {
    programs: &'a PostgresBinDirectory,
    request: &'a Request,
    login: &'a (String, String),
    /// The connection string, without SQL database and password.
    pub conninfo: String,
    /// An SQL database in which the role may have a session.
    pub database: String,
    /// A directory that only this user can enter.
    pub private: tempfile::TempDir,
}

impl<'a> Connection<'a> {
    pub(super) fn open(
        programs: &'a PostgresBinDirectory,
        request: &'a Request,
        login: &'a (String, String),
    ) -> Result<Connection<'a>, String> {
        let temporary = std::env::temp_dir();
        let private = tempfile::tempdir().map_err(format_path_error("write to", &temporary))?;
        let mut conninfo = format!(
            "host={} port={} user={} application_name={SLOT} connect_timeout=10 keepalives_idle=5 \
             keepalives_interval=2 tcp_user_timeout=30000",
            quote(&request.host),
            request.port,
            quote(&login.0)
        );
        if let Some(authority) = &request.authority {
            let path = private.path().join("authority.pem");
            std::fs::write(&path, authority).map_err(format_path_error("write", &path))?;
            let path = quote(&path.to_string_lossy());
            conninfo.push_str(&format!(" sslmode=verify-full sslrootcert={path}"));
        }
        let database = request.seed.database.clone();
        let mut connection = Connection { programs, request, login, conninfo, database, private };
        let Err(error) = connection.query("SELECT") else { return Ok(connection) };
        // Another SQL database serves to name all obstacles. A wrong password is not sent twice.
        connection.database = "postgres".to_owned();
        if error.contains("database \"") && connection.query("SELECT").is_ok() {
            return Ok(connection);
        }
        Err(error)
    }

    /// A password in the environment is in no file and no argument.
    pub(super) fn with_password<'b>(&self, command: &'b mut Command) -> &'b mut Command {
        command.env("PGPASSWORD", &self.login.1)
    }

    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = self.programs.command(program);
        self.with_password(&mut command).args(["--no-password", "--dbname", &self.conninfo]);
        command
    }

    pub(super) fn query(&self, sql: &str) -> Result<String, String> {
        self.query_with_options(SESSION_OPTIONS, sql)
    }

    /// The usual options would hide the source's own values of those parameters.
    fn read_parameters(&self) -> Result<Vec<parameters::Row>, String> {
        let rows = self.query_with_options("-c client_encoding=UTF8", parameters::QUERY);
        let rows = rows.or_else(|_| self.query(parameters::QUERY))?;
        serde_json::from_str(&rows).map_err(|it| format!("the source: {it}"))
    }

    fn query_with_options(&self, options: &str, sql: &str) -> Result<String, String> {
        let mut psql =
            self.programs.psql(&format!("{} dbname={}", self.conninfo, quote(&self.database)));
        self.with_password(&mut psql).env("PGOPTIONS", options);
        run_sql(&mut psql, sql).map_err(|error| format!("the source: {error}"))
    }

    pub(super) fn inspect(&self) -> Result<Source, String> {
        let facts = self.query(&facts_query(&self.request.seed.database))?;
        let source = serde_json::from_str(&facts).map_err(|it| format!("the source: {it}"))?;
        // Only a superuser may read the passwords. The copy is asked again later.
        let md5_roles = serde_json::from_str(&self.query(MD5_ROLES).unwrap_or_default());
        // The source's `pg_hba.conf` has separate lines for replication.
        let mut psql = self.programs.psql(&format!("{} replication=true", self.conninfo));
        self.with_password(&mut psql).env_remove("PGOPTIONS");
        let replication_error = run_sql(&mut psql, "IDENTIFY_SYSTEM").err();
        let (parameters, hidden_parameters) =
            parameters::compare(self.read_parameters()?, &self.request.seed.parameters);
        Ok(Source {
            md5_roles: md5_roles.unwrap_or_default(),
            parameters,
            session_parameters: parameters::session_parameters(self.programs)?,
            hidden_parameters,
            replication_error,
            ..source
        })
    }

    pub(super) fn ping(&self) -> Ping {
        let mut ready = self.programs.command("pg_isready");
        let output = run_and_capture(ready.args(["--dbname", &self.conninfo]), "");
        match output.ok().and_then(|it| it.status.code()) {
            Some(1) => Ping::StartsOrStops,
            Some(2) => Ping::Down,
            _ => Ping::Up,
        }
    }

    /// Patroni drops a slot that it does not know, and PostgreSQL gives up one that is idle or far
    /// behind. A new one helps while the WAL is still there.
    pub(super) fn ensure_slot(&self) -> Result<(), String> {
        self.query(&format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
            WHERE slot_name = '{SLOT}' AND wal_status = 'lost'"
        ))?;
        let create = format!(
            "SELECT pg_create_physical_replication_slot('{SLOT}', true)
            WHERE NOT EXISTS(SELECT FROM pg_replication_slots WHERE slot_name = '{SLOT}')"
        );
        self.query(&create).map(drop)
    }

    /// The slot stays active for a moment after its reader has ended.
    pub(super) fn drop_slot(&self) -> Result<(), String> {
        let statement = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
            WHERE slot_name = '{SLOT}'"
        );
        for _ in 0..20 {
            match self.query(&statement) {
                Err(error) if error.contains("is active") => {
                    std::thread::sleep(Duration::from_millis(250))
                }
                result => return result.map(drop),
            }
        }
        Err(format!("the source: another import reads the slot {SLOT}"))
    }
}

/// The first error has the cause, because libpq repeats a failed login without TLS.
pub(super) fn run_sql(psql: &mut Command, sql: &str) -> Result<String, String> {
    psql.args(["--set=VERBOSITY=terse", "--command", sql]);
    let output = run_and_capture(psql, "")?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let error = errors.lines().find_map(crate::server_log::last_error_line);
    Err(error.unwrap_or_else(|| format!("{:.300}", errors.lines().last().unwrap_or("psql failed"))))
}
