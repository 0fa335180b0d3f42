//! Checks the job parameters that `db_create` and `db_configure` share, and lets PostgreSQL check
//! its own parameters.

use super::database_lookup;
use crate::JobError;
use crate::shared::data_volume_access::{self, VolumeRequester};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::job::declaration::{Param, Params};
use tiebeam_databases::node_requests::NodeOperation;
use tiebeam_databases::server_parameters::{PostgresParameterValue, parse_parameters};
use tiebeam_proto::RpcError;

const MEMORY_BYTES_MIN: u64 = 64 << 20;

pub(super) fn check_common_params(params: &Params) -> Result<(), RpcError> {
    if database_lookup::SharedArgs::read(params).mem_size.is_some()
        && data_volume_access::size_param(params, super::db_configure::Args::mem_size)?
            < MEMORY_BYTES_MIN
    {
        return Err(RpcError::invalid("mem_size", "a database needs at least 64 MiB"));
    }
    if database_lookup::SharedArgs::read(params).password == Some("") {
        return Err(RpcError::invalid("password", "it is empty; give one, or leave it out"));
    }
    data_volume_access::owner_param(params)?;
    super::access::parse_rules(params)?;
    parse_postgres_parameters(params, super::db_configure::Args::params)?;
    parse_postgres_parameters(params, super::db_configure::Args::params_add).map(drop)
}

pub(super) fn parse_postgres_parameters(
    params: &Params,
    param: Param,
) -> Result<BTreeMap<String, PostgresParameterValue>, RpcError> {
    let field = param.name;
    let entries = params.get(field).and_then(Value::as_array).into_iter().flatten();
    let entries = Vec::from_iter(entries.filter_map(Value::as_str).map(str::to_owned));
    parse_parameters(&entries).map_err(|why| RpcError::invalid(field, why))
}

/// Validates PostgreSQL configuration parameters with the PostgreSQL that is installed on one node.
pub(super) struct PostgresParameterValidator<'a> {
    pub requester: &'a VolumeRequester<'a>,
    pub node: u32,
    pub version: u32,
}

impl PostgresParameterValidator<'_> {
    /// Validates and returns the PostgreSQL parameters in the job parameter `param`. An unknown
    /// parameter with a leading dash, as in legacy Exasol scripts, is dropped with a warning. Any
    /// other parameter that PostgreSQL refuses declines the job.
    pub(super) async fn validate_parameters(
        &self,
        param: Param,
        warnings: &mut Vec<String>,
    ) -> Result<BTreeMap<String, String>, JobError> {
        let PostgresParameterValidator { requester, node, version } = *self;
        let field = param.name;
        let given = parse_postgres_parameters(requester.run.params(), param)?;
        let values = given.iter().map(|(name, given)| (name.clone(), given.value.clone()));
        let mut parameters = BTreeMap::from_iter(values);
        if parameters.is_empty() {
            return Ok(parameters);
        }
        let is_md5 = |method: &String| method.eq_ignore_ascii_case("md5");
        if parameters.get("password_encryption").is_some_and(is_md5) {
            let text = "with password_encryption=md5, a role that gets a password cannot log in, \
                unless a rule of `access` has md5";
            warnings.push(text.to_owned());
        }
        let check = NodeOperation::CheckParameters { version, parameters: parameters.clone() };
        for (name, error) in requester.query::<BTreeMap<String, String>>(node, check).await? {
            let had_dash = given.get(&name).is_some_and(|given| given.had_dash);
            if !had_dash || !error.starts_with("unrecognized configuration parameter") {
                let why = format!("`{field}`: {error}; correct {name}, or leave it out");
                return Err(requester.decline(node, why));
            }
            parameters.remove(&name);
            warnings.push(format!("-{name} is ignored: PostgreSQL has no such parameter"));
        }
        Ok(parameters)
    }
}
