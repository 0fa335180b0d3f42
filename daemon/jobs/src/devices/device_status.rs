//! `device_status`: probes devices and returns one table.

use super::access_rights::{self, VIEWER_GROUPS};
use super::probe_requests;
use super::shared_params::{self, DEVICES_OR_ALL};
use super::status_advice::{self, DeviceRemediationAdviser};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::{State, feature_level};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::probe_protocol::DevicePollRequest;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::status_report::StatusQuery;
use tiebeam_proto::RpcError;
use tiebeam_proto::limits::{PROBE_MAX_AGE_S_MAX, PROBE_TIMEOUT_S_MAX};

/// Default timeout in seconds for a device probe that needs neither an ssh login nor a program.
const QUICK_TIMEOUT_S: i64 = 20;

params! { struct Args<'a> {
    devices: Option<Strings<'a>> = DEVICES_OR_ALL;
    /// the checks to run: state, echo, port:N, bmc, power, health, ssh, boot, uptime, load, users,
    /// jobs, df:PATH, mount:PATH, slurm, reason, since or a program (default: all)
    checks: Strings<'a> = optional(Lines);
    /// conditions that rows must meet, such as {state: hung, load: ">8"}
    r#where: Option<&'a Value> = optional(Dict);
    /// reuse probe results that are at most this many seconds old (default: 5)
    max_age_s: i64 = optional(Int).with_range(0, PROBE_MAX_AGE_S_MAX), default 5;
    /// seconds allowed for all probes together (default: 20, or 55 with ssh or programs)
    timeout_s: Option<i64> = optional(Int).with_range(1, PROBE_TIMEOUT_S_MAX);
    /// give only the advice of this rule, with `advice.refusal` if you cannot follow it
    rule: Option<&'a str> = optional(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_status",
        group: "devices",
        summary: "Probe devices and list them in one table, worst first",
        description: "Changes nothing. Returns `{columns, rows, counts, fine}`, where the last \
            `fine` rows have no problems. A state is `up`, `partly` (degraded), `off`, \
            `hung` or `unknown`. A cell holds a value, or `ok`, `bad`, `silent` (no \
            response), `refused`, `skipped` or `failed`, and the row's `why` explains it. \
            `held` says who holds the device. \
            Dashboards should call this job with `volatile`.",
        params: Args::PARAMS,
        groups: VIEWER_GROUPS,
        examples: &["{}", r#"{"devices": "all", "checks": ["load"], "where": {"load": ">8"}}"#],
        state_check: check_params,
        scope: Some(access_rights::permit_scope_for_read_job),
        since_level: feature_level::DEVICES,
        ..Declaration::READ
    },
    run: |run| Box::pin(device_status(run)),
};

fn parse_status_query(registry: &DeviceRegistry, params: &Params) -> Result<StatusQuery, RpcError> {
    let args = Args::read(params);
    let filter = args.r#where.unwrap_or(&Value::Null);
    StatusQuery::parse(registry, &args.checks.to_vec(), filter)
}

fn check_params(state: &State, caller: Caller<'_>, params: &Params) -> Result<(), RpcError> {
    let registry = access_rights::visible_registry(state, caller);
    parse_status_query(&registry, params)?;
    Args::read(params).rule.map(|name| registry.find_advice_rule(name)).transpose()?;
    shared_params::select_with_sinfo(&registry, params, Vec::new()).map(drop)
}

async fn device_status(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let registry = access_rights::visible_registry(&run.state(), run.caller_and_time());
    let params = run.params();
    let mut query = parse_status_query(&registry, params)?;
    if query.requests_default_columns() {
        query.hidden_checks = status_advice::checks_used_by_rules(&registry.advice_rules());
    }
    let limits = |usual_s: i64| DevicePollRequest {
        timeout_s: args.timeout_s.unwrap_or(usual_s).unsigned_abs(),
        max_age_s: args.max_age_s.unsigned_abs(),
        ..DevicePollRequest::default()
    };
    let mut reports = BTreeMap::new();
    if shared_params::names_sinfo(params) {
        let all = shared_params::selected_devices(&registry, &Params::new())?;
        reports = probe_requests::query_slurm(&run, &all, &limits(QUICK_TIMEOUT_S)).await;
    }
    let drained = shared_params::sinfo_group(&reports).map_err(|it| JobError::failed(&it.why))?;
    let names = shared_params::select_with_sinfo(&registry, params, drained)?;
    let devices: Vec<Device> =
        names.iter().map(|n| registry.resolve_device(n)).collect::<Result<_, _>>()?;
    let columns = query.checks_to_run(&devices);
    let is_slow =
        |c: &CheckKind| c.uses_ssh() || matches!(c, CheckKind::State | CheckKind::Program(_));
    let base =
        limits(if columns.iter().any(is_slow) { PROBE_TIMEOUT_S_MAX } else { QUICK_TIMEOUT_S });
    let findings =
        probe_requests::collect_status_reports(&run, &registry, (&query, &devices), &base, reports)
            .await;
    let state = run.environment().latest_state();
    let adviser = query
        .requests_default_columns()
        .then(|| DeviceRemediationAdviser::new(&state, &run, &registry));
    Ok(query.build_table(&devices, findings, |device, row| {
        adviser.iter().for_each(|adviser| {
            adviser.annotate_status_row(device, row, devices.len() == 1, args.rule)
        });
    }))
}
