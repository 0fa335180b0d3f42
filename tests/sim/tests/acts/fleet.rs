//! Calls without limits of their own, on a fleet of up to 25 machines.
//!
//! A restart that breaks every machine reaches at most a tenth of them, rounded up. A machine that
//! a person has put aside gets no request, unless the call names it alone, selects it by
//! `group:sinfo`, or switches it off. Neither such a machine nor a dead one stops another, and
//! nothing stops a call that switches machines off. A job from before an upgrade keeps its rules.

use super::bystanders::BAD_DIMM;
use super::callers::{END_US, kwargs};
use super::clock::SECOND;
use super::machine::Phase;
use super::quirks::{DOWN_S, Quirks};
use super::site::{Sim, SimulatedSite};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::JobRecord;

pub const FLEET: [&str; 25] = [
    "m01", "m02", "m03", "m04", "m05", "m06", "m07", "m08", "m09", "m10", "m11", "m12", "m13",
    "m14", "m15", "m16", "m17", "m18", "m19", "m20", "m21", "m22", "m23", "m24", "m25",
];
/// Any so many consecutive cases have each of the nine kinds with each of its five variants.
pub const CASES: u64 = 45;
/// Events without which a promise would hold trivially.
pub const REQUIRED_EVENTS: [&str; 15] = [
    "a bad restart meets a dead machine",
    "a bad restart meets an election",
    "a bad restart reaches several machines",
    "a call to switch off meets failures",
    "a dead machine stays dead",
    "an older job reaches all",
    "put aside, and named alone: OwnHold",
    "put aside, and named alone: Reason",
    "put aside, and selected by group:sinfo: Reason",
    "put aside, and spared by a group: OthersHold",
    "put aside, and spared by a group: OwnHold",
    "put aside, and spared by a group: Reason",
    "put aside, and spared by group:sinfo: OwnHoldAndReason",
    "put aside, and switched off: OwnHold",
    "put aside, and switched off: Reason",
];
/// The last feature level at which a restart took 50 machines at once, and spared none.
const OLD_LEVEL: u32 = 23;

/// How a person has put a machine aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aside {
    OwnHold,
    OthersHold,
    Reason,
    OwnHoldAndReason,
}

/// How a call comes to a machine that is put aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Group,
    Alone,
    Sinfo,
    Off,
}

type Call = (&'static str, Value);

pub async fn run_case(sim: Sim, number: u64) {
    let variant = (number / 9 % 5) as usize;
    match number % 9 {
        0 => break_every_machine(&sim, variant, false).await,
        1 => break_every_machine(&sim, variant, true).await,
        2 => restart_beside_dead_machines(&sim, variant).await,
        3 => switch_off_despite_failures(&sim).await,
        4 => restart_across_upgrade(&sim, variant).await,
        5 => meet_machines_put_aside(&sim, variant, Way::Group).await,
        6 => meet_machines_put_aside(&sim, variant, Way::Alone).await,
        7 => meet_machines_put_aside(&sim, variant, Way::Sinfo).await,
        _ => meet_machines_put_aside(&sim, variant, Way::Off).await,
    }
}

fn restart(variant: usize) -> Call {
    match variant % 3 {
        0 => ("device_reboot", json!({})),
        1 => ("device_power", json!({"to": "reset"})),
        _ => ("device_power", json!({"to": "cycle"})),
    }
}

fn selector(names: &[&str]) -> String {
    format!("m[01-{:02}]", names.len())
}

/// Returns the first `count` machines. With `is_dead`, they run, but will never boot again.
fn generate_fleet(sim: &Sim, count: usize, is_dead: bool) -> &'static [&'static str] {
    let mut site = sim.site();
    let fleet: &'static [&'static str] = &FLEET;
    for name in &fleet[..count] {
        let stops_s = site.pick(&[Some(1), Some(5), Some(15)]);
        let quirks = Quirks { is_dead, stops_s, ..Quirks::default() }.healthy();
        site.machine(name).quirks = Some(quirks);
    }
    &fleet[..count]
}

fn kill(sim: &Sim, names: &[&str]) {
    let mut site = sim.site();
    for name in names {
        let phase = site.pick(&[Phase::Off, Phase::Hung]);
        site.set_phase(name, phase);
        site.machine(name).quirks.as_mut().unwrap().is_dead = true;
    }
}

fn count_reached(site: &SimulatedSite, names: &[&str]) -> usize {
    names.iter().filter(|name| site.machines[**name].requests > 0).count()
}

async fn begin(sim: &Sim, call: Call, devices: String) -> u64 {
    // Slurm must have noticed a dead machine.
    sim.clock.sleep(SECOND).await;
    let (job, mut params) = call;
    params["devices"] = json!(devices);
    let id = sim.site().start("admin", job, kwargs(params)).unwrap();
    parse_job_id(&id).unwrap().1
}

/// Holds some elections, and waits for the job's end.
async fn finish(sim: &Sim, job: u64) -> Arc<JobRecord> {
    let elections: u32 = sim.site().pick(&[0, 2, 6]);
    for _ in 0..elections {
        let most_s: u64 = sim.site().pick(&[2, 60, 200]);
        sim.sleep_random(most_s * SECOND).await;
        if !sim.site().state.jobs.is_empty() {
            sim.site().elect();
        }
    }
    let has_ended = sim.wait_until(END_US, |site| site.state.jobs.is_empty()).await;
    let site = sim.site();
    assert!(has_ended, "{}a job never ends", site.ledger.story());
    site.ledger.history[&job].clone()
}

async fn act(sim: &Sim, call: Call, devices: String) -> Arc<JobRecord> {
    let job = begin(sim, call, devices).await;
    finish(sim, job).await
}

async fn break_every_machine(sim: &Sim, variant: usize, has_dead: bool) {
    let counts: [&[usize]; 5] = [&[2, 8, 10], &[11, 20], &[21, 25], &[11, 25], &[9, 10]];
    let count = sim.site().pick(counts[variant]);
    let names = generate_fleet(sim, count, true);
    let (dead, running) = names.split_at(usize::from(has_dead));
    kill(sim, dead);
    let term = sim.site().state.term;
    let record = act(sim, restart(variant), selector(names)).await;
    let mut site = sim.site();
    let reached = count_reached(&site, running);
    let otherwise = match has_dead {
        true => "beside a dead machine, a bad restart reaches more than a tenth",
        false => "a bad restart reaches more than a tenth",
    };
    site.promise(reached <= count.div_ceil(10), otherwise);
    site.promise(reached > 0, "a restart reaches no running machine");
    site.promise(record.outcome == Some(Outcome::Failed), "a bad restart does not fail");
    for (has_happened, what) in [
        (has_dead, "a bad restart meets a dead machine"),
        (site.state.term > term, "a bad restart meets an election"),
        (reached > 1, "a bad restart reaches several machines"),
    ] {
        if has_happened {
            site.count(what);
        }
    }
}

async fn restart_beside_dead_machines(sim: &Sim, variant: usize) {
    let count: usize = sim.site().pick(&[3, 4, 11]);
    let names = generate_fleet(sim, count, false);
    let (dead, healthy) = names.split_at(count.div_ceil(10));
    kill(sim, dead);
    let record = act(sim, restart(variant), selector(names)).await;
    let mut site = sim.site();
    if count_reached(&site, dead) > 0 {
        site.count("a dead machine stays dead");
    }
    let has_reached_all = count_reached(&site, healthy) == healthy.len();
    site.promise(has_reached_all, "a machine that was dead before stops another");
    site.promise(record.outcome != Some(Outcome::Ok), "a restart is ok with a dead machine");
}

async fn switch_off_despite_failures(sim: &Sim) {
    let count: usize = sim.site().pick(&[8, 12]);
    let names = generate_fleet(sim, count, true);
    // These are more failures than any default allows to a restart.
    let (deaf, obedient) = names.split_at(6);
    for name in deaf {
        sim.site().machine(name).quirks.as_mut().unwrap().ignores_off = true;
    }
    let record = act(sim, ("device_power", json!({"to": "off"})), selector(names)).await;
    let mut site = sim.site();
    if record.outcome == Some(Outcome::Failed) {
        site.count("a call to switch off meets failures");
    }
    let are_off = obedient.iter().all(|name| site.machines[*name].phase == Phase::Off);
    site.promise(are_off, "failures stop a call that switches machines off");
    let visits = names.iter().filter_map(|name| site.machines[*name].visit);
    let began_us = Vec::from_iter(visits.map(|visit| visit.began_us));
    let is_at_once = began_us.iter().all(|us| us.abs_diff(began_us[0]) < DOWN_S * SECOND);
    site.promise(is_at_once, "a call that switches machines off has batches");
}

async fn restart_across_upgrade(sim: &Sim, variant: usize) {
    let names = generate_fleet(sim, 4, true);
    sim.site().machine(names[3]).drain = Some(BAD_DIMM.to_owned());
    let level = sim.site().state.feature_level;
    Arc::make_mut(&mut sim.site().state).feature_level = OLD_LEVEL;
    let (job, mut params) = restart(variant);
    params["batch"] = json!("2");
    let job = begin(sim, (job, params), selector(names)).await;
    sim.wait_until(END_US, |site| count_reached(site, names) > 0).await;
    Arc::make_mut(&mut sim.site().state).feature_level = level;
    sim.site().elect();
    finish(sim, job).await;
    let mut site = sim.site();
    let has_reached_all = count_reached(&site, names) == names.len();
    site.promise(has_reached_all, "a job from before an upgrade gets the new rules");
    if has_reached_all {
        site.count("an older job reaches all");
    }
}

async fn put_aside(sim: &Sim, name: &str, aside: Aside) {
    if matches!(aside, Aside::Reason | Aside::OwnHoldAndReason) {
        let reason = sim.site().pick(&[BAD_DIMM, "tiebeam job 1.5 failed twice, bad DIMM"]);
        sim.site().machine(name).drain = Some(reason.to_owned());
    }
    if aside != Aside::Reason {
        let user = if aside == Aside::OthersHold { "root" } else { "admin" };
        let hold = kwargs(json!({"devices": name, "why": "on loan"}));
        sim.site().start(user, "device_hold", hold).unwrap();
        assert!(sim.wait_until(END_US, |site| site.state.jobs.is_empty()).await);
    }
}

/// Returns the first three machines of the fleet, each with the way it is put aside.
fn generate_asides(variant: usize, way: Way) -> Vec<(&'static str, Aside)> {
    let mut asides = match way {
        Way::Sinfo => [Aside::Reason, Aside::OwnHoldAndReason, Aside::Reason],
        _ => [Aside::OwnHold, Aside::Reason, Aside::OthersHold],
    };
    asides.rotate_left(variant % 3);
    Vec::from_iter(FLEET.into_iter().zip(asides))
}

async fn meet_machines_put_aside(sim: &Sim, variant: usize, way: Way) {
    let count: usize = sim.site().pick(&[4, 5, 11]);
    let names = generate_fleet(sim, count, false);
    let call = match variant {
        _ if way == Way::Off => ("device_power", json!({"to": "off"})),
        3 => ("device_power", json!({"to": "on"})),
        4 => ("device_reboot", json!({"drain": true, "resume": true})),
        _ => restart(variant),
    };
    let asides = generate_asides(variant, way);
    for &(name, aside) in &asides {
        put_aside(sim, name, aside).await;
    }
    if call.1["to"] == "on" {
        names.iter().for_each(|name| sim.site().set_phase(name, Phase::Off));
    } else if call.0 == "device_reboot" && sim.site().one_in(2) {
        sim.site().set_phase(names[0], Phase::Off);
    }
    let (devices, met) = match way {
        Way::Alone => (names[0].to_owned(), &asides[..1]),
        Way::Sinfo => ("group:sinfo".to_owned(), &asides[..]),
        Way::Group | Way::Off => (selector(names), &asides[..]),
    };
    let record = act(sim, call, devices).await;
    let mut site = sim.site();
    for &(name, aside) in met {
        check_put_aside(&mut site, &record, name, aside, way);
    }
    if matches!(way, Way::Group | Way::Off) {
        let others = &names[asides.len()..];
        let has_reached_all = count_reached(&site, others) == others.len();
        site.promise(has_reached_all, "a machine that is put aside stops another");
    }
    if way == Way::Group {
        let is_ok = record.outcome == Some(Outcome::Ok);
        site.promise(is_ok, "a machine that is put aside fails the job");
    }
}

fn check_put_aside(
    site: &mut SimulatedSite,
    record: &JobRecord,
    name: &str,
    aside: Aside,
    way: Way,
) {
    let (is_due, what) = match (way, aside) {
        (Way::Group, _) => (false, "spared by a group"),
        (_, Aside::OthersHold) => (false, "spared for its holder"),
        (Way::Sinfo, Aside::Reason) => (true, "selected by group:sinfo"),
        (Way::Sinfo, _) => (false, "spared by group:sinfo"),
        (Way::Alone, _) => (true, "named alone"),
        (Way::Off, _) => (true, "switched off"),
    };
    let is_reached = site.machines[name].requests > 0;
    let otherwise = match (is_due, aside) {
        (true, _) => "a machine that is put aside gets no request although the call means it",
        (false, Aside::Reason) => "a machine with a person's reason gets a request",
        (false, _) => "a held machine gets a request",
    };
    site.promise(is_reached == is_due, otherwise);
    if is_reached == is_due {
        site.count(&format!("put aside, and {what}: {aside:?}"));
    }
    if way == Way::Group {
        let row = record.result.result_output.as_ref().map_or(&Value::Null, |all| &all[name]);
        let says_so = row["result"] == "declined" && row["put_aside"] == true;
        site.promise(says_so, "the result does not say that a machine is put aside");
    }
}
