//! Looks up data volumes, and runs operations on them through the nodes. Shared by the `storage`
//! and `database` jobs.

use super::node_selector;
use crate::framework::params::{Strings, params};
use crate::{CommandRequest, JobError, Run};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Param, ParamType, Params};
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_databases::config::{self, ResolvedDatabase, VolumeConfig};
use tiebeam_databases::node_requests::{NodeOperation, NodeRequest, WARNING_PREFIX};
use tiebeam_databases::size_units::parse_size;
use tiebeam_proto::RpcError;

const DEFAULT_OWNER: [u32; 2] = [500, 500];
/// A parameter of ConfD that means nothing here. Its field gives it a name.
pub(crate) const IGNORED: Param = Param::optional(
    "",
    ParamType::Object,
    "accepted for ConfD's scripts, and ignored with a warning",
);

pub(crate) const OWNER: Param = Param::optional(
    "owner",
    ParamType::List,
    "a user id and a group id, which are only recorded (default: [500, 500])",
);

params! { struct SharedArgs<'a> {
    owner: Option<&'a Value> = OWNER;
    nodes: Strings<'a> = optional(Nodes);
}}

/// Adds a warning for each parameter that the caller gave and that is declared as ignored.
pub(crate) fn warn_about_ignored_params(run: &Run, declared: &[Param]) {
    for param in
        declared.iter().filter(|p| p.about == IGNORED.about && run.params().contains_key(p.name))
    {
        run.warn(format!("`{}` is ignored: it has no meaning for PostgreSQL", param.name));
    }
}

pub(crate) fn owner_param(params: &Params) -> Result<[u32; 2], RpcError> {
    let Some(given) = SharedArgs::read(params).owner.and_then(Value::as_array) else {
        return Ok(DEFAULT_OWNER);
    };
    let parse = |id: &Value| id.to_string().trim_matches('"').parse().ok();
    let ids: Option<Vec<u32>> = given.iter().map(parse).collect();
    let owner = ids.and_then(|ids| ids.try_into().ok());
    owner.ok_or_else(|| RpcError::invalid("owner", "give two numbers, such as [500, 500]"))
}

/// Parses a mandatory size parameter, such as `16 GiB`, into bytes.
pub(crate) fn size_param(params: &Params, param: Param) -> Result<u64, RpcError> {
    let field = param.name;
    let bytes = params.get(field).and_then(Value::as_str).and_then(parse_size);
    bytes.ok_or_else(|| RpcError::invalid(field, "give a number with a unit, such as 16 GiB"))
}

/// Checks the name of a new volume or database. Both become names of directories.
pub(crate) fn check_volume_or_database_name<'a>(
    field: &str,
    name: &str,
    reserved: &[&str],
    mut existing: impl Iterator<Item = &'a String>,
) -> Result<(), RpcError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !(1..=63).contains(&name.len()) || name.starts_with('-') || !name.bytes().all(is_allowed) {
        let rule = "a name has 1 to 63 letters, digits, _ and -, and does not begin with -";
        return Err(RpcError::invalid(field, rule));
    }
    if reserved.iter().any(|word| word.eq_ignore_ascii_case(name)) {
        return Err(RpcError::invalid(field, format!("{name} is reserved: take another name")));
    }
    match existing.find(|other| other.eq_ignore_ascii_case(name)) {
        Some(other) => Err(RpcError::invalid(field, format!("{other} exists: take another name"))),
        None => Ok(()),
    }
}

/// The targets of a job that acts on all nodes of the volume that [`find_volume`] finds.
pub(crate) fn volume_job_targets(
    state: &State,
    params: &Params,
    fields: [&str; 2],
) -> Result<JobTargets, RpcError> {
    let (name, mut volume) = find_volume(state, params, fields)?;
    volume.nodes.sort_unstable();
    Ok(JobTargets::from_nodes(volume.nodes)
        .with_config_dependency(state, &[config::VOLUMES_SECTION, &name]))
}

/// Finds the data volume that a job selects, by name in the parameter `name_field` or by id in
/// `id_field`.
pub(crate) fn find_volume(
    state: &State,
    params: &Params,
    [name_field, id_field]: [&str; 2],
) -> Result<(String, VolumeConfig), RpcError> {
    let volumes = config::volumes(state);
    let name = params.get(name_field).and_then(Value::as_str);
    let id = params.get(id_field).and_then(Value::as_i64);
    let is_named = |(own, volume): &(&String, &VolumeConfig)| {
        name == Some(own) || id == Some(volume.id.into())
    };
    if let Some((name, volume)) = volumes.iter().find(is_named) {
        return Ok((name.clone(), volume.clone()));
    }
    let field = if name.is_some() { name_field } else { id_field };
    let given = name.map_or_else(|| id.unwrap_or_default().to_string(), str::to_owned);
    let error = RpcError::no_such(field, "volume", &given, volumes.keys().map(String::as_str));
    let known = error.hint.clone().unwrap_or_default();
    Err(error.hint(format!(
        "{known}; create one with st_volume_create name: NAME type: data disk: disk1 size: 50 GiB \
         nodes: all redundancy: 2"
    )))
}

/// The nodes of the parameter `nodes`, in the order given.
pub(crate) fn nodes_in_given_order(run: &Run) -> Result<Vec<u32>, JobError> {
    let mut nodes = Vec::new();
    for selector in SharedArgs::read(run.params()).nodes.to_vec() {
        for node in node_selector::nodes_from_selectors(run, "nodes", &vec![selector].into())? {
            if nodes.contains(&node) {
                return Err(JobError::Declined(format!("`nodes` has node {node} twice")));
            }
            nodes.push(node);
        }
    }
    if nodes.is_empty() {
        return Err(JobError::Declined("`nodes` is empty: name at least one node".to_owned()));
    }
    Ok(nodes)
}

pub(crate) fn is_online(run: &Run, node: u32) -> bool {
    run.cluster().node_state(node) == MemberLiveness::Online
}

/// Sends requests about one volume to nodes.
pub(crate) struct VolumeRequester<'a> {
    pub run: &'a Run,
    pub disk: &'a str,
    pub volume: &'a str,
}

impl<'a> VolumeRequester<'a> {
    pub(crate) fn for_database(run: &'a Run, database: &'a ResolvedDatabase) -> Self {
        VolumeRequester { run, disk: &database.volume.disk, volume: &database.config.volume }
    }

    fn request(&self, operation: NodeOperation) -> NodeRequest {
        NodeRequest { disk: self.disk.to_owned(), volume: self.volume.to_owned(), operation }
    }

    /// Builds a `Declined` error whose message is the node's name followed by `why`.
    pub(crate) fn decline(&self, node: u32, why: impl std::fmt::Display) -> JobError {
        JobError::Declined(format!("{}: {why}", self.run.state().node_name(node)))
    }

    /// Runs a read-only operation on a node, and parses its response. Any failure declines the job.
    pub(crate) async fn query<T: DeserializeOwned>(
        &self,
        node: u32,
        operation: NodeOperation,
    ) -> Result<T, JobError> {
        if !is_online(self.run, node) {
            return Err(self.decline(node, "the node is offline: start it, or leave it out"));
        }
        let response = self
            .run
            .environment()
            .databases()
            .query_volume_on_node(node, self.request(operation))
            .await;
        let response = response.map_err(|why| self.decline(node, why))?;
        serde_json::from_value(response).map_err(|error| self.decline(node, error))
    }

    /// Runs an operation on a node as an at-most-once command. The key that identifies the command
    /// within the job is `<verb>-n<node>`.
    pub(crate) async fn run_command(
        &self,
        verb: &str,
        node: u32,
        operation: NodeOperation,
    ) -> Result<(), JobError> {
        self.run_command_for_output(verb, node, operation).await.map(drop)
    }

    /// Like [`Self::run_command`], and returns the command's output.
    pub(crate) async fn run_command_for_output(
        &self,
        verb: &str,
        node: u32,
        operation: NodeOperation,
    ) -> Result<String, JobError> {
        let request = CommandRequest {
            key: format!("{verb}-n{node}"),
            node,
            timeout_s: operation.timeout_s(),
            own: true,
            volume: Some(Box::new(self.request(operation))),
            ..CommandRequest::default()
        };
        let record = self.run.run_command(request).await?;
        let warnings = record.output.lines().filter_map(|line| line.strip_prefix(WARNING_PREFIX));
        BTreeSet::from_iter(warnings).into_iter().for_each(|text| self.run.warn(text));
        let last_line = record.output.lines().last().or(record.evidence.as_deref());
        let name = self.run.state().node_name(node);
        let text = format!("{name}: {}", last_line.unwrap_or(&record.result));
        match record.result.as_str() {
            "ok" => Ok(record.output),
            "cancelled" => Err(JobError::Cancelled(text)),
            "indeterminate" => Err(JobError::Indeterminate(text)),
            _ => Err(JobError::Failed(text)),
        }
    }
}
