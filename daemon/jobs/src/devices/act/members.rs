//! Protects the quorum when a device is a node of this cluster. Such devices are handled one at a
//! time.

use super::device_handle::DeviceHandle;
use super::params::Verb;
use crate::JobError;
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::lock::Lock;
use tiebeam_core::member::NodeState;
use tiebeam_devices::address::Address;
use tiebeam_devices::entry::Device;
use tiebeam_devices::probe_protocol::DeviceReport;
use tiebeam_devices::select::texts;

/// Seconds for which the lock `nodes` is waited for; most holders have it for milliseconds.
const TURN_S: u64 = 60;
/// Seconds for which a member must stay as it should be: the master notices a loss a little late.
const STEADY_S: u64 = 5;

/// The member that this act may take down.
pub(crate) fn at_stake(machine: &DeviceHandle<'_>) -> Option<u32> {
    let is_member = |node: &u32| machine.run.world().latest_state().members.contains_key(node);
    machine.device.entry.node.filter(|_| machine.call.disturbs()).filter(is_member)
}

/// Declines a member whose entry does not say so: a forgotten field must not cost the majority.
pub(crate) fn check_named(machine: &DeviceHandle<'_>, seen: &DeviceReport) -> Result<(), JobError> {
    let state = machine.run.world().latest_state();
    let named = machine.device.entry.node;
    for node in state.members.keys().filter(|node| Some(**node) != named && machine.call.disturbs())
    {
        let member = state.config.value(&State::node_path(*node)).unwrap_or_default();
        let facts = machine.run.cluster().node_facts(*node);
        if let Some(sign) = sign_of(machine.device, seen, &member, &facts["machine"]) {
            return Err(JobError::Declined(format!(
                "by its {sign} it is a member of this cluster; run device_set with `node: {node}`"
            )));
        }
    }
    Ok(())
}

/// The address or machine id that shows the device to be a member.
fn sign_of(
    device: &Device,
    seen: &DeviceReport,
    member: &Value,
    machine: &Value,
) -> Option<&'static str> {
    let Device { entry, target } = device;
    let mut hosts: Vec<String> = seen.addresses.iter().map(ToString::to_string).collect();
    hosts.extend([&target.name, &target.address.host].into_iter().chain(&entry.also).cloned());
    let is_device = |host: &str| hosts.iter().any(|own| own.eq_ignore_ascii_case(host));
    let uuid = seen.systems.first().map_or(&target.is, |system| &system.is).uuid.as_deref();
    let advertised = member["address"].as_str().and_then(|text| Address::parse(text).ok());
    let mut addresses = texts(&machine["addresses"]).chain(advertised.iter().map(|a| &*a.host));
    let signs = [
        (uuid.is_some() && uuid == machine["uuid"].as_str(), "UUID"),
        (addresses.any(is_device), "address"),
        (member["name"].as_str().is_some_and(is_device), "name"),
    ];
    signs.into_iter().find_map(|(holds, sign)| holds.then_some(sign))
}

/// Declines unless the other voters are a majority of all. `gone` are counted as away.
pub(crate) fn check_majority(machine: &DeviceHandle<'_>, gone: &[u32]) -> Result<(), JobError> {
    let world = machine.run.world();
    let state = world.latest_state();
    let voters: Vec<u32> = state.voters().map(|(node, _)| node).collect();
    let Some(own) = at_stake(machine).filter(|node| voters.contains(node)) else { return Ok(()) };
    let unsure =
        state.acts.values().flatten().filter_map(|act| act.endangers(world.clock().clock_us()));
    let unsure = BTreeSet::from_iter(unsure.filter(|node| *node != own));
    let stays = |node: &&u32| {
        **node != own
            && !gone.contains(node)
            && !unsure.contains(node)
            && world.cluster().node_state(**node) == NodeState::Online
    };
    let left = voters.len() - 1;
    let answer = voters.iter().filter(stays).count();
    if answer > voters.len() / 2 {
        return Ok(());
    }
    let verb = if answer == 1 { "answers" } else { "answer" };
    let notes = unsure.iter().map(|node| format!("; node {node} may still go down after an act"));
    Err(JobError::Declined(format!(
        "it is a member, and of the {left} voters that would be left {answer} {verb}, which is no \
         majority{}",
        String::from_iter(notes)
    )))
}

/// As [`check_majority`], but only voters count that speak from now on.
pub(crate) async fn confirm_majority(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let world = machine.run.world();
    let since_us = machine.run.clock().clock_us();
    let check = || {
        let state = world.latest_state();
        let voters = state.voters().map(|(node, _)| node);
        check_majority(
            machine,
            &Vec::from_iter(voters.filter(|node| !world.cluster().seen_since(*node, since_us))),
        )
    };
    machine.wait_briefly_until(|| check().is_ok()).await;
    machine.ensure_not_stopped().and(check())
}

/// Takes the lock `nodes`, and hands the master's place over if the device has it.
pub(crate) async fn take_turn(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    if at_stake(machine).is_none() {
        return Ok(());
    }
    let world = machine.run.world();
    let lock = [Lock::write("nodes")];
    let began_s = machine.now_s();
    while !machine.job()?.locks.contains(&lock[0]) {
        // A job of the feature level before cannot take a lock on its way.
        if machine.now_s() >= began_s + TURN_S || machine.job()?.aim().is_none() {
            let why = "it is a member, and the lock `nodes` is taken; see lock_list";
            return Err(JobError::Declined(why.to_owned()));
        }
        match world.latest_state().locks_held.conflicts(&lock) {
            true => machine.pause(began_s).await?,
            false => world.acquire(lock[0].clone()).await?,
        }
    }
    confirm_majority(machine).await?;
    step_down(machine).await
}

/// Hands the master's place over if the device has it.
pub(crate) async fn step_down(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let world = machine.run.world();
    if at_stake(machine) == Some(world.cluster().master().0) {
        world.cluster().transfer_leadership(&[]).await?;
        return Err(JobError::Indeterminate("the job goes on on the new master".to_owned()));
    }
    Ok(())
}

/// Keeps the lock until the master sees the member as the act has left it: ready again, or gone.
pub(crate) async fn await_member_state(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let has_acted = machine.job()?.has_acted();
    let Some(node) = at_stake(machine).filter(|_| has_acted) else { return Ok(()) };
    let world = machine.run.world();
    let is_off = matches!(machine.call.verb, Verb::Switch(_));
    let is_settled = || match world.cluster().node_state(node) {
        NodeState::Online => !is_off && world.cluster().caught_up(node),
        _ => is_off,
    };
    let began_s = machine.mark("settling").await?;
    let wait = async {
        let mut since_s = machine.now_s();
        while !is_settled() || machine.now_s() < since_s + STEADY_S {
            if !is_settled() {
                since_s = machine.now_s();
                if since_s >= began_s + STEADY_S + machine.device.entry.up_s() {
                    let how = if is_off { "still answers; check `node`" } else { "is not ready" };
                    return Err(JobError::Failed(format!("the act worked, but node {node} {how}")));
                }
            }
            machine.pause(machine.now_s()).await?;
        }
        Ok(())
    };
    machine.memoize("settled", wait).await
}
