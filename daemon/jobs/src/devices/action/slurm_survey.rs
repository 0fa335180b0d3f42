//! Asks Slurm about many machines at once, before and during a rollout.

use super::action_context::CONTACT_WAIT_S;
use super::slurm_drain::POLL_TIMEOUT_S;
use crate::devices::probe_requests::{
    group_by_proxy_nodes, online_nodes_reaching_device, query_slurm, slurm_query_node_selectors,
};
use crate::devices::shared_params;
use crate::{JobError, Run};
use std::collections::BTreeMap;
use tiebeam_devices::check::Failure;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::probe_protocol::{DeviceCheckReport, DevicePollRequest};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::slurm_node_state::{
    indicates_running_jobs, is_in_service, is_not_responding, is_out_of_service, is_put_aside,
    is_still_dead, parse_drain_job_id,
};

const CONTACT_POLLS_PER_S: u64 = 4;

/// A new master has not yet heard from the nodes that reach Slurm, so this waits a moment for them.
async fn ask(
    run: &Run,
    devices: &[Device],
    flags: DevicePollRequest,
) -> BTreeMap<String, Result<DeviceCheckReport, Failure>> {
    let groups = group_by_proxy_nodes(devices.iter().filter(|it| it.entry.scheduler.is_some()));
    let vias = Vec::from_iter(groups.keys().map(|via| slurm_query_node_selectors(via)));
    for _ in 0..CONTACT_WAIT_S * CONTACT_POLLS_PER_S {
        if vias
            .iter()
            .all(|via| online_nodes_reaching_device(run, via).is_ok_and(|it| !it.is_empty()))
        {
            break;
        }
        run.clock().sleep(1000 / CONTACT_POLLS_PER_S).await;
    }
    query_slurm(run, devices, &DevicePollRequest { timeout_s: POLL_TIMEOUT_S, ..flags }).await
}

/// What `read` finds in the reports, by device.
async fn find<T>(
    run: &Run,
    devices: &[Device],
    flags: DevicePollRequest,
    read: fn(&DeviceCheckReport) -> Option<T>,
) -> BTreeMap<String, T> {
    let reports = ask(run, devices, flags).await.into_iter();
    reports.filter_map(|(name, report)| Some((name, read(&report.ok()?)?))).collect()
}

fn state(report: &DeviceCheckReport) -> &str {
    report.value_of_check(&CheckKind::Slurm).as_str().unwrap_or_default()
}

/// Slurm may still show an old reason for a node that is in service.
fn reason(report: &DeviceCheckReport) -> Option<&str> {
    report.value_of_check(&CheckKind::Reason).as_str().filter(|_| !is_in_service(state(report)))
}

fn foreign_reason(report: &DeviceCheckReport) -> Option<&str> {
    reason(report).filter(|it| parse_drain_job_id(it).is_none())
}

/// Whether a job has left the machine drained. One that was dead before that job does not count.
fn is_left_drained(report: &DeviceCheckReport) -> bool {
    reason(report)
        .is_some_and(|it| parse_drain_job_id(it).is_some() && !is_still_dead(state(report), it))
}

/// The order of a rollout's machines.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// It has failed in an earlier job. If it fails again, the others are spared.
    StillDrained,
    /// Otherwise the idle machines of a small batch would wait for a long job on the first one.
    Idle,
    Busy,
    /// A dead machine would use up the failures before a healthy one has begun.
    OutOfService,
}

fn turn(report: &DeviceCheckReport) -> Turn {
    let state = state(report);
    let has_jobs =
        report.value_of_check(&CheckKind::Jobs).as_u64() > Some(0) || indicates_running_jobs(state);
    let is_ours = is_left_drained(report);
    match () {
        () if !is_ours && (is_out_of_service(state) || is_not_responding(state)) => {
            Turn::OutOfService
        }
        () if has_jobs => Turn::Busy,
        () if is_ours => Turn::StillDrained,
        () => Turn::Idle,
    }
}

pub(crate) async fn sort_for_drain(run: &Run, devices: &mut [Device]) {
    let flags = DevicePollRequest { counts_jobs: true, ..DevicePollRequest::default() };
    let turns = find(run, devices, flags, |report| Some(turn(report))).await;
    devices.sort_by_key(|device| turns.get(&device.target.name).copied().unwrap_or(Turn::Idle));
}

/// Describes each machine that Slurm has out of service, unless it `is_left_drained`.
pub(super) async fn out_of_service(run: &Run, devices: &[Device]) -> BTreeMap<String, String> {
    let describe = |report: &DeviceCheckReport| {
        let reason = reason(report).map(|it| format!(" ({it})")).unwrap_or_default();
        let is_out = turn(report) == Turn::OutOfService;
        is_out.then(|| format!("Slurm has it as {}{reason}", state(report)))
    };
    find(run, devices, DevicePollRequest::default(), describe).await
}

/// The reason of each machine that a person, a health check or Slurm itself has taken out. A
/// machine about which Slurm has not answered gets the query's failure.
pub(super) async fn foreign_reasons(
    run: &Run,
    devices: &[Device],
) -> BTreeMap<String, Result<String, Failure>> {
    let read = |report: DeviceCheckReport| foreign_reason(&report).map(str::to_owned);
    let reports = ask(run, devices, DevicePollRequest::default()).await.into_iter();
    reports.filter_map(|(name, report)| Some((name, report.map(read).transpose()?))).collect()
}

/// Describes each machine with a reason that a resume would not lift. A machine about which Slurm
/// has not answered gets the query's failure.
pub(super) async fn lasting_reasons(
    run: &Run,
    devices: &[Device],
) -> BTreeMap<String, Result<String, Failure>> {
    let read = |report: DeviceCheckReport| {
        let reason = reason(&report).filter(|it| is_put_aside(state(&report), it))?;
        Some(format!("Slurm has it as {} ({reason})", state(&report)))
    };
    let reports = ask(run, devices, DevicePollRequest::default()).await.into_iter();
    reports.filter_map(|(name, report)| Some((name, report.map(read).transpose()?))).collect()
}

pub(crate) fn warn_of_unchecked<'a>(run: &Run, names: impl IntoIterator<Item = &'a str>) {
    run.warn_once(format!(
        "{:.300}: Slurm did not answer afterwards, so a failed health check may have gone \
         unnoticed. Look at `sinfo -R`",
        compress_names(names)
    ));
}

/// Why each machine that Slurm may switch off during a firmware write must not be updated.
pub(crate) async fn power_saving_refusals(
    run: &Run,
    devices: &[Device],
) -> BTreeMap<String, String> {
    let flags = DevicePollRequest { reads_power_saving: true, ..DevicePollRequest::default() };
    const WHY: &str = "Slurm's power saving would switch it off, even during the write. Set \
        SuspendExcStates=DRAIN (from Slurm 23.02 on), or list it in SuspendExcNodes";
    find(run, devices, flags, |it| it.details.get("suspend_s").map(|_| WHY.to_owned())).await
}

/// The devices of the job's `devices`. Slurm is asked only for `group:sinfo`.
pub(crate) async fn select_devices(
    run: &Run,
    registry: &DeviceRegistry,
) -> Result<Vec<Device>, JobError> {
    if !shared_params::names_sinfo(run.params()) {
        return Ok(shared_params::selected_devices(registry, run.params())?);
    }
    let possible = shared_params::possible_devices(registry, run.params())?;
    let reports = ask(run, &possible, DevicePollRequest::default()).await;
    let mut group = shared_params::sinfo_group(&reports).map_err(|failure| {
        JobError::Declined(format!("`group:sinfo` needs an answer from Slurm: {}", failure.why))
    })?;
    let select = |group: Vec<&str>| shared_params::select_with_sinfo(registry, run.params(), group);
    let mut names = select(group.clone())?;
    // A repeated rollout must not skip the machines on which it has failed, or one in service.
    let is_out = |report: &DeviceCheckReport| reason(report).is_some() && !is_left_drained(report);
    group.retain(|name| reports[*name].as_ref().is_ok_and(is_out));
    names.extend(select(group)?);
    if names.is_empty() {
        run.warn("no device is selected");
    }
    Ok(names.iter().map(|name| registry.resolve_device(name)).collect::<Result<_, _>>()?)
}
