//! `db_configure`: changes a database's parameters, memory, port, password or version.

use super::database_lookup::{self, DB_NAME, TIMEOUT};
use super::parameter_checks::{self, PostgresParameterValidator};
use super::rolling_restart::{self, DatabaseRollingRestart};
use super::{access, db_set, major_upgrade, node_capacity_checks};
use crate::framework::params::{Strings, params};
use crate::shared::data_volume_access::{self, VolumeRequester};
use crate::shared::database_handle::{DatabaseHandle, declined_to_failed, has_serving_primary};
use crate::{Job, JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::ConfigTree;
use tiebeam_core::config::diff::diff_trees;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Redaction};
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_databases::agent_protocol::PostgresInstanceRole;
use tiebeam_databases::config::{DatabaseConfig, ResolvedDatabase};
use tiebeam_databases::health::Health;
use tiebeam_databases::node_requests::{NodeOperation, PasswordChange};
use tiebeam_databases::server_parameters::LIBRARIES;
use tiebeam_databases::size_units::format_size;

params! { struct Args<'a> {
    db_name: &'a str = DB_NAME;
    /// all parameters, as name=value
    params: Option<Strings<'a>> = optional(Lines);
    /// parameters to set, as name=value
    params_add: Option<Strings<'a>> = optional(Lines);
    /// names of parameters to remove
    params_delete: Strings<'a> = optional(Lines);
    /// the memory of each instance
    mem_size: Option<&'a str> = optional(IntOrLine);
    /// the port; the database must be stopped
    port: Option<i64> = optional(Int).with_range(1024, 65535);
    /// admin's password; the database must run
    password: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    /// commits wait while there is no standby
    strict: Option<bool> = optional(Bool);
    /// seconds for which a node is offline before a reserve replaces it
    volume_move_delay: Option<u64> = optional(Int).with_range(0, i32::MAX as i64);
    /// a user id and a group id, which are only recorded
    owner: Option<&'a Value> = data_volume_access::OWNER;
    /// restart as db_restart does, if a parameter needs it (default: false)
    restart: bool = optional(Bool);
    /// a newer major version of PostgreSQL; the database must be stopped
    version: Option<&'a str> = optional(IntOrLine);
    /// with `version`: upgrade although that disables subscriptions (default: false)
    force: bool = optional(Bool);
    timeout: Option<i64> = TIMEOUT;
    access: Option<Strings<'a>> = access::Args::access;
    monitoring: Option<bool> = access::Args::monitoring;
    /// replace the password of the superuser `tiebeam`; the database must run (default: false)
    new_superuser_password: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_configure",
        summary: "Change a database's parameters, memory, port, access, password or version",
        description: "PostgreSQL checks the new values first, and a wrong one changes nothing. \
            Running instances load the change at once. Returns `{pending_restart}`, the names of \
            the parameters that wait for `db_restart`. A dry run makes all checks. With \
            `version` it runs `pg_upgrade --check`, also on a running database, and returns \
            `{from, to, check, needs}`.",
        params: Args::PARAMS,
        examples: &[r#"{"db_name": "shop", "params_add": "max_connections=200", "restart": true}"#],
        precheck: |params| {
            major_upgrade::version_param(params)?;
            parameter_checks::check_common_params(params)
        },
        state_check: |state, _, params| database_lookup::find_database(state, params).map(drop),
        has_preview: true,
        ..database_lookup::RESTART
    },
    run: |run| Box::pin(db_configure(run)),
};

/// The validated change that `db_configure` applies. It is memoized, so that a new master continues
/// with the same plan.
#[derive(Serialize, Deserialize)]
struct DatabaseReconfigurationPlan {
    old: DatabaseConfig,
    new: DatabaseConfig,
    /// The configuration to go back to if an instance does not start.
    fallback: DatabaseConfig,
    /// The primary that gets the new password, if one was given.
    password_node: Option<u32>,
    /// For each node, the parameters of this call that `ALTER SYSTEM` overrides there.
    #[serde(default)]
    overrides: BTreeMap<u32, Vec<String>>,
    warnings: Vec<String>,
}

/// Returns `old` with the requested memory, owner, port, `strict` and `volume_move_delay`.
/// PostgreSQL's own parameters are merged separately.
fn requested_config(run: &Run, old: &DatabaseConfig) -> Result<DatabaseConfig, JobError> {
    let args = Args::read(run.params());
    let mut new = old.clone();
    if args.mem_size.is_some() {
        new.memory = format_size(data_volume_access::size_param(run.params(), Args::mem_size)?);
    }
    if args.owner.is_some() {
        new.owner = data_volume_access::owner_param(run.params())?;
    }
    new.port = args.port.and_then(|port| port.try_into().ok()).unwrap_or(old.port);
    new.strict = args.strict.unwrap_or(old.strict);
    let delay_s = args.volume_move_delay;
    new.volume_move_delay = delay_s.unwrap_or(old.volume_move_delay);
    Ok(new)
}

async fn merge_postgres_parameters(
    check: &PostgresParameterValidator<'_>,
    old: &DatabaseConfig,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<String, String>, JobError> {
    let run = check.requester.run;
    let mut parameters = match Args::read(run.params()).params {
        Some(_) => check.validate_parameters(Args::params, warnings).await?,
        None => old.parameters.clone(),
    };
    for entry in
        Args::read(run.params()).params_delete.iter().flat_map(|text| text.split_whitespace())
    {
        let (name, _) = entry.split_once('=').unwrap_or((entry, ""));
        let name = name.trim_start_matches('-').to_ascii_lowercase();
        // Deleting a parameter that is not set causes a warning instead of an error, so that a
        // script can safely repeat the call.
        if parameters.remove(&name).is_none() {
            warnings.push(format!("`params_delete`: {name} is not set"));
        }
    }
    parameters.extend(check.validate_parameters(Args::params_add, warnings).await?);
    Ok(parameters)
}

/// Checks on each online node that an instance could start with the new memory size, port and
/// PostgreSQL parameters.
async fn check_config_on_nodes(
    requester: &VolumeRequester<'_>,
    health: &Health,
    new: &DatabaseConfig,
) -> Result<(), JobError> {
    let old = &health.database;
    let changed = ResolvedDatabase { config: new.clone(), ..old.clone() };
    let nodes = new.all_configured_nodes().into_iter();
    for node in nodes.filter(|node| data_volume_access::is_online(requester.run, *node)) {
        if new.memory != old.config.memory || new.port != old.config.port {
            let found = node_capacity_checks::inspect_node(requester, node, &[new.port]).await?;
            node_capacity_checks::check_memory(requester, node, &found, new)?;
            if new.port != old.config.port {
                node_capacity_checks::exclude_assigned_ports(
                    requester,
                    node,
                    found.free_ports,
                    Some(new.port),
                )?;
            }
        }
        let parameters = changed.tuning_parameters();
        if parameters != old.tuning_parameters() && new.active.contains(&node) {
            let directory = old.directory_name();
            let check = NodeOperation::CheckStart { directory, version: new.version, parameters };
            if let Some(error) = requester.query::<Option<String>>(node, check).await? {
                let why = format!("the instance could not start: {error}; change the parameters");
                return Err(requester.decline(node, why));
            }
        }
    }
    Ok(())
}

async fn plan_change(
    database: &DatabaseHandle<'_>,
) -> Result<DatabaseReconfigurationPlan, JobError> {
    let run = database.run;
    database_lookup::ensure_initialized_and_not_held(database).await?;
    let health = rolling_restart::wait_for_config_reload(database).await?;
    let old = health.database.config.clone();
    let mut new = requested_config(run, &old)?;
    new.validate_strict_replication(health.database.volume.redundancy)
        .map_err(JobError::Declined)?;
    // With the database's `strict` setting, PostgreSQL blocks commits while no standby is
    // replicating. Require replicating standbys before enabling the setting. Also require them for
    // a password change while the setting is on, because that change is itself a transaction that
    // would block.
    let password = Args::read(run.params()).password;
    let needs_standby = new.strict && (!old.strict || password.is_some());
    if needs_standby && old.running && !health.has_streaming_quorum() {
        let why = database.describe_health(&health);
        return Err(JobError::Declined(format!("`strict` needs all standbys to stream: {why}")));
    }
    if new.port != old.port {
        database_lookup::ensure_stopped(&health, "a new `port`")?;
    }
    if Args::read(run.params()).new_superuser_password {
        database_lookup::require_running_primary(database, &health)?;
    }
    let primary = password.map(|_| database_lookup::require_running_primary(database, &health));
    let password_node = primary.transpose()?;
    let requester = VolumeRequester::for_database(run, &health.database);
    let nodes = old.active.iter().copied();
    let node =
        nodes.min_by_key(|node| !data_volume_access::is_online(run, *node)).unwrap_or_default();
    let check = PostgresParameterValidator { requester: &requester, node, version: old.version };
    let mut warnings = Vec::new();
    new.parameters = merge_postgres_parameters(&check, &old, &mut warnings).await?;
    if new.memory != old.memory && new.parameters.contains_key("shared_buffers") {
        warnings.push("the parameter shared_buffers overrides its share of `mem_size`".to_owned());
    }
    if new.parameters.get(LIBRARIES) != old.parameters.get(LIBRARIES) {
        let nodes = new.all_configured_nodes();
        node_capacity_checks::check_libraries(&requester, &nodes, new.version, &new.libraries())
            .await?;
    }
    check_config_on_nodes(&requester, &health, &new).await?;
    warnings.extend(access::configure(&requester, &mut new).await?);
    let fallback = rolling_restart::effective_config(&health);
    let overrides = find_overrides(run, &health, &new)?;
    Ok(DatabaseReconfigurationPlan { old, new, fallback, password_node, overrides, warnings })
}

/// An override would hide the new value until the instance's next start. Those of other parameters
/// stay.
fn find_overrides(
    run: &Run,
    health: &Health,
    new: &DatabaseConfig,
) -> Result<BTreeMap<u32, Vec<String>>, JobError> {
    let mut given = parameter_checks::parse_postgres_parameters(run.params(), Args::params)?;
    given.extend(parameter_checks::parse_postgres_parameters(run.params(), Args::params_add)?);
    let before = health.database.tuning_parameters();
    let after = ResolvedDatabase { config: new.clone(), ..health.database.clone() };
    let after = after.tuning_parameters();
    let is_set = |name: &String| given.contains_key(name) || before.get(name) != after.get(name);
    let mut overrides = BTreeMap::new();
    for node in health.instances.keys().copied() {
        let edited = health.status(node).into_iter().flat_map(|it| &it.hand_edits.parameters);
        let names = Vec::from_iter(edited.filter(|name| is_set(name)).cloned());
        if !names.is_empty() {
            overrides.insert(node, names);
        }
    }
    Ok(overrides)
}

/// A child job makes the change, so the dry run has no writes from which its diff could come.
fn show_changes(run: &Run, name: &str, plan: &DatabaseReconfigurationPlan) -> Result<(), JobError> {
    let at = path(&["databases", name]);
    let tree = |config: &DatabaseConfig| {
        let mut entry = json!(config);
        // An empty map is not stored, and the diff must name each parameter.
        entry["parameters"] = json!(config.parameters);
        ConfigTree::default().set(&at, &entry, 1)
    };
    for change in diff_trees(&tree(&plan.old)?, &tree(&plan.new)?, &at) {
        run.add_state_write(PlannedStateWrite::Shown { change: Box::new(change) });
    }
    Ok(())
}

async fn set_password(database: &DatabaseHandle<'_>, primary: u32) -> Result<(), JobError> {
    let run = database.run;
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    let password = Args::read(run.params()).password.unwrap_or_default();
    let change = NodeOperation::SetAdminPassword(PasswordChange {
        version: resolved.config.version,
        port: resolved.config.port,
        password: password.to_owned(),
    });
    VolumeRequester::for_database(run, &resolved).run_command("password", primary, change).await?;
    db_set::run_db_set_job(database, "password", json!({"admin_password": password})).await
}

/// The agents do the work, so it also ends well after a failover.
async fn replace_superuser_password(database: &DatabaseHandle<'_>) -> Result<(), JobError> {
    db_set::run_db_set_job(database, "superuser", json!({"new_superuser": true})).await?;
    let revision = database.health().await?.database.revision;
    let is_done = |health: &Health| {
        let has_it = |node: &u32| match health.role(*node) {
            PostgresInstanceRole::Primary | PostgresInstanceRole::Standby => {
                health.status(*node).is_some_and(|status| status.password_revision >= revision)
            }
            _ => true,
        };
        Ok(has_serving_primary(health)? && health.instances.keys().all(has_it))
    };
    database.wait_until("taken its new superuser password", is_done).await.map(drop)
}

async fn db_configure(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let database = database_lookup::database_handle_from_params(&run)?;
    if let Some(version) = major_upgrade::version_param(run.params())? {
        return major_upgrade::upgrade(&database, version).await;
    }
    let change = run.memoize_across_reruns("plan", plan_change(&database)).await?;
    change.warnings.iter().for_each(|warning| run.warn(warning));
    if run.is_action_dry_run() {
        show_changes(&run, &database.name, &change)?;
        return Ok(Value::Null);
    }
    db_set::write_changed_fields(&database, "configure", &change.old, &change.new).await?;
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    for (node, names) in change.overrides {
        let reset = NodeOperation::ResetOverrides { instance: (&resolved).into(), names };
        let requester = VolumeRequester::for_database(&run, &resolved);
        requester.run_command("overrides", node, reset).await.map_err(declined_to_failed)?;
    }
    if let Some(primary) = change.password_node {
        set_password(&database, primary).await.map_err(declined_to_failed)?;
    }
    if args.new_superuser_password {
        replace_superuser_password(&database).await.map_err(declined_to_failed)?;
    }
    let mut health = rolling_restart::wait_for_config_reload(&database).await?;
    let is_needed = args.restart && !health.parameter_names_pending_restart().is_empty();
    if run.memoize_across_reruns("restart", async { Ok(is_needed) }).await? {
        health = DatabaseRollingRestart { database: &database, fallback: &change.fallback }
            .run()
            .await?;
    }
    database_lookup::warn_about_offline_nodes(&run, &health);
    Ok(json!({"pending_restart": health.parameter_names_pending_restart()}))
}
