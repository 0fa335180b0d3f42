//! Checks that a node can take an instance: its PostgreSQL, disk space, memory, port and locale.

use crate::JobError;
use crate::shared::data_volume_access::VolumeRequester;
use std::collections::BTreeMap;
use tiebeam_databases::config::{self, DatabaseConfig, ResolvedDatabase};
use tiebeam_databases::disk_space::OWN_DISK;
use tiebeam_databases::import::Collation;
use tiebeam_databases::node_requests::{NOT_INSTALLED, NodeOperation, PlacementFacts};
use tiebeam_databases::size_units::{format_size, parse_size};

/// Queries a node's PostgreSQL versions, disk space, memory and free ports. Declines the job if the
/// node is offline, or lacks PostgreSQL or the volume's disk.
pub(super) async fn inspect_node(
    requester: &VolumeRequester<'_>,
    node: u32,
    ports: &[u16],
) -> Result<PlacementFacts, JobError> {
    let inspect = NodeOperation::Inspect { ports: ports.to_vec() };
    let found: PlacementFacts = requester.query(node, inspect).await?;
    if found.versions.is_empty() {
        return Err(requester.decline(node, NOT_INSTALLED));
    }
    Ok(found)
}

pub(super) fn check_disk_space(
    requester: &VolumeRequester<'_>,
    node: u32,
    found: &PlacementFacts,
) -> Result<(), JobError> {
    if found.free_bytes >= OWN_DISK.new_instance {
        return Ok(());
    }
    let why = format!(
        "a database needs {}, and {} has {} free: free some space",
        format_size(OWN_DISK.new_instance),
        found.directory.display(),
        format_size(found.free_bytes)
    );
    Err(requester.decline(node, why))
}

pub(super) fn check_memory(
    requester: &VolumeRequester<'_>,
    node: u32,
    found: &PlacementFacts,
    config: &DatabaseConfig,
) -> Result<(), JobError> {
    if found.memory_bytes >= parse_size(&config.memory).unwrap_or_default() {
        return Ok(());
    }
    let present = format_size(found.memory_bytes);
    let why = format!("`mem_size` is {}, and the node has {present}: lower it", config.memory);
    Err(requester.decline(node, why))
}

/// Whether a parameter names a locale or a time zone, which one node may have and another not.
pub(super) fn depends_on_system(name: &str) -> bool {
    name.starts_with("lc_") || name.ends_with("timezone")
}

/// Declines the job if the node lacks the database's locale, or one that a parameter names.
/// PostgreSQL checks the value of `lc_time` against the same locales.
pub(super) async fn check_locale(
    requester: &VolumeRequester<'_>,
    node: u32,
    config: &DatabaseConfig,
) -> Result<(), JobError> {
    let refusals = |parameters| {
        let check = NodeOperation::CheckParameters { version: config.version, parameters };
        requester.query::<BTreeMap<String, String>>(node, check)
    };
    let mut named = config.parameters.clone();
    named.retain(|name, _| depends_on_system(name));
    if !named.is_empty()
        && let Some((name, error)) = refusals(named).await?.pop_first()
    {
        return Err(requester.decline(node, format!("{error}: install it there, or change {name}")));
    }
    let Some(locale) = config.locale.as_ref().or(config.ctype.as_ref()) else { return Ok(()) };
    if refusals([("lc_time".to_owned(), locale.clone())].into()).await?.is_empty() {
        return Ok(());
    }
    let why = format!("the `locale` {locale} is not installed: `locale -a` lists those that are");
    Err(requester.decline(node, why))
}

/// One sentence for each library or collation that one of these nodes lacks. An offline node is an
/// obstacle too, because it could not start its instance when it returns.
pub(super) async fn software_obstacles(
    requester: &VolumeRequester<'_>,
    nodes: &[u32],
    version: u32,
    (libraries, collations): (&[String], &[Collation]),
) -> Vec<String> {
    let mut collations = collations.to_vec();
    collations.retain(|it| !it.is_built_in());
    if libraries.is_empty() && collations.is_empty() {
        return Vec::new();
    }
    let check = NodeOperation::CheckSoftware { version, libraries: libraries.to_vec(), collations };
    let queries = nodes.iter().map(|node| requester.query::<Vec<String>>(*node, check.clone()));
    let answers = futures_util::future::join_all(Vec::from_iter(queries)).await;
    let describe = |(answer, node): (Result<Vec<String>, JobError>, &u32)| match answer {
        Ok(found) => found.iter().map(|why| requester.decline(*node, why).to_string()).collect(),
        Err(error) => vec![error.to_string()],
    };
    answers.into_iter().zip(nodes).flat_map(describe).collect()
}

/// Declines the job unless each of these nodes allows and has the libraries.
pub(super) async fn check_libraries(
    requester: &VolumeRequester<'_>,
    nodes: &[u32],
    version: u32,
    libraries: &[String],
) -> Result<(), JobError> {
    let obstacles = software_obstacles(requester, nodes, version, (libraries, &[])).await;
    if obstacles.is_empty() { Ok(()) } else { Err(JobError::Declined(obstacles.join(".\n"))) }
}

/// The name of a database that has the port on one of `nodes`.
pub(super) fn database_using_port<'a>(
    databases: &'a BTreeMap<String, ResolvedDatabase>,
    nodes: &[u32],
    port: u16,
) -> Option<&'a str> {
    let has_port = |other: &&ResolvedDatabase| {
        other.config.port == port && nodes.iter().any(|node| other.agent_nodes().contains(node))
    };
    databases.values().find(has_port).map(|other| other.name.as_str())
}

/// Returns the `ports` that are not assigned to a database on this node. The caller has checked
/// that nothing listens on them, but that check misses stopped databases. Declines the job if no
/// port is left. `given` is the port that the user requested, if any, for the error message.
pub(super) fn exclude_assigned_ports(
    requester: &VolumeRequester<'_>,
    node: u32,
    mut ports: Vec<u16>,
    given: Option<u16>,
) -> Result<Vec<u16>, JobError> {
    let databases = config::databases(&requester.run.state());
    ports.retain(|port| database_using_port(&databases, &[node], *port).is_none());
    if !ports.is_empty() {
        return Ok(ports);
    }
    let why = match given.map(|port| (port, database_using_port(&databases, &[node], port))) {
        Some((port, Some(other))) => format!("the database {other} has the port {port}"),
        Some((port, None)) => format!("another program listens on the port {port}"),
        None => "none of the default ports is free on all nodes".to_owned(),
    };
    Err(requester.decline(node, format!("{why}: give another `port`")))
}
