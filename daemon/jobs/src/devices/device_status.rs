//! `device_status`: probes devices and returns one table.

use super::advice::{self, Adviser};
use super::params::{self, DEVICES_OR_ALL};
use super::rights::{self, LOOKERS};
use super::survey;
use crate::error::within;
use crate::{Job, JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params, Principal};
use tiebeam_core::{State, level};
use tiebeam_devices::cell::CheckFailure;
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::Device;
use tiebeam_devices::probe_protocol::{DeviceReport, Survey};
use tiebeam_devices::registry::Registry;
use tiebeam_devices::select::{self, SINFO, Selector};
use tiebeam_devices::table::Query;
use tiebeam_proto::RpcError;

/// Seconds for a poll without logins and programs.
const QUICK_S: i64 = 20;
/// Seconds for any look: clients wait a minute for an answer.
const SLOW_S: i64 = 55;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_status",
        group: "devices",
        summary: "Look at devices: one table, the worst first",
        description: "Changes nothing. Returns `{columns, rows, counts, fine}`; the last `fine` \
                      rows have nothing wrong. A state is up, partly, off, hung or unknown. A cell \
                      is a value, ok, bad, silent, refused, skipped or failed, and the row's `why` \
                      explains it. Call with `volatile` from dashboards.",
        params: &[
            DEVICES_OR_ALL,
            Param::optional(
                "checks",
                ParamType::Lines,
                "state, echo, port:N, bmc, power, health, ssh, boot, uptime, load, users, jobs, \
                 df:PATH, mount:PATH, slurm, reason, since, a program; all",
            ),
            Param::optional(
                "where",
                ParamType::Dict,
                "conditions on rows: {state: hung, load: \">8\"}",
            ),
            Param::optional(
                "max_age_s",
                ParamType::Int,
                "seconds for which an earlier look counts; 5",
            ),
            Param::optional(
                "timeout_s",
                ParamType::Int,
                "seconds for all; 20, with ssh or programs 55",
            ),
        ],
        groups: LOOKERS,
        examples: &["{}", r#"{"devices": "all", "checks": ["load"], "where": {"load": ">8"}}"#],
        precheck: |params| {
            within(params, "max_age_s", 0..=3600)?;
            within(params, "timeout_s", 1..=SLOW_S)
        },
        state_check: check,
        scope: Some(rights::scope_of_survey),
        since_level: level::DEVICES,
        ..Declaration::READ
    },
    run: |run| Box::pin(device_status(run)),
};

fn query(registry: &Registry, params: &Params) -> Result<Query, RpcError> {
    let filter = params.get("where").unwrap_or(&Value::Null);
    Query::read(registry, &params::texts(params, "checks"), filter)
}

fn choose(registry: &Registry, params: &Params, sinfo: Vec<&str>) -> Result<Vec<String>, RpcError> {
    let mut selector = Selector::new(&registry.devices);
    selector.sinfo = Some(sinfo);
    selector.choose(&params::selectors(params)).map(Vec::from_iter)
}

fn check(state: &State, caller: Principal<'_>, params: &Params) -> Result<(), RpcError> {
    let registry = rights::visible(state, caller);
    query(&registry, params)?;
    choose(&registry, params, Vec::new()).map(drop)
}

/// The devices for which Slurm has a reason. A dead controller is an error, not an empty table.
fn with_reason(
    reports: &BTreeMap<String, Result<DeviceReport, CheckFailure>>,
) -> Result<Vec<&str>, JobError> {
    let mut names = Vec::new();
    for (name, finding) in reports {
        let finding = finding.as_ref().map_err(|failure| JobError::failed(&failure.why))?;
        names.extend(finding.value(&Check::Reason).is_string().then_some(name.as_str()));
    }
    Ok(names)
}

async fn device_status(run: Run) -> Result<Value, JobError> {
    let registry = rights::visible(&run.state(), run.principal());
    let params = run.params();
    let mut query = query(&registry, params)?;
    if query.is_overview() {
        query.unlisted = advice::checks(&registry.rules());
    }
    let limits = |usual_s: i64| Survey {
        timeout_s: run.int("timeout_s").unwrap_or(usual_s).unsigned_abs(),
        max_age_s: run.int("max_age_s").unwrap_or(5).unsigned_abs(),
        ..Survey::default()
    };
    let mut reports = BTreeMap::new();
    if select::items(&params::selectors(params)).any(|item| item.ends_with(SINFO)) {
        let all = params::devices(&registry, &Params::new())?;
        reports = survey::slurm(&run, &all, &limits(QUICK_S)).await;
    }
    let names = choose(&registry, params, with_reason(&reports)?)?;
    let devices: Vec<Device> =
        names.iter().map(|n| registry.device(n)).collect::<Result<_, _>>()?;
    let columns = query.checks(&devices);
    let is_slow = |c: &Check| c.logs_in() || matches!(c, Check::State | Check::Program(_));
    let base = limits(if columns.iter().any(is_slow) { SLOW_S } else { QUICK_S });
    let findings = survey::for_table(&run, &registry, (&query, &devices), &base, reports).await;
    let state = run.world().latest_state();
    let adviser = query.is_overview().then(|| Adviser::new(&state, &run, &registry));
    Ok(query.table(&devices, findings, |device, row| {
        adviser.iter().for_each(|adviser| adviser.annotate(device, row, devices.len() == 1));
    }))
}
