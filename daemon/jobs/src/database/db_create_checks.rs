//! The checks of `db_create`, on its parameters and on every node. They all run before anything is
//! created.

use super::database_lookup::database_name;
use super::parameter_checks::{self, PostgresParameterValidator};
use super::{db_create, node_capacity_checks};
use crate::shared::data_volume_access::{self, VolumeRequester};
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::job::declaration::Params;
use tiebeam_databases::config::{self, DatabaseConfig, VolumeConfig};
use tiebeam_databases::node_requests::VERSION_MIN;
use tiebeam_databases::size_units::format_size;
use tiebeam_proto::RpcError;

pub(super) const VOLUME_FIELDS: [&str; 2] =
    [db_create::Args::data_volume_name.name, db_create::Args::data_volume_id.name];
const DATABASES_MAX: usize = 32;
/// The range from which a new database gets its port if none is given. 8563 is the default port of
/// the legacy ConfD daemon.
const DEFAULT_PORTS: std::ops::Range<u16> = 8563..8663;

/// The plan that `db_create` derives from its checks. It is memoized, so that a new master
/// continues with the same plan.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct NewDatabasePlan {
    /// The new database's configuration. Its port is chosen later from `ports`.
    pub config: DatabaseConfig,
    /// The ports that are free on all nodes.
    pub ports: Vec<u16>,
    /// The new database's nodes on which its data volume does not exist yet. A data volume is a
    /// directory on a named disk. Each of these nodes has a disk of that name, so `db_create`
    /// creates the directory there.
    pub nodes_outside_volume: Vec<u32>,
    pub warnings: Vec<String>,
}

/// The PostgreSQL version that the `version` parameter asks for.
enum RequestedPostgresVersion {
    Newest,
    /// A three-part Exasol version such as 6.1.1, from a legacy script. The newest installed
    /// PostgreSQL is used instead, with a warning.
    Exasol,
    Major(u32),
}

fn requested_version(params: &Params) -> Result<RequestedPostgresVersion, RpcError> {
    let Some(text) = db_create::Args::read(params).version else {
        return Ok(RequestedPostgresVersion::Newest);
    };
    let numbers: Option<Vec<u32>> = text.split('.').map(|part| part.parse().ok()).collect();
    match numbers.as_deref() {
        Some([major]) if *major >= VERSION_MIN => Ok(RequestedPostgresVersion::Major(*major)),
        Some([_, _, _]) => Ok(RequestedPostgresVersion::Exasol),
        _ => Err(RpcError::invalid("version", "give a major version of PostgreSQL, from 15")),
    }
}

pub(super) fn check_params(params: &Params) -> Result<(), RpcError> {
    requested_version(params)?;
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || "_.@-".contains(letter);
    let locale = db_create::Args::read(params).locale;
    if locale.is_some_and(|name| name.is_empty() || !name.chars().all(is_in_name)) {
        return Err(RpcError::invalid("locale", "give a name from `locale -a`, such as C.utf8"));
    }
    parameter_checks::check_common_params(params)
}

pub(super) fn check_database_name(state: &State, params: &Params) -> Result<(), RpcError> {
    let databases = config::databases(state);
    let reserved = ["postgres", "template0", "template1"];
    data_volume_access::check_volume_or_database_name(
        "db_name",
        database_name(params),
        &reserved,
        databases.keys(),
    )?;
    if databases.len() >= DATABASES_MAX {
        return Err(RpcError::invalid("db_name", "a cluster has 32 databases at most: delete one"));
    }
    Ok(())
}

/// Builds the new database's configuration from the job's parameters, without querying any node.
fn requested_config(
    run: &Run,
    volume_name: &str,
    volume: &VolumeConfig,
) -> Result<DatabaseConfig, JobError> {
    let args = db_create::Args::read(run.params());
    let mut active = data_volume_access::nodes_in_given_order(run)?;
    let count = args.num_active_nodes.and_then(|n| n.try_into().ok()).unwrap_or(1);
    if count > active.len() {
        return Err(JobError::Declined(format!(
            "`num_active_nodes` is {count}, and `nodes` has {}: add nodes, or lower it",
            active.len()
        )));
    }
    let id = Sha256::digest(format!("{} {}", run.state().cluster.id, run.job_id()));
    let config = DatabaseConfig {
        id: tiebeam_proto::canonical::hex(&id[..4]),
        volume: volume_name.to_owned(),
        memory: format_size(data_volume_access::size_param(
            run.params(),
            db_create::Args::mem_size,
        )?),
        running: args.auto_start,
        strict: args.strict,
        locale: args.locale.map(str::to_owned),
        ctype: args.locale.is_none().then(|| "C.utf8".to_owned()),
        reserve: active.split_off(count),
        active,
        owner: data_volume_access::owner_param(run.params())?,
        volume_move_delay: args.volume_move_delay.map_or(600, i64::unsigned_abs),
        ..DatabaseConfig::default()
    };
    config.validate_strict_replication(volume.redundancy).map_err(JobError::Declined)?;
    Ok(config)
}

/// Checks the job's parameters and every node, and chooses the PostgreSQL version and the candidate
/// ports.
pub(super) async fn plan_new_database(
    requester: &VolumeRequester<'_>,
    volume: &VolumeConfig,
) -> Result<NewDatabasePlan, JobError> {
    let run = requester.run;
    check_database_name(&run.state(), run.params())?;
    let config = requested_config(run, requester.volume, volume)?;
    let nodes = config.all_configured_nodes();
    let given_port =
        db_create::Args::read(run.params()).port.and_then(|port| u16::try_from(port).ok());
    let ports = given_port.map_or_else(|| DEFAULT_PORTS.collect(), |port| vec![port]);
    let mut plan = NewDatabasePlan { config, ports, ..NewDatabasePlan::default() };
    let mut versions = BTreeMap::new();
    for node in &nodes {
        let found = node_capacity_checks::inspect_node(requester, *node, &plan.ports).await?;
        if !volume.nodes.contains(node) {
            plan.nodes_outside_volume.push(*node);
        } else if found.entries.is_none() {
            let directory = found.directory.display();
            let why = format!("{directory} is missing: check that the disk is mounted");
            return Err(requester.decline(*node, why));
        }
        node_capacity_checks::check_disk_space(requester, *node, &found)?;
        node_capacity_checks::check_memory(requester, *node, &found, &plan.config)?;
        plan.ports = node_capacity_checks::exclude_assigned_ports(
            requester,
            *node,
            found.free_ports,
            given_port,
        )?;
        versions.insert(*node, found.versions);
    }
    plan.config.version = choose_version(requester, &versions, &mut plan.warnings)?;
    for node in &nodes {
        node_capacity_checks::check_locale(requester, *node, &plan.config).await?;
    }
    let first = nodes.first().copied().unwrap_or_default();
    let check = PostgresParameterValidator { requester, node: first, version: plan.config.version };
    plan.config.parameters =
        check.validate_parameters(db_create::Args::params, &mut plan.warnings).await?;
    let libraries = plan.config.libraries();
    node_capacity_checks::check_libraries(requester, &nodes, plan.config.version, &libraries)
        .await?;
    plan.warnings.extend(super::access::configure(requester, &mut plan.config).await?);
    if plan.config.active.len() == 1 && volume.redundancy > 1 {
        plan.warnings.push("with one active node there is no standby and no failover".to_owned());
    } else if plan.config.active.len() > 1 && volume.redundancy == 1 {
        plan.warnings.push("the volume has redundancy 1: there is no automatic failover".into());
    }
    Ok(plan)
}

fn choose_version(
    requester: &VolumeRequester<'_>,
    installed: &BTreeMap<u32, Vec<u32>>,
    warnings: &mut Vec<String>,
) -> Result<u32, JobError> {
    let requested = requested_version(requester.run.params())?;
    let all = || installed.values().flatten().copied();
    let is_everywhere = |version: &u32| installed.values().all(|own| own.contains(version));
    let version = match requested {
        RequestedPostgresVersion::Major(version) => version,
        _ => all().filter(is_everywhere).max().or(all().max()).unwrap_or(VERSION_MIN),
    };
    if let Some((node, own)) = installed.iter().find(|(_, own)| !own.contains(&version)) {
        let why = format!(
            "PostgreSQL {version} is not installed, only {own:?}: install it, or give another \
             `version`"
        );
        return Err(requester.decline(*node, why));
    }
    if matches!(requested, RequestedPostgresVersion::Exasol) {
        warnings.push(format!("`version` is no version of PostgreSQL: {version} is used"));
    }
    Ok(version)
}
