//! Protects the quorum when a device is a node of this cluster. Such devices are handled one at a
//! time, and any database primary on them is switched over first.

use super::action_context::DeviceActionContext;
use super::action_params::ParsedDeviceAction;
use crate::JobError;
use crate::shared::database_switchover::Evacuation;
use crate::shared::node_facts::Machine;
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_devices::config::Device;
use tiebeam_devices::network_address::ValidatedNetworkAddress;
use tiebeam_devices::probe_protocol::DeviceCheckReport;

/// Timeout in seconds for acquiring the `nodes` lock. Most jobs hold it for milliseconds.
const LOCK_TIMEOUT_S: u64 = 60;
/// Seconds for which a cluster node must stay ready after a restart, or offline after a power-off,
/// before the job trusts that state. The master notices a lost node only after a delay, so a single
/// reading may be outdated.
const STEADY_S: u64 = 5;

/// The cluster node that this action may take down, if any.
pub(crate) fn affected_cluster_node(machine: &DeviceActionContext<'_>) -> Option<u32> {
    let is_member =
        |node: &u32| machine.run.environment().latest_state().members.contains_key(node);
    machine.device.entry.node.filter(|_| machine.call.is_disruptive()).filter(is_member)
}

fn database_evacuation_for_device<'a>(machine: &DeviceActionContext<'a>) -> Option<Evacuation<'a>> {
    let node = affected_cluster_node(machine)?;
    let remedy = (!machine.call.is_forced).then_some("bring a standby back, or use db_stop");
    Some(Evacuation { run: machine.run, node, stops_instances: true, remedy })
}

/// Declines the job if a database would take no writes while the device is down. Returns the names
/// of the databases that need a switchover.
pub(crate) async fn check_databases_stay_writable(
    machine: &DeviceActionContext<'_>,
) -> Result<Vec<String>, JobError> {
    match database_evacuation_for_device(machine) {
        Some(databases) => databases.check_all_stay_writable().await,
        None => Ok(Vec::new()),
    }
}

/// Declines the job if the device appears to be a cluster node but its registry entry's `node`
/// field does not name that node. Without the field, the action would skip the quorum check.
pub(crate) fn refuse_undeclared_cluster_node(
    machine: &DeviceActionContext<'_>,
    report: &DeviceCheckReport,
) -> Result<(), JobError> {
    let state = machine.run.environment().latest_state();
    let named = machine.device.entry.node;
    for node in
        state.members.keys().filter(|node| Some(**node) != named && machine.call.is_disruptive())
    {
        let member = state.config.redacted_value(&State::node_path(*node)).unwrap_or_default();
        let facts = machine.run.cluster().node_facts(*node).machine.unwrap_or_default();
        if let Some(sign) = device_attribute_matching_node(machine.device, report, &member, &facts)
        {
            return Err(JobError::Declined(format!(
                "by its {sign} it is a node of this cluster; run device_set with `node: {node}`"
            )));
        }
    }
    Ok(())
}

/// The attribute (UUID, address or name) that identifies the device as this cluster node, if any.
fn device_attribute_matching_node(
    device: &Device,
    report: &DeviceCheckReport,
    member: &Value,
    machine: &Machine,
) -> Option<&'static str> {
    let Device { entry, target } = device;
    let mut hosts: Vec<String> = report.addresses.iter().map(ToString::to_string).collect();
    hosts.extend([&target.name, &target.address.host].into_iter().chain(&entry.also).cloned());
    let is_device = |host: &str| hosts.iter().any(|own| own.eq_ignore_ascii_case(host));
    let uuid = report.systems.first().map_or(&target.is, |system| &system.is).uuid.as_deref();
    let advertised =
        member["address"].as_str().and_then(|text| ValidatedNetworkAddress::parse(text).ok());
    let mut addresses =
        machine.addresses.iter().map(String::as_str).chain(advertised.iter().map(|a| &*a.host));
    let signs = [
        (uuid.is_some() && uuid == machine.uuid.as_deref(), "UUID"),
        (addresses.any(is_device), "address"),
        (member["name"].as_str().is_some_and(is_device), "name"),
    ];
    signs.into_iter().find_map(|(holds, sign)| holds.then_some(sign))
}

/// Declines the job if the device is a voter and the other online voters are not a majority of all
/// voters. The nodes in `gone` count as offline.
pub(crate) fn check_quorum_survives(
    machine: &DeviceActionContext<'_>,
    gone: &[u32],
) -> Result<(), JobError> {
    let environment = machine.run.environment();
    let state = environment.latest_state();
    let voters: Vec<u32> = state.voters().map(|(node, _)| node).collect();
    let Some(own) = affected_cluster_node(machine).filter(|node| voters.contains(node)) else {
        return Ok(());
    };
    let unsure = state
        .acts
        .values()
        .flatten()
        .filter_map(|act| act.node_at_risk_of_outage(environment.clock().cluster_time_us()));
    let unsure = BTreeSet::from_iter(unsure.filter(|node| *node != own));
    let is_available = |node: &&u32| {
        **node != own
            && !gone.contains(node)
            && !unsure.contains(node)
            && environment.cluster().node_state(**node) == MemberLiveness::Online
    };
    let left = voters.len() - 1;
    let online = voters.iter().filter(is_available).count();
    if online > voters.len() / 2 {
        return Ok(());
    }
    let verb = if online == 1 { "answers" } else { "answer" };
    let notes =
        unsure.iter().map(|node| format!("; node {node} may still go down after an action"));
    Err(JobError::Declined(format!(
        "it is a cluster node, and of the {left} voters that would be left {online} {verb}, which \
            is no majority{}",
        String::from_iter(notes)
    )))
}

/// Like `check_quorum_survives`, but counts only voters that the master hears from after this call
/// begins, and that have applied the log up to that moment.
pub(crate) async fn check_quorum_with_fresh_contact(
    machine: &DeviceActionContext<'_>,
) -> Result<(), JobError> {
    let environment = machine.run.environment();
    let since_us = machine.run.clock().cluster_time_us();
    let index = environment.latest_state().applied;
    let cluster = environment.cluster();
    let takes_part =
        |node| cluster.heard_from_node_since(node, since_us) && cluster.has_applied(node, index);
    let check = || {
        let state = environment.latest_state();
        let voters = state.voters().map(|(node, _)| node);
        check_quorum_survives(machine, &Vec::from_iter(voters.filter(|node| !takes_part(*node))))
    };
    machine.wait_briefly_until(|| check().is_ok()).await;
    machine.ensure_not_stopped().and(check())
}

/// If the action may take down a cluster node, acquires the `nodes` lock and confirms the majority.
/// Moves the node's primaries away, and transfers leadership if the node is the master.
pub(crate) async fn prepare_node_outage(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let Some(databases) = database_evacuation_for_device(machine) else { return Ok(()) };
    let environment = machine.run.environment();
    let lock = [PathLock::write("nodes")];
    let began_s = machine.now_s();
    while !machine.current_job()?.locks.contains(&lock[0]) {
        // Decline the job if another job still holds the `nodes` lock after the timeout. Decline it
        // immediately if an older daemon version submitted it, because such a job cannot acquire a
        // lock while it runs. Such a job is recognized by the missing target device in its
        // replicated entry.
        if machine.now_s() >= began_s + LOCK_TIMEOUT_S
            || machine.current_job()?.direct_device_action().is_none()
        {
            let why = "it is a cluster node, and the lock `nodes` is taken; see lock_list";
            return Err(JobError::Declined(why.to_owned()));
        }
        match environment.latest_state().locks_held.conflicts_with_any(&lock) {
            true => machine.backoff(began_s).await?,
            false => environment.try_acquire_lock(lock[0].clone()).await?,
        }
    }
    check_quorum_with_fresh_contact(machine).await?;
    databases.switch_over_primaries(&[]).await?;
    step_down_if_master_affected(machine).await
}

/// Transfers leadership if the action may take down the master.
pub(crate) async fn step_down_if_master_affected(
    machine: &DeviceActionContext<'_>,
) -> Result<(), JobError> {
    let environment = machine.run.environment();
    if affected_cluster_node(machine) == Some(environment.cluster().master_and_term().0) {
        environment.cluster().transfer_leadership(&[]).await?;
        return Err(JobError::Indeterminate("the job goes on on the new master".to_owned()));
    }
    Ok(())
}

/// Waits until the master sees the affected cluster node in its expected state: ready again, or
/// offline after a power-off. The job holds the `nodes` lock meanwhile.
pub(crate) async fn wait_for_node_state(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let has_acted = machine.current_job()?.has_logged_device_request();
    let Some(node) = affected_cluster_node(machine).filter(|_| has_acted) else { return Ok(()) };
    let environment = machine.run.environment();
    let is_off = matches!(machine.call.verb, ParsedDeviceAction::SetPower(_));
    let is_settled = || match environment.cluster().node_state(node) {
        MemberLiveness::Online => !is_off && environment.cluster().is_caught_up(node),
        MemberLiveness::Unreachable => false,
        _ => is_off,
    };
    let began_s = machine.memoize_cluster_time("settling").await?;
    let wait = async {
        let mut since_s = machine.now_s();
        while !is_settled() || machine.now_s() < since_s + STEADY_S {
            if !is_settled() {
                since_s = machine.now_s();
                if since_s >= began_s + STEADY_S + machine.device.entry.boot_timeout_s() {
                    let how = if is_off { "still answers; check `node`" } else { "is not ready" };
                    return Err(JobError::Failed(format!(
                        "the action worked, but node {node} {how}"
                    )));
                }
            }
            machine.backoff(machine.now_s()).await?;
        }
        Ok(())
    };
    machine.memoize("settled", wait).await
}
