//! `device_event_log`: reads the event log of a device's BMC.

use super::{access_rights, probe_requests};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::{State, feature_level};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::event_log::{EventLog, Query};
use tiebeam_devices::probe_protocol::{DevicePollRequest, DeviceProbeOperation};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::Resolver;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the device's name
    device: Option<&'a str> = mandatory(Line);
    /// the number of entries (default: 50)
    limit: Option<i64> = optional(Int).with_range(1, 200);
    /// one of the result's `logs` (default: the log of hardware events)
    log: Option<&'a str> = optional(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_event_log",
        group: "devices",
        summary: "Read the event log of a device's BMC, newest entries first",
        description: "Changes nothing. Returns `{columns, rows, log, logs}`, where each row is \
            `{time, severity, message, id}`. Times are by the BMC's clock.",
        params: Args::PARAMS,
        groups: access_rights::VIEWER_GROUPS,
        examples: &[r#"{"device": "n0017", "limit": 10}"#],
        state_check: |state, caller, params| find_device(state, caller, params).map(drop),
        scope: Some(access_rights::permit_scope_for_read_job),
        since_level: feature_level::SITE_SAFETY,
        ..Declaration::READ
    },
    run: |run| Box::pin(device_event_log(run)),
};

fn find_device(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<(DeviceRegistry, Device), RpcError> {
    let registry = access_rights::visible_registry(state, caller);
    let name = Args::read(params).device.unwrap_or_default();
    let name = Resolver::new(&registry.devices).canonical_name(name).unwrap_or(name);
    let device = registry.resolve_device(name).map_err(|error| error.field("device"))?;
    if device.target.bmc.is_none() {
        let error = RpcError::invalid("device", format!("{name} has no `bmc`"));
        return Err(error.hint("set it by device_set"));
    }
    Ok((registry, device))
}

async fn device_event_log(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let (registry, device) = find_device(&run.state(), run.caller_and_time(), run.params())?;
    let question = DeviceProbeOperation::EventLog(Query {
        log: args.log.map(str::to_owned),
        limit: args.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(50),
    });
    let timeout_s = question.timeout_s();
    let request = DevicePollRequest { question, timeout_s, ..DevicePollRequest::default() };
    let checks = |_: &Device| vec![CheckKind::Bmc];
    let mut found =
        probe_requests::probe_devices(&run, &registry, &[device], &request, &checks).await;
    let (name, report) = found.pop_first().unwrap_or_default();
    let Some(EventLog { log, logs, rows }) = &report.event_log else {
        let why = report.failures().next().map_or("no node could read it", |failure| &failure.why);
        return Err(JobError::Failed(format!("{name}: {why}")));
    };
    let columns = ["time", "severity", "message", "id"];
    Ok(json!({"columns": columns, "rows": rows, "log": log, "logs": logs}))
}
