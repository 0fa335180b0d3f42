//! The simulated workload: random calls and faults, followed by a wait until all jobs have ended.

use super::clock::SECOND;
use super::machine::Phase::{Booting, Hung, Off, Unpowered, Up};
use super::machine::{DEVICES, VOTERS};
use super::setup::HOLDER;
use super::site::{Sim, SimulatedSite};
use serde_json::{Value, json};
use tiebeam_core::job::call_validation::CallOptions;

/// Events of one seed. Seeds are short, because one failed act on a voter protects the other
/// voters for a quarter of an hour.
const EVENTS: usize = 30;
/// Timeout for the last jobs. It is far above their run time and far below their deadline.
pub const END_US: u64 = 7200 * SECOND;

pub fn kwargs(params: Value) -> CallOptions {
    CallOptions { params: serde_json::from_value(params).unwrap(), ..CallOptions::default() }
}

pub async fn run_workload(sim: Sim) {
    // Some seeds use only the voters' devices, so that acts on voters often overlap.
    let devices = sim.site().pick(&[&DEVICES[..], &DEVICES[..], &DEVICES[..VOTERS.len()]]);
    issue_permit(&mut sim.site());
    if sim.site().one_in(4) {
        act_after_timed_out_reboot(&sim).await;
    }
    for _ in 0..EVENTS {
        let most_s = sim.site().pick(&[1, 10, 30, 60]);
        sim.sleep_random(most_s * SECOND).await;
        random_event(&mut sim.site(), devices);
    }
    let is_quiet = |site: &SimulatedSite| site.state.jobs.is_empty() && site.are_machines_at_rest();
    let have_ended = sim.wait_until(END_US, is_quiet).await;
    sim.site().require(have_ended, format_args!("a job never ends"));
    // A program's lock stays in doubt until its member is back.
    DEVICES.iter().for_each(|name| sim.site().set_phase_from(name, &[Hung, Off, Unpowered], Up));
    let are_free = sim.wait_until(END_US, |site| site.state.locks_held.is_empty()).await;
    sim.site().require(are_free, format_args!("a lock is left"));
    sim.site().count("seed");
}

/// Lets a reboot time out on a voter that may still shut down, acts on that voter again, then
/// powers off the next one. Random choice rarely produces this sequence.
async fn act_after_timed_out_reboot(sim: &Sim) {
    let reboot = ("device_reboot", json!({"devices": "n12"}));
    let note = ("device_run", json!({"devices": "n12", "program": "note"}));
    let between = sim.site().pick(&[&reboot, &note]).clone();
    let next = ("device_power", json!({"devices": "n13", "to": "off"}));
    for ((job, params), deadline_s) in [(reboot, Some(9)), (between, None), (next, None)] {
        sim.site().start("admin", job, CallOptions { deadline_s, ..kwargs(params) }).unwrap();
        sim.wait_until(END_US, |site| site.state.jobs.is_empty()).await;
    }
}

fn random_event(site: &mut SimulatedSite, devices: &[&'static str]) {
    let device = site.pick(devices);
    let node = site.pick(&VOTERS);
    let voter = format!("n{node}");
    match site.dice.below(60) {
        0 => start_as_root(site, "device_hold", json!({"devices": device, "why": "on loan"})),
        1..=2 => start_as_root(site, "device_release", json!({"devices": "group:rack"})),
        3 => start_as_root(site, "device_set", json!({"devices": voter, "unset": ["node"]})),
        4..=5 => start_as_root(site, "device_set", json!({"devices": voter, "node": node})),
        6 => issue_permit(site),
        7..=8 => site.elect(),
        9..=11 => site.machine(device).busy_until_us = site.now_us() + 90 * SECOND,
        12..=13 => site.set_phase_from(device, &[Hung, Off, Unpowered], Booting),
        // Only non-voters hang spontaneously. No rule could protect the majority if voters also
        // failed at random.
        14 if !DEVICES[..VOTERS.len()].contains(&device) => {
            site.set_phase_from(device, &[Up], Hung)
        }
        15..=18 if !site.state.jobs.is_empty() => {
            let job = site.pick(&Vec::from_iter(site.state.jobs.keys().copied()));
            site.cancel(job, false);
        }
        _ => start_random_act(site, device),
    }
}

fn start_as_root(site: &mut SimulatedSite, job: &str, params: Value) {
    site.start("root", job, kwargs(params)).unwrap();
}

fn issue_permit(site: &mut SimulatedSite) {
    let uses = site.pick(&[1, 2, 3]);
    let may = ["device_reboot", "device_power", "device_run"];
    site.ledger.uses_left += uses;
    let permit = json!({"to": HOLDER, "may": may, "devices": "group:rack", "uses": uses});
    start_as_root(site, "permit_issue", permit);
}

fn start_random_act(site: &mut SimulatedSite, device: &str) {
    let verbs = ["on", "on", "off", "soft_off", "reset", "cycle"];
    let (job, mut params) = match site.dice.below(6) {
        0 => ("device_run", json!({"program": site.pick(&["kick", "note"])})),
        1..=2 => ("device_power", json!({"to": site.pick(&verbs)})),
        _ => ("device_reboot", random_reboot_params(site)),
    };
    params["devices"] = json!(device);
    if site.one_in(8) {
        params["devices"] = json!(site.pick(&["group:rack", "n[11-13]", "d[1-3]", "n12,d1"]));
        params["batch"] = json!(site.pick(&["1", "2", "100%"]));
        params["stop_after_failures"] = json!(site.pick(&[1, 6]));
    }
    (params["busy"], params["force"]) = (json!(site.one_in(3)), json!(site.one_in(8)));
    let call = CallOptions {
        dry_run: site.one_in(15),
        deadline_s: site.one_in(10).then(|| 1 + site.dice.below(30)),
        reason: Some("a test".to_owned()),
        ..kwargs(params)
    };
    let user = if site.one_in(5) { HOLDER } else { "admin" };
    if let Err(error) = site.start(user, job, call) {
        site.require(user == HOLDER, format_args!("{job} is refused: {error}"));
        site.count("call without a permit");
    }
}

fn random_reboot_params(site: &mut SimulatedSite) -> Value {
    let mut params = json!({});
    if site.one_in(3) {
        params =
            json!({"drain": true, "drain_s": site.pick(&[10, 200]), "resume": !site.one_in(4)});
    }
    if site.one_in(3) {
        let ladders =
            ["ssh", "outlet,tell", "cycle,outlet", "shutdown,reset", "program:kick,ssh,tell"];
        params["ladder"] = json!([site.pick(&ladders)]);
    }
    params
}
