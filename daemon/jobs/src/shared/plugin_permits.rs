//! Permits for the jobs of plug-ins. `where` limits their parameters.

use super::config_path_permits::permits_where;
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::device_action_state::PermitsCoveringJob;
use tiebeam_core::job::declaration::{Caller, Declaration, ParamType, Params, Redaction};
use tiebeam_proto::RpcError;
use tiebeam_proto::json::one_or_many;

type Limits = BTreeMap<String, Vec<String>>;

/// A call may give a number or a flag as a string, so values are compared as texts.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// Checks `where` against each job of the permit.
pub(crate) fn parse_limits(jobs: &[&Declaration], given: &Params) -> Result<Limits, RpcError> {
    use ParamType::{Bool, Int, Line, Name, Nodes, Text};
    let mut limits = Limits::new();
    for (name, allowed) in given {
        for job in jobs {
            let known = job.params.iter().map(|param| param.name);
            let kind = format!("parameter of {}", job.name);
            let param = job.find_param(name);
            let param = param.ok_or_else(|| RpcError::no_such("where", &kind, name, known))?;
            let is_word = matches!(param.kind, Line | Text | Name | Int | Bool | Nodes);
            if !is_word || param.secrecy != Redaction::Open {
                let why = format!("`{name}` is a secret, or no single word or whole number");
                return Err(RpcError::invalid("where", why));
            }
        }
        let allowed = one_or_many(allowed);
        let texts: Option<Vec<_>> = allowed.iter().map(text).collect();
        let wrong =
            || RpcError::invalid("where", format!("give `{name}` a value, or a list of them"));
        limits.insert(name.clone(), texts.filter(|it| !it.is_empty()).ok_or_else(wrong)?);
    }
    Ok(limits)
}

fn describe((name, allowed): (&String, &Vec<String>)) -> String {
    format!("{name}: {}", allowed.join(" or "))
}

pub(crate) fn describe_limits(permit: &Permit) -> String {
    Vec::from_iter(permit.r#where.iter().map(describe)).join(", ")
}

/// The limits of the permit that a call does not keep. A parameter that it leaves out keeps none.
pub(super) fn unmet_limits(permit: &Permit, params: &Params) -> Vec<String> {
    let is_unmet = |(name, allowed): &(&String, &Vec<String>)| {
        params.get(*name).and_then(text).is_none_or(|given| !allowed.contains(&given))
    };
    permit.r#where.iter().filter(is_unmet).map(describe).collect()
}

pub(crate) fn covering_permits(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> PermitsCoveringJob {
    permits_where(job, state, caller, |permit| unmet_limits(permit, params).is_empty())
}
