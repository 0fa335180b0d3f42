//! `db_create`: creates a PostgreSQL database with its standbys.

use super::database_lookup::{self, database_name};
use super::db_create_checks::{self, NewDatabasePlan, VOLUME_FIELDS};
use super::{access, db_set};
use crate::framework::params::{Strings, params};
use crate::shared::data_volume_access::{self, IGNORED, VolumeRequester};
use crate::shared::database_handle::DatabaseHandle;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::database_failover::DatabaseFailoverStep;
use tiebeam_core::job::declaration::{Declaration, Redaction};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_databases::config::{
    INSTANCES_MAX, Passwords, ResolvedDatabase, directories_lock_path,
};
use tiebeam_databases::health::{Health, RunState};
use tiebeam_databases::node_requests::{InitOptions, NodeOperation};

const ADMIN_PURPOSE: &str = "database admin";
pub(super) const SUPERUSER_PURPOSE: &str = "database superuser";

params! { struct Args<'a> {
    /// up to 63 letters, digits, _ and -
    db_name: &'a str = mandatory(Line);
    /// the volume for the data
    data_volume_name: Option<&'a str> = mandatory(Line)
        .with_alternative_params(&["data_volume_id"]);
    /// the volume's id
    data_volume_id: Option<i64> = optional(Int);
    /// the active nodes, then the reserves; the first node is the first primary
    nodes: Option<&'a Value> = mandatory(Nodes);
    /// the number of instances, 1 to 5
    num_active_nodes: Option<i64> = mandatory(Int).with_range(1, INSTANCES_MAX as i64);
    /// the memory of each instance, such as 16 GiB; a quarter is shared_buffers
    mem_size: &'a str = mandatory(IntOrLine);
    /// PostgreSQL's major version (default: the newest that all nodes have)
    version: Option<&'a str> = optional(IntOrLine);
    /// the port (default: the first free from 8563)
    port: Option<i64> = optional(Int).with_range(1024, 65535);
    /// PostgreSQL's parameters, as name=value
    params: Option<Strings<'a>> = optional(Lines);
    /// the locale for sorting and for case, such as de_DE.utf8 (default: the order of C, and the
    /// letters of C.utf8)
    locale: Option<&'a str> = optional(Line);
    /// admin's password (default: a new one)
    password: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    /// commits wait while there is no standby (default: false)
    strict: bool = optional(Bool);
    /// start the database (default: true)
    auto_start: bool = optional(Bool), default true;
    /// seconds for which a node is offline before a reserve replaces it (default: 600)
    volume_move_delay: Option<i64> = optional(Int).with_range(0, i32::MAX as i64);
    owner: Option<&'a Value> = data_volume_access::OWNER;
    cluster: Option<&'a Value> = IGNORED;
    enable_auditing: Option<&'a Value> = IGNORED;
    access: Option<Strings<'a>> = access::Args::access;
    monitoring: Option<bool> = access::Args::monitoring;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_create",
        summary: "Create a PostgreSQL database",
        description: "Checks every node before it creates anything, and ends when the database \
            takes writes and all standbys have caught up. Returns `{connect, password, port, \
            version}`. `connect` is the URI for the role `admin`. `password` is shown only to the \
            caller and only for a few minutes, and is null if you gave one.",
        params: Args::PARAMS,
        examples: &[r#"{"db_name": "shop", "data_volume_name": "pg", "nodes": [11, 12, 13],
            "num_active_nodes": 3, "mem_size": "16 GiB"}"#],
        locks: |_, params| vec![PathLock::write(directories_lock_path(database_name(params)))],
        precheck: db_create_checks::check_params,
        state_check: |state, _, params| {
            db_create_checks::check_database_name(state, params)?;
            data_volume_access::find_volume(state, params, VOLUME_FIELDS).map(drop)
        },
        targets: |state, _, params| {
            let mut targets = data_volume_access::volume_job_targets(state, params, VOLUME_FIELDS)?;
            if Args::read(params).nodes.is_some() {
                targets.nodes = crate::shared::node_selector::job_targets_from_nodes(
                    state,
                    params,
                    Args::nodes,
                )?
                .nodes;
            }
            Ok(targets)
        },
        ..database_lookup::ACT
    },
    run: |run| Box::pin(db_create(run)),
};

async fn db_create(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let name = database_name(run.params());
    let (volume_name, volume) =
        data_volume_access::find_volume(&run.state(), run.params(), VOLUME_FIELDS)?;
    let requester = VolumeRequester { run: &run, disk: &volume.disk, volume: &volume_name };
    let checks = db_create_checks::plan_new_database(&requester, &volume);
    let plan: NewDatabasePlan = run.memoize_across_reruns("plan", checks).await?;
    data_volume_access::warn_about_ignored_params(&run, JOB.declaration.params);
    plan.warnings.iter().for_each(|warning| run.warn(warning));
    let id = plan.config.id.as_str();
    let admin_password = match args.password {
        Some(given) => given.to_owned(),
        None => run.secrets().derive_secret_plaintext(ADMIN_PURPOSE, id)?,
    };
    let passwords = Passwords {
        admin: Some(admin_password.clone()),
        superuser: run.secrets().derive_secret_plaintext(SUPERUSER_PURPOSE, id)?,
    };
    let entry = json!({"create": plan.config, "ports": plan.ports, "password": passwords});
    let database = ResolvedDatabase {
        name: name.to_owned(),
        config: plan.config.clone(),
        volume: volume.clone(),
        ..ResolvedDatabase::default()
    };
    let handle = DatabaseHandle::new(&run, &database);
    db_set::run_db_set_job(&handle, "create", entry).await?;
    let first = plan.config.active.first().copied().unwrap_or_default();
    let options = InitOptions {
        admin_password: Some(admin_password),
        ..InitOptions::for_database(&database, run.job_id(), plan.config.version)
    };
    if let Err(error) = create_directories(&requester, &plan, first, options).await {
        // Remove the partly created database. Ignore cleanup errors, so that the original error is
        // reported. Anything that is left behind is later reported under `problems`, in the
        // cluster's or the database's status.
        let remove = NodeOperation::RemoveInstance { directory: database.directory_name() };
        let _ = requester.run_command("remove", first, remove).await;
        let _ = db_set::run_db_set_job(&handle, "remove", json!({"remove": true})).await;
        return Err(error);
    }
    let seeded = DatabaseFailoverStep::Seeded { node: first, timeline: 1, job: run.job_id() };
    handle.propose_step(0, seeded).await?;
    let health = wait_for_instances(&handle).await?;
    if args.password.is_none() {
        run.derive_output_secret("password", ADMIN_PURPOSE, id);
    }
    Ok(json!({
        "connect": health.database.connection_uri(&run.state()),
        "password": null,
        "port": health.database.config.port,
        "version": plan.config.version,
    }))
}

async fn create_directories(
    requester: &VolumeRequester<'_>,
    plan: &NewDatabasePlan,
    first: u32,
    options: InitOptions,
) -> Result<(), JobError> {
    for node in &plan.nodes_outside_volume {
        requester.run_command("volume", *node, NodeOperation::CreateVolume).await?;
    }
    requester.run_command("initdb", first, NodeOperation::CreateInstance(options)).await
}

/// Waits until the new database's instances are ready. If the wait times out but the primary takes
/// writes, the job succeeds with a warning. Failing instead would lose the generated admin
/// password, which only a successful job returns.
async fn wait_for_instances(database: &DatabaseHandle<'_>) -> Result<Health, JobError> {
    let waited = database.wait_until("come up", |now| Ok(is_creation_complete(now))).await;
    let Err(JobError::Timeout(why)) = waited else { return waited };
    let health = database.health().await?;
    if health.run_state() != RunState::Running {
        return Err(JobError::Timeout(format!("{why}. To begin again, use db_stop and db_delete")));
    }
    database
        .run
        .warn(format!("not all standbys have caught up: {}", database.describe_health(&health)));
    Ok(health)
}

fn is_creation_complete(health: &Health) -> bool {
    let database = &health.database;
    let Some(state) = &database.failover else { return false };
    if !database.config.running {
        return health.run_state() == RunState::Setup;
    }
    let mut standbys = database.config.active.iter().filter(|node| **node != state.last);
    health.run_state() == RunState::Running && standbys.all(|n| health.has_caught_up(*n))
}
