//! `db_set`: the internal child job that changes a database's entry. `job_list` omits this job.

use super::lookup_and_wait::{self, DB_NAME};
use crate::environment_traits::{ChildJobOptions, ChildJobRequest};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config_path::path;
use tiebeam_core::database_failover::SECTION;
use tiebeam_core::job_declaration::{JobDeclaration, JobParamRedaction, Param, ParamType};
use tiebeam_core::path_lock::JobPathLock;
use tiebeam_databases::database_config::{self, DatabaseConfig, PASSWORDS_KEY, VOLUMES_SECTION};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "db_set",
        params: &[
            DB_NAME,
            Param::mandatory("id", ParamType::Line, "the database's id"),
            Param::optional("create", ParamType::Dict, "the entry of a new database"),
            Param::optional("ports", ParamType::List, "the ports that a new database may take"),
            Param::optional("set", ParamType::Dict, "fields to set; null removes a field"),
            Param::optional("remove", ParamType::Bool, "whether to remove the entry"),
            Param::optional("password", ParamType::Dict, "the passwords, which are sealed")
                .with_secrecy(JobParamRedaction::Password),
        ],
        kind: JobDeclaration::MODIFY.kind,
        locks: |_, _| vec![JobPathLock::write(SECTION)],
        state_check: |_, _, _| Ok(()),
        ..lookup_and_wait::READ
    },
    run: |run| Box::pin(db_set(run)),
};

/// Runs `db_set` for the job's database, with these further parameters, under the key `key`.
pub(super) async fn run_as_child(
    run: &Run,
    key: &str,
    id: &str,
    mut params: Value,
) -> Result<(), JobError> {
    params["db_name"] = json!(lookup_and_wait::database_name(run.params()));
    params["id"] = json!(id);
    let name = JOB.declaration.name;
    let child = ChildJobRequest::for_config_write(name, params, &ChildJobOptions::default());
    run.run_required_child(ChildJobRequest { key: key.to_owned(), ..child }).await
}

async fn db_set(run: Run) -> Result<Value, JobError> {
    let name = lookup_and_wait::database_name(run.params());
    let at = path(&[SECTION, name]);
    if let Some(entry) = run.param("create") {
        let config = serde_json::from_value(entry.clone());
        let config = config.map_err(|error| JobError::failed(error.to_string()))?;
        run.set_config(&at, json!(with_free_port(&run, config)?))?;
    } else if run.get_config(&at.child("id")).as_ref() != run.param("id") {
        return Err(JobError::Conflict(format!("{name} was deleted meanwhile")));
    }
    for (field, value) in run.param("set").and_then(Value::as_object).into_iter().flatten() {
        let field = at.child(field);
        if !value.is_null() {
            run.set_config(&field, value.clone())?;
        } else if run.has_config_path(&field) {
            run.remove_config(&field)?;
        }
    }
    if let Some(passwords) = run.param("password") {
        run.set_secret(&at.child(PASSWORDS_KEY), passwords)?;
    }
    if run.bool_param("remove", false) {
        run.remove_config(&at)?;
    }
    Ok(Value::Null)
}

/// Repeats the checks that another job can have overtaken, and takes the first port that is left.
fn with_free_port(run: &Run, config: DatabaseConfig) -> Result<DatabaseConfig, JobError> {
    run.last_change_revision(&path(&[SECTION]));
    let state = run.state();
    super::creation_checks::check_database_name(&state, run.params())?;
    if !run.has_config_path(&path(&[VOLUMES_SECTION, &config.volume])) {
        return Err(JobError::Conflict(format!("the volume {} was deleted", config.volume)));
    }
    let others = database_config::databases(&state);
    let nodes = Vec::from_iter(config.active.iter().chain(&config.reserve).copied());
    let ports = run.param("ports").and_then(Value::as_array).into_iter().flatten();
    let mut ports = ports.filter_map(|port| u16::try_from(port.as_u64()?).ok());
    let is_free = |port: &u16| super::creation_checks::port_user(&others, &nodes, *port).is_none();
    let taken = || JobError::Conflict("another database has taken the port meanwhile".to_owned());
    Ok(DatabaseConfig { port: ports.find(is_free).ok_or_else(taken)?, ..config })
}
