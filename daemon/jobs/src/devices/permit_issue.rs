//! `permit_issue`: grants a user or group the right to run specific actions on specific devices.

use super::action::action_params::DeviceActionKind;
use super::permit_list::permit_to_json;
use super::shared_params::{self, DEVICES};
use crate::error::check_param_range;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::device_permit::Permit;
use tiebeam_core::job_declaration::{CallingUserAndTime, JobDeclaration, Param, ParamType, Params};
use tiebeam_core::path_lock::JobPathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{State, feature_level};
use tiebeam_devices::device_selector;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;
use tiebeam_proto::limits::PERMITS_BYTES_MAX;
use tiebeam_proto::time::Time;

/// Maximum number of valid permits, because every call on devices scans them.
const PERMITS_MAX: usize = 1000;
/// Maximum lifetime of a permit in seconds, which is ten years.
const TTL_S_MAX: i64 = 315_360_000;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "permit_issue",
        group: "devices",
        summary: "Allow a user or group to run certain actions on certain devices",
        description: "The holder logs in as usual and sees only these devices. The permit ends \
            when its issuer loses the necessary rights. Returns `{permit, to, may, devices, \
            by, until, uses}`.",
        params: &[
            Param::mandatory("to", ParamType::Line, "a user, or group:g for a group of users"),
            Param::mandatory("may", ParamType::Lines, ACTIONS_HELP),
            DEVICES,
            Param::optional(
                "ttl_s",
                ParamType::Int,
                "seconds for which the permit is valid (default: until it is revoked)",
            ),
            Param::optional(
                "uses",
                ParamType::Int,
                "how many devices the holder may run actions on (default: no limit)",
            ),
        ],
        examples: &[
            r#"{"to": "bob", "may": ["device_power/cycle"], "devices": "rack=r1", "uses": 3}"#,
        ],
        locks: |_, _| vec![JobPathLock::write("permits")],
        precheck: |params| {
            check_param_range(params, "ttl_s", 1..=TTL_S_MAX).and(check_param_range(
                params,
                "uses",
                1..=1_000_000,
            ))
        },
        state_check: |state, caller, params| parse_permit(state, caller, params).map(drop),
        since_level: feature_level::ACTS,
        ..JobDeclaration::MODIFY
    },
    run: |run| Box::pin(permit_issue(run)),
};

const ACTIONS_HELP: &str =
    "device_status, device_reboot, device_power[/TO], device_run[/PROGRAM], firmware_update";

fn parse_permit(
    state: &State,
    caller: CallingUserAndTime<'_>,
    params: &Params,
) -> Result<Permit, RpcError> {
    let number = |name: &str| params.get(name).and_then(Value::as_u64);
    let permit = Permit {
        to: shared_params::str_param(params, "to").to_owned(),
        may: device_selector::split_selectors(&shared_params::string_list_param(params, "may"))
            .map(str::to_owned)
            .collect(),
        devices: shared_params::device_selectors(params),
        by: caller.user.to_owned(),
        expires_us: number("ttl_s").map(|seconds| seconds * 1_000_000),
        until: None,
        uses: number("uses"),
    };
    if state.config.get_by_segments(&permit.holder_config_path()).is_none() {
        return Err(RpcError::invalid("to", "name a user, or group:g; see user_list, group_list"));
    }
    let registry = DeviceRegistry::from_config(&state.config);
    let is_known = |may: &String| match may.split_once('/') {
        Some(("device_power", to)) => DeviceActionKind::from_power_name(to).is_some(),
        Some(("device_run", program)) => registry.find_action_program("may", program).is_ok(),
        _ => {
            ACTIONS_HELP.split([',', '[']).any(|job| job.trim() == may)
                && crate::find_job(may).is_some()
        }
    };
    if permit.may.is_empty() || !permit.may.iter().all(is_known) {
        return Err(RpcError::invalid("may", format!("give some of {ACTIONS_HELP}")));
    }
    shared_params::selected_devices(&registry, params)?;
    Ok(permit)
}

/// The memory that a permit's `devices` and `may` lists occupy in the replicated state, in bytes.
fn permit_memory_bytes(permit: &Permit) -> usize {
    permit.devices.iter().chain(&permit.may).map(|text| size_of::<String>() + text.len()).sum()
}

async fn permit_issue(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let caller = run.principal();
    let valid = || state.permits.issued.values().filter(|one| one.is_valid(caller.now));
    if valid().count() >= PERMITS_MAX {
        return Err(JobError::Declined(format!("there are {PERMITS_MAX} permits; revoke some")));
    }
    let mut permit = parse_permit(&state, caller, run.params())?;
    if valid().chain([&permit]).map(permit_memory_bytes).sum::<usize>() > PERMITS_BYTES_MAX {
        return Err(JobError::Declined(format!(
            "all permits together may list {PERMITS_BYTES_MAX} bytes of `devices` and `may`; name \
             a group or a range, or revoke some"
        )));
    }
    permit.until =
        permit.expires_us.map(|us| Time(run.clock().now().0.saturating_add_unsigned(us)));
    let id = state.permits.last + 1;
    let output = permit_to_json((&id, &permit));
    run.add_state_write(PlannedStateWrite::Permit { id, permit: Box::new(permit) });
    Ok(output)
}
