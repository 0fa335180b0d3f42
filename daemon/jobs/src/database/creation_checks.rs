//! The checks of `db_create`, on its parameters and on every node. They all run before anything is
//! created.

use super::lookup_and_wait::database_name;
use crate::data_volumes::{self, VolumeRequester};
use crate::error::check_param_range;
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::job_declaration::Params;
use tiebeam_databases::agent_rules::FREE_BYTES_MIN;
use tiebeam_databases::database_config::{
    self, DataVolumeConfig, DatabaseConfig, ResolvedDatabase,
};
use tiebeam_databases::node_requests::{
    DatabaseNodeInspection, NOT_INSTALLED, VERSION_MIN, VolumeOperation,
};
use tiebeam_databases::server_parameters::{PostgresParameterValue, parse_parameters};
use tiebeam_databases::size_units::format_size;
use tiebeam_proto::RpcError;

pub(super) const VOLUME_FIELDS: [&str; 2] = ["data_volume_name", "data_volume_id"];
const DATABASES_MAX: usize = 32;
const INSTANCES_MAX: i64 = 5;
const MEMORY_BYTES_MIN: u64 = 64 << 20;
/// A new database needs this much free space, so that it does not begin read-only.
const FREE_BYTES_NEEDED: u64 = 2 * FREE_BYTES_MIN;
/// The ports to choose from. The first is ConfD's default.
const DEFAULT_PORTS: std::ops::Range<u16> = 8563..8663;

/// The result of the checks, which is memoized.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct NewDatabasePlan {
    /// The entry, without its port.
    pub config: DatabaseConfig,
    /// The ports that are free on all nodes.
    pub ports: Vec<u16>,
    /// The nodes that have the volume's disk, but are not among the volume's nodes.
    pub nodes_outside_volume: Vec<u32>,
    pub warnings: Vec<String>,
}

/// The parameter `version`.
enum RequestedPostgresVersion {
    Newest,
    /// A version of Exasol, such as 6.1.1.
    Exasol,
    Major(u32),
}

fn requested_version(params: &Params) -> Result<RequestedPostgresVersion, RpcError> {
    let Some(text) = params.get("version").and_then(Value::as_str) else {
        return Ok(RequestedPostgresVersion::Newest);
    };
    let numbers: Option<Vec<u32>> = text.split('.').map(|part| part.parse().ok()).collect();
    match numbers.as_deref() {
        Some([major]) if *major >= VERSION_MIN => Ok(RequestedPostgresVersion::Major(*major)),
        Some([_, _, _]) => Ok(RequestedPostgresVersion::Exasol),
        _ => Err(RpcError::invalid("version", "give a major version of PostgreSQL, from 15")),
    }
}

fn given_parameters(params: &Params) -> Result<BTreeMap<String, PostgresParameterValue>, RpcError> {
    let entries = params.get("params").and_then(Value::as_array).into_iter().flatten();
    let entries = Vec::from_iter(entries.filter_map(Value::as_str).map(str::to_owned));
    parse_parameters(&entries).map_err(|why| RpcError::invalid("params", why))
}

pub(super) fn check_params(params: &Params) -> Result<(), RpcError> {
    if data_volumes::size_param(params, "mem_size")? < MEMORY_BYTES_MIN {
        return Err(RpcError::invalid("mem_size", "a database needs at least 64 MiB"));
    }
    if params.get("password").is_some_and(|password| password == "") {
        return Err(RpcError::invalid("password", "it is empty; leave it out to have one made"));
    }
    check_param_range(params, "num_active_nodes", 1..=INSTANCES_MAX)?;
    check_param_range(params, "port", 1024..=65535)?;
    check_param_range(params, "volume_move_delay", 0..=i32::MAX.into())?;
    data_volumes::owner_param(params)?;
    requested_version(params)?;
    given_parameters(params).map(drop)
}

pub(super) fn check_database_name(state: &State, params: &Params) -> Result<(), RpcError> {
    let databases = database_config::databases(state);
    let reserved = ["postgres", "template0", "template1"];
    data_volumes::check_new_name("db_name", database_name(params), &reserved, databases.keys())?;
    if databases.len() >= DATABASES_MAX {
        return Err(RpcError::invalid("db_name", "a cluster has 32 databases at most: delete one"));
    }
    Ok(())
}

/// A node of `nodes` on which another database has the port, and that database's name.
pub(super) fn port_user<'a>(
    databases: &'a BTreeMap<String, ResolvedDatabase>,
    nodes: &[u32],
    port: u16,
) -> Option<(u32, &'a str)> {
    databases.values().filter(|other| other.config.port == port).find_map(|other| {
        let mut used = other.config.active.iter().chain(&other.config.reserve);
        Some((*used.find(|node| nodes.contains(node))?, other.name.as_str()))
    })
}

/// Builds the entry from the parameters alone.
fn requested_config(
    run: &Run,
    volume_name: &str,
    volume: &DataVolumeConfig,
) -> Result<DatabaseConfig, JobError> {
    let mut active = data_volumes::ordered_nodes(run)?;
    let count = run.int_param("num_active_nodes").and_then(|n| n.try_into().ok()).unwrap_or(1);
    if count > active.len() {
        return Err(JobError::Declined(format!(
            "`num_active_nodes` is {count}, and `nodes` has {}: add nodes, or lower it",
            active.len()
        )));
    }
    let strict = run.bool_param("strict", false);
    if strict && (count < 2 || volume.redundancy < 2) {
        return Err(JobError::Declined(format!(
            "`strict` needs 2 active nodes and redundancy 2, but there are {count} and {}: with \
             fewer, no commit would ever end",
            volume.redundancy
        )));
    }
    let id = Sha256::digest(format!("{} {}", run.state().cluster.id, run.job_id()));
    Ok(DatabaseConfig {
        id: tiebeam_proto::canonical::hex(&id[..4]),
        volume: volume_name.to_owned(),
        memory: format_size(data_volumes::size_param(run.params(), "mem_size")?),
        running: run.bool_param("auto_start", true),
        strict,
        reserve: active.split_off(count),
        active,
        owner: data_volumes::owner_param(run.params())?,
        volume_move_delay: run.int_param("volume_move_delay").map_or(600, i64::unsigned_abs),
        ..DatabaseConfig::default()
    })
}

/// Runs all checks.
pub(super) async fn plan_new_database(
    requester: &VolumeRequester<'_>,
    volume: &DataVolumeConfig,
) -> Result<NewDatabasePlan, JobError> {
    let run = requester.run;
    check_database_name(&run.state(), run.params())?;
    let config = requested_config(run, requester.volume, volume)?;
    let nodes = Vec::from_iter(config.active.iter().chain(&config.reserve).copied());
    let given_port = run.int_param("port").and_then(|port| u16::try_from(port).ok());
    let ports = given_port.map_or_else(|| DEFAULT_PORTS.collect(), |port| vec![port]);
    let mut plan = NewDatabasePlan { config, ports, ..NewDatabasePlan::default() };
    let mut versions = BTreeMap::new();
    for node in &nodes {
        let inspect = VolumeOperation::Inspect { ports: plan.ports.clone() };
        let found: DatabaseNodeInspection = requester.query(*node, inspect).await?;
        let is_in_volume = volume.nodes.contains(node);
        if let Some(why) = unfit_node_reason(run, &found, is_in_volume)? {
            return Err(requester.decline(*node, why));
        }
        if !is_in_volume {
            plan.nodes_outside_volume.push(*node);
        }
        plan.ports = unused_ports(requester, *node, found.free_ports, given_port)?;
        versions.insert(*node, found.versions);
    }
    plan.config.version = choose_version(requester, &versions, &mut plan.warnings)?;
    check_parameters(requester, &mut plan).await?;
    if plan.config.active.len() == 1 && volume.redundancy > 1 {
        plan.warnings.push("with one active node there is no standby and no failover".to_owned());
    } else if plan.config.active.len() > 1 && volume.redundancy == 1 {
        plan.warnings.push("the volume has redundancy 1: there is no automatic failover".into());
    }
    Ok(plan)
}

fn unfit_node_reason(
    run: &Run,
    found: &DatabaseNodeInspection,
    is_in_volume: bool,
) -> Result<Option<String>, JobError> {
    let memory = data_volumes::size_param(run.params(), "mem_size")?;
    let directory = found.directory.display();
    Ok(if found.versions.is_empty() {
        Some(NOT_INSTALLED.to_owned())
    } else if is_in_volume && found.entries.is_none() {
        Some(format!("{directory} is missing: check that the disk is mounted"))
    } else if found.free_bytes < FREE_BYTES_NEEDED {
        Some(format!(
            "a database needs {}, and {directory} has {} free: free some space",
            format_size(FREE_BYTES_NEEDED),
            format_size(found.free_bytes)
        ))
    } else if found.memory_bytes < memory {
        Some(format!(
            "`mem_size` is {}, and the node has {}: lower it",
            format_size(memory),
            format_size(found.memory_bytes)
        ))
    } else {
        None
    })
}

/// Those of a node's free ports that no stopped database has either.
fn unused_ports(
    requester: &VolumeRequester<'_>,
    node: u32,
    mut ports: Vec<u16>,
    given: Option<u16>,
) -> Result<Vec<u16>, JobError> {
    let databases = database_config::databases(&requester.run.state());
    ports.retain(|port| port_user(&databases, &[node], *port).is_none());
    if !ports.is_empty() {
        return Ok(ports);
    }
    let why = match given.map(|port| (port, port_user(&databases, &[node], port))) {
        Some((port, Some((_, other)))) => format!("the database {other} has the port {port}"),
        Some((port, None)) => format!("another program listens on the port {port}"),
        None => format!("none of the ports {DEFAULT_PORTS:?} is free on all nodes"),
    };
    Err(requester.decline(node, format!("{why}: give another `port`")))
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

/// Lets PostgreSQL check each parameter, and keeps those that it accepts.
async fn check_parameters(
    requester: &VolumeRequester<'_>,
    plan: &mut NewDatabasePlan,
) -> Result<(), JobError> {
    let given = given_parameters(requester.run.params())?;
    let values = given.iter().map(|(name, given)| (name.clone(), given.value.clone()));
    plan.config.parameters = values.collect();
    let Some(node) = plan.config.active.first().copied().filter(|_| !given.is_empty()) else {
        return Ok(());
    };
    let parameters = plan.config.parameters.clone();
    let check = VolumeOperation::CheckParameters { version: plan.config.version, parameters };
    for (name, error) in requester.query::<BTreeMap<String, String>>(node, check).await? {
        let had_dash = given.get(&name).is_some_and(|given| given.had_dash);
        if !had_dash || !error.starts_with("unrecognized configuration parameter") {
            let why = format!("`params`: {error}; correct {name}, or leave it out");
            return Err(requester.decline(node, why));
        }
        plan.config.parameters.remove(&name);
        plan.warnings.push(format!("-{name} is ignored: PostgreSQL has no such parameter"));
    }
    Ok(())
}
