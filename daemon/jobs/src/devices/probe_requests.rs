//! Probes devices through the nodes that can reach them.

use crate::Run;
use crate::shared::node_selector;
use futures_util::future::{join, join_all};
use serde_json::json;
use std::collections::BTreeMap;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::config::Device;
use tiebeam_devices::probe_protocol::{
    DeviceCheckReport, DevicePollRequest, DevicePollResult, DeviceProbeOperation,
};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::status_report::StatusQuery;

/// Maximum number of devices in one request to a node. The size of a request body is limited.
const TARGETS_MAX: usize = 1000;

/// Returns the online nodes among `via`, with the master first. `via` selects the cluster nodes
/// that can reach a device, and an empty `via` selects only the master.
pub(crate) fn online_nodes_reaching_device(run: &Run, via: &[String]) -> Result<Vec<u32>, Failure> {
    let (master, _) = run.cluster().master_and_term();
    if via.is_empty() {
        return Ok(vec![master]);
    }
    let named = node_selector::nodes_from_selectors(run, "via", &json!(via));
    let mut nodes = named.map_err(|error| FailureKind::Failed.into_failure(error.to_string()))?;
    nodes.retain(|node| run.cluster().node_state(*node) == MemberLiveness::Online);
    nodes.sort_by_key(|node| *node != master);
    Ok(nodes)
}

/// The failure that a device's health checks report if all cluster nodes that can reach the device
/// are offline.
fn no_node_online_failure() -> Failure {
    FailureKind::Failed.into_failure("no node of `via` is online")
}

/// Sends the probe request to each online node in `via` in turn, until one node can run it.
pub(crate) async fn send_probe_request(
    run: &Run,
    via: &[String],
    survey: DevicePollRequest,
) -> DevicePollResult {
    Ok(send_probe_and_return_node_id(run, via, survey).await?.1)
}

/// Like `send_probe_request`, but also returns the id of the node that ran the probe.
pub(crate) async fn send_probe_and_return_node_id(
    run: &Run,
    via: &[String],
    survey: DevicePollRequest,
) -> Result<(u32, BTreeMap<String, DeviceCheckReport>), Failure> {
    let mut first_failure = None;
    for node in online_nodes_reaching_device(run, via)? {
        match run.probe_and_image_access().send_probe_request(node, survey.clone()).await {
            Err(failure) if failure.fault == FailureKind::Failed => {
                first_failure.get_or_insert(failure);
            }
            answer => return Ok((node, answer?)),
        }
    }
    Err(first_failure.unwrap_or_else(no_node_online_failure))
}

pub(crate) fn group_by_proxy_nodes<'a>(
    devices: impl Iterator<Item = &'a Device>,
) -> BTreeMap<Vec<String>, Vec<&'a Device>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    devices.for_each(|device| {
        groups.entry(device.entry.gateway_node_selectors()).or_default().push(device)
    });
    groups
}

/// Builds a probe request for these devices. The request carries only the programs and credentials
/// that its checks need.
pub(crate) fn build_probe_request(
    registry: &DeviceRegistry,
    devices: &[&Device],
    base: &DevicePollRequest,
    checks: impl Fn(&Device) -> Vec<CheckKind>,
) -> DevicePollRequest {
    let mut survey = base.clone();
    survey.targets = devices.iter().map(|device| (device.target.clone(), checks(device))).collect();
    for check in survey.targets.iter().flat_map(|(_, checks)| checks) {
        if let CheckKind::Program(name) = check
            && !survey.programs.contains_key(name)
        {
            survey
                .programs
                .extend(registry.find_program(name).map(|program| (name.clone(), program)));
        }
    }
    let of_programs = survey.programs.values().flat_map(|program| &program.credential);
    let of_devices = devices.iter().flat_map(|device| device.target.credential_names());
    survey.logins = registry.credentials_by_names(of_devices.chain(of_programs));
    survey
}

/// Probes the devices and returns a report for each. If no node could probe a device, all of its
/// checks carry that failure.
pub(crate) async fn probe_devices(
    run: &Run,
    registry: &DeviceRegistry,
    devices: &[Device],
    base: &DevicePollRequest,
    checks: &(impl Fn(&Device) -> Vec<CheckKind> + Sync),
) -> BTreeMap<String, DeviceCheckReport> {
    let groups = group_by_proxy_nodes(devices.iter());
    let mut requests = Vec::new();
    for (via, devices) in &groups {
        for devices in devices.chunks(TARGETS_MAX) {
            requests.push(async move {
                let found = send_probe_request(
                    run,
                    via,
                    build_probe_request(registry, devices, base, checks),
                )
                .await;
                found.unwrap_or_else(|failure| {
                    let missed = |one: &Device| {
                        DeviceCheckReport::with_all_checks_failed(&checks(one), &failure)
                    };
                    devices.iter().map(|one| (one.target.name.clone(), missed(one))).collect()
                })
            });
        }
    }
    join_all(requests).await.into_iter().flatten().collect()
}

/// Probes the devices and queries Slurm, and returns one merged report for each row of a status
/// table. `reports` holds Slurm's results if the caller has already queried Slurm.
pub(crate) async fn collect_status_reports(
    run: &Run,
    registry: &DeviceRegistry,
    (query, chosen): (&StatusQuery, &[Device]),
    base: &DevicePollRequest,
    reports: BTreeMap<String, Result<DeviceCheckReport, Failure>>,
) -> BTreeMap<String, DeviceCheckReport> {
    let slurm_checks: Vec<CheckKind> =
        query.checks_to_run(chosen).into_iter().filter(CheckKind::uses_slurm).collect();
    let unasked = if slurm_checks.is_empty() || !reports.is_empty() { &[] } else { chosen };
    let checks = |device: &Device| query.checks_to_run(std::slice::from_ref(device));
    let probes = probe_devices(run, registry, chosen, base, &checks);
    let (mut findings, slurm_reports) = join(probes, query_slurm(run, unasked, base)).await;
    for (name, reports) in reports.into_iter().chain(slurm_reports) {
        let reports = reports.unwrap_or_else(|failure| {
            DeviceCheckReport::with_all_checks_failed(&slurm_checks, &failure)
        });
        findings.entry(name).or_default().cells.extend(reports.cells);
    }
    findings
}

/// Selectors for the cluster nodes that may query Slurm. If `via` is empty, all nodes are
/// candidates, because any node with Slurm's commands can answer.
pub(crate) fn slurm_query_node_selectors(via: &[String]) -> Vec<String> {
    if via.is_empty() { vec!["all".to_owned()] } else { via.to_vec() }
}

/// Slurm's status of each device that it manages, or the error of the query.
pub(crate) async fn query_slurm(
    run: &Run,
    devices: &[Device],
    base: &DevicePollRequest,
) -> BTreeMap<String, Result<DeviceCheckReport, Failure>> {
    let groups =
        group_by_proxy_nodes(devices.iter().filter(|device| device.entry.scheduler.is_some()));
    let survey = DevicePollRequest { question: DeviceProbeOperation::Slurm, ..base.clone() };
    let mut requests = Vec::new();
    for via in groups.keys() {
        requests.push(async {
            send_probe_request(run, &slurm_query_node_selectors(via), survey.clone()).await
        });
    }
    let answers = join_all(requests).await;
    let unknown = DeviceCheckReport::with_all_checks_failed(
        &[CheckKind::Slurm],
        &FailureKind::Failed.into_failure("Slurm has no such node"),
    );
    let mut reports = BTreeMap::new();
    for (devices, answer) in groups.values().zip(answers) {
        for device in devices {
            let report = |nodes| slurm_node(device, nodes).map_or(&unknown, |it| it.1).clone();
            let found = answer.as_ref().map(report).map_err(Failure::clone);
            reports.insert(device.target.name.clone(), found);
        }
    }
    reports
}

/// The node that Slurm knows by the device's name or by one of its aliases.
pub(crate) fn slurm_node<'a>(
    device: &Device,
    nodes: &'a BTreeMap<String, DeviceCheckReport>,
) -> Option<(&'a String, &'a DeviceCheckReport)> {
    [&device.target.name]
        .into_iter()
        .chain(&device.entry.also)
        .find_map(|it| nodes.get_key_value(it))
}
