//! `device_define`: stores a device profile, a program or an advice rule.

use super::registry_edit::{self, DeviceRegistryEditSummary};
use super::status_advice;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_devices::config::check_name;
use tiebeam_devices::registry::{DeviceRegistry, STRING_FIELDS, stringify_scalars};
use tiebeam_devices::remediation_advice::DeviceStatusRemediationRule;
use tiebeam_proto::RpcError;

/// The `what` parameter, which selects a profile, a program or an advice rule.
pub(super) const WHAT_PARAM: Param =
    Param::mandatory("what", ParamType::Line, "the kind of definition: profile, program or advice")
        .with_choices(&["profile", "program", "advice"]);

params! { struct Args<'a> {
    what: &'a str = WHAT_PARAM;
    /// the name of the definition: letters, digits, `-` and `_`
    name: &'a str = mandatory(Line);
    /// the fields of the definition
    r#as: Option<&'a Value> = mandatory(Dict).with_string_only_pointers(&STRING_FIELDS);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_define",
        group: "devices",
        summary: "Store a device profile, a program or an advice rule",
        description: "Replaces the entire definition. A profile contains fields of `device_set`, \
            and the profile `default` supplies the fields that other profiles lack. A \
            program has the form `{argv, on, reads, timeout_s, credential, acts, rekeys, \
            params}`. It is a check for `device_status` or, with `acts` or `reads: lines`, is \
            started by `device_run`. \
            An advice rule has the form `{when, do, with}` or `{when, say}`.",
        params: Args::PARAMS,
        examples: &[
            r#"{"what": "profile", "name": "r750", "as": {"ssh": {"user": "root"}}}"#,
            r#"{"what": "program", "name": "ib", "as": {"argv": ["check_ib"], "on": "device"}}"#,
        ],
        state_check: |state, _, params| registry_edit::check_edit(state, params, store_definition),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(device_define(run)),
};

/// The config section that stores the kind of definition given in the `what` parameter.
pub(super) fn definition_section(params: &Params) -> Result<&'static str, RpcError> {
    match Args::read(params).what {
        "profile" => Ok("profiles"),
        "advice" => Ok("advice"),
        "program" => Ok("programs"),
        _ => Err(RpcError::invalid("what", "give profile, program or advice")),
    }
}

async fn device_define(run: Run) -> Result<Value, JobError> {
    registry_edit::apply_and_write_edit(
        run.clone(),
        definition_section(run.params())?,
        store_definition,
    )
    .await
}

pub(crate) fn store_definition(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let args = Args::read(params);
    let name = args.name;
    check_name("name", name)?;
    let mut fields = args.r#as.cloned().unwrap_or_default();
    stringify_scalars(&mut fields);
    if definition_section(params)? == "advice" {
        status_advice::recommended_action_params(
            &DeviceStatusRemediationRule::parse(registry, name, &fields)?,
            "any",
        )?;
    }
    registry_edit::section_entries(registry, definition_section(params)?)
        .insert(name.to_owned(), fields);
    Ok(DeviceRegistryEditSummary::from_names([name]))
}
