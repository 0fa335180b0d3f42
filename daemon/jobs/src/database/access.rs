//! The parameters `access` and `monitoring`, which `db_create` and `db_configure` share.

use crate::JobError;
use crate::framework::params::{Strings, params};
use crate::shared::data_volume_access::{VolumeRequester, is_online};
use tiebeam_core::job::declaration::Params;
use tiebeam_databases::access_rules;
use tiebeam_databases::config::{DatabaseConfig, node_host};
use tiebeam_databases::node_requests::NodeOperation;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// who may connect, as lines of pg_hba.conf such as `hostssl shop app 10.1.0.0/16
    /// scram-sha-256`; [] admits every role with TLS and SCRAM
    access: Option<Strings<'a>> = optional(Texts);
    /// give admin the roles pg_monitor and pg_signal_backend, or take them
    monitoring: Option<bool> = optional(Bool);
}}

pub(super) fn parse_rules(params: &Params) -> Result<Option<Vec<String>>, RpcError> {
    let rules = Args::read(params).access.map(|rules| access_rules::parse(&rules.to_vec()));
    rules.transpose().map_err(|why| RpcError::invalid(Args::access.name, why))
}

/// Puts the job's parameters into `config`, and returns warnings.
pub(super) async fn configure(
    requester: &VolumeRequester<'_>,
    config: &mut DatabaseConfig,
) -> Result<Vec<String>, JobError> {
    let params = requester.run.params();
    config.monitoring = Args::read(params).monitoring.or(config.monitoring);
    let Some(rules) = parse_rules(params)? else { return Ok(Vec::new()) };
    let warnings = access_rules::warnings(&rules);
    config.access = Some(rules);
    note_source_addresses(requester, config).await?;
    Ok(warnings)
}

/// Asks each node from which addresses it reaches the others. A node with several networks may not
/// use the address that it has in the cluster, and its standby would then be rejected.
pub(super) async fn note_source_addresses(
    requester: &VolumeRequester<'_>,
    config: &mut DatabaseConfig,
) -> Result<(), JobError> {
    if config.access.as_ref().is_none_or(Vec::is_empty) {
        return Ok(());
    }
    let nodes = config.all_configured_nodes();
    let state = requester.run.state();
    let hosts = Vec::from_iter(nodes.iter().filter_map(|node| node_host(&state, *node)));
    for node in nodes.into_iter().filter(|node| is_online(requester.run, *node)) {
        let routes = NodeOperation::FindSourceAddresses { hosts: hosts.clone() };
        config.source_addresses.insert(node, requester.query(node, routes).await?);
    }
    Ok(())
}
