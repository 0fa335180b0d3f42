//! `db_set`: the internal child job that changes a database's entry. `job_list` omits this job.

use super::backup_schedule_jobs::{backup_schedules, schedule_path};
use super::database_lookup::{self, DB_NAME};
use super::node_capacity_checks::database_using_port;
use crate::framework::environment::{ChildJobOptions, ChildJobRequest};
use crate::framework::params::params;
use crate::shared::database_handle::DatabaseHandle;
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::database_failover::SECTION;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_databases::config::{
    self, ADMIN_PASSWORD_KEY, DatabaseConfig, PASSWORDS_KEY, VOLUMES_SECTION,
};

const NODE_FIELDS: [&str; 4] = ["active", "reserve", "suspended", "vacancies"];

params! { struct Args<'a> {
    db_name: &'a str = DB_NAME;
    /// the database's id
    id: &'a str = mandatory(Line);
    /// the entry of a new database
    create: Option<&'a Value> = optional(Dict);
    /// the ports that a new database may take
    ports: Option<&'a Value> = optional(List);
    /// fields to set; null removes a field
    set: Option<&'a Params> = optional(Dict);
    /// fields that must have these values
    expect: Option<&'a Params> = optional(Dict);
    /// a new password, which is sealed
    admin_password: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    /// whether to make a new password for the superuser
    new_superuser: bool = optional(Bool);
    /// whether to remove the entry
    remove: bool = optional(Bool);
    /// the passwords, which are sealed
    password: Option<&'a Value> = optional(Dict).with_secrecy(Redaction::Password);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_set",
        params: Args::PARAMS,
        kind: Declaration::MODIFY.kind,
        locks: |_, _| vec![PathLock::write(SECTION), PathLock::read(VOLUMES_SECTION)],
        state_check: |_, _, _| Ok(()),
        // This job ends an archive that fills the disk, or belongs to a job that was admitted.
        runs_on_full_disk: true,
        ..database_lookup::READ
    },
    run: |run| Box::pin(db_set(run)),
};

/// Runs `db_set` as a child job, with `params` plus the database's name and id. `key` identifies
/// the child within the parent job.
pub(super) async fn run_db_set_job(
    database: &DatabaseHandle<'_>,
    key: &str,
    mut params: Value,
) -> Result<(), JobError> {
    params["db_name"] = json!(database.name);
    params["id"] = json!(database.id);
    let name = JOB.declaration.name;
    let child = ChildJobRequest::for_config_write(name, params, &ChildJobOptions::default());
    database.run.run_child_job_or_decline(ChildJobRequest { key: key.to_owned(), ..child }).await
}

/// Writes the fields in which `new` differs from `old`, unless another job has changed them since.
pub(super) async fn write_changed_fields(
    database: &DatabaseHandle<'_>,
    key: &str,
    old: &DatabaseConfig,
    new: &DatabaseConfig,
) -> Result<(), JobError> {
    let mut set = config_fields(new);
    let mut expect = config_fields(old);
    set.retain(|field, value| expect.get(field) != Some(value));
    if set.is_empty() {
        return Ok(());
    }
    // Make the write conditional on related fields too. A change to one node list requires all node
    // lists to be unchanged, because they depend on each other. A change of port requires that the
    // database is still stopped.
    let is_among_set = |fields: &[&str]| fields.iter().any(|field| set.contains_key(*field));
    expect.retain(|field, _| {
        set.contains_key(field)
            || NODE_FIELDS.contains(&field.as_str()) && is_among_set(&NODE_FIELDS)
            || field == "running" && is_among_set(&["port"])
    });
    run_db_set_job(database, key, json!({"set": set, "expect": expect})).await
}

fn config_fields(config: &DatabaseConfig) -> Map<String, Value> {
    serde_json::from_value(json!(config)).unwrap_or_default()
}

/// Checks that the fields in `expected` are unchanged, that no other database has taken the port,
/// and that strict replication, if enabled, still has enough nodes. Another job may have changed
/// the configuration since the parent job checked it.
fn check_concurrent_changes(run: &Run, expected: &Map<String, Value>) -> Result<(), JobError> {
    run.depend_on(&path(&[SECTION]));
    run.depend_on(&path(&[VOLUMES_SECTION]));
    let database = database_lookup::find_database(&run.state(), run.params())?;
    let mut fields = config_fields(&database.config);
    if let Some((field, _)) = expected.iter().find(|(field, old)| fields.get(*field) != Some(old)) {
        return Err(JobError::Conflict(format!("another job has changed `{field}`: try again")));
    }
    fields.extend(Args::read(run.params()).set.cloned().unwrap_or_default());
    let new: DatabaseConfig =
        serde_json::from_value(fields.into()).map_err(|e| JobError::failed(e.to_string()))?;
    let mut others = config::databases(&run.state());
    others.remove(&database.name);
    if database_using_port(&others, &new.all_configured_nodes(), new.port).is_some() {
        return Err(port_taken_error());
    }
    new.validate_strict_replication(database.volume.redundancy).map_err(JobError::Declined)
}

fn port_taken_error() -> JobError {
    JobError::Conflict("another database has taken the port meanwhile".to_owned())
}

async fn db_set(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let name = database_lookup::database_name(run.params());
    let at = path(&[SECTION, name]);
    if let Some(entry) = args.create {
        let config = serde_json::from_value(entry.clone());
        let config = config.map_err(|error| JobError::failed(error.to_string()))?;
        run.set_config(&at, json!(recheck_and_assign_port(&run, config)?))?;
    } else if run.get_config(&at.child("id")) != Some(json!(args.id)) {
        return Err(JobError::Conflict(format!("{name} was deleted meanwhile")));
    }
    if let Some(expected) = args.expect {
        check_concurrent_changes(&run, expected)?;
    }
    for (field, value) in args.set.into_iter().flatten() {
        let field = at.child(field);
        if !value.is_null() {
            run.set_config(&field, value.clone())?;
        } else if run.has_config_path(&field) {
            run.remove_config(&field)?;
        }
    }
    if let Some(passwords) = args.password {
        run.set_secret(&at.child(PASSWORDS_KEY), passwords)?;
    }
    if let Some(password) = args.admin_password {
        run.set_secret(&at.child(ADMIN_PASSWORD_KEY), &json!(password))?;
    }
    if args.new_superuser {
        let purpose = super::db_create::SUPERUSER_PURPOSE;
        let password = run.secrets().derive_secret_plaintext(purpose, args.id)?;
        run.set_secret(&at.child(config::SUPERUSER_PASSWORD_KEY), &json!(password))?;
    }
    if args.remove {
        run.remove_config(&at)?;
        run.depend_on(&path(&[tiebeam_core::schedules::SECTION]));
        for backup_name in backup_schedules(&run.state(), name).keys() {
            run.remove_config(&schedule_path(name, backup_name))?;
        }
    }
    Ok(Value::Null)
}

/// Assigns a new database the first candidate port that is still free. Also checks its name and
/// volume again, because another job may have changed the configuration since `db_create` checked
/// it.
fn recheck_and_assign_port(run: &Run, config: DatabaseConfig) -> Result<DatabaseConfig, JobError> {
    run.depend_on(&path(&[SECTION]));
    let state = run.state();
    super::db_create_checks::check_database_name(&state, run.params())?;
    if !run.has_config_path(&path(&[VOLUMES_SECTION, &config.volume])) {
        return Err(JobError::Conflict(format!("the volume {} was deleted", config.volume)));
    }
    let others = config::databases(&state);
    let nodes = config.all_configured_nodes();
    let ports = Args::read(run.params()).ports.and_then(Value::as_array).into_iter().flatten();
    let mut ports = ports.filter_map(|port| u16::try_from(port.as_u64()?).ok());
    let is_free = |port: &u16| database_using_port(&others, &nodes, *port).is_none();
    Ok(DatabaseConfig { port: ports.find(is_free).ok_or_else(port_taken_error)?, ..config })
}
