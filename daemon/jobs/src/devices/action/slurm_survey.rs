//! Asks Slurm about many machines at once, before a rollout. Without an answer, the rollout goes
//! on as if nothing were found.

use super::slurm_drain::POLL_TIMEOUT_S;
use crate::Run;
use crate::devices::probe_requests::query_slurm;
use std::collections::BTreeSet;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::probe_protocol::{DeviceCheckReport, DevicePollRequest};
use tiebeam_devices::slurm_node_state::indicates_running_jobs;

/// The names of the devices whose report `matches`.
async fn find(
    run: &Run,
    devices: &[Device],
    flags: DevicePollRequest,
    matches: fn(&DeviceCheckReport) -> bool,
) -> BTreeSet<String> {
    let flags = DevicePollRequest { timeout_s: POLL_TIMEOUT_S, ..flags };
    let reports = query_slurm(run, devices, &flags).await.into_iter();
    reports.filter(|(_, report)| report.as_ref().is_ok_and(matches)).map(|(name, _)| name).collect()
}

/// Otherwise the idle machines of a small batch would wait for a long job on the first one.
pub(super) async fn sort_idle_first(run: &Run, devices: &mut [Device]) {
    let flags = DevicePollRequest { counts_jobs: true, ..DevicePollRequest::default() };
    let has_jobs = |report: &DeviceCheckReport| {
        report.value_of_check(&CheckKind::Jobs).as_u64() > Some(0)
            || report.value_of_check(&CheckKind::Slurm).as_str().is_some_and(indicates_running_jobs)
    };
    let busy = find(run, devices, flags, has_jobs).await;
    devices.sort_by_key(|device| busy.contains(&device.target.name));
}

pub(crate) async fn warn_of_power_saving(run: &Run, devices: &[Device]) {
    let flags = DevicePollRequest { reads_power_saving: true, ..DevicePollRequest::default() };
    let exposed =
        find(run, devices, flags, |report| report.details.contains_key("suspend_s")).await;
    if !exposed.is_empty() {
        run.warn(format!(
            "{:.300}: Slurm's power saving switches a drained node off after SuspendTime, even \
             during the write. Set SuspendExcStates=DRAIN (from Slurm 23.02 on), or list the \
             nodes in SuspendExcNodes",
            compress_names(exposed.iter().map(String::as_str))
        ));
    }
}
