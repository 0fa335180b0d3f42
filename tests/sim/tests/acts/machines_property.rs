//! The property *machines*: a repeated job returns no machine to service that the first would have
//! held back, and with `resume`, ok means that Slurm has the machine.
//!
//! A rollout with `resume` stops, and is not ok, once Slurm's health check has rejected a machine.
//! A machine that was out of service before leaves no healthy one unstarted. A person's drain is
//! never lifted. A slow but healthy machine is neither reset during its shutdown nor failed.
//!
//! A case reboots machines from `quirks`, disturbs the job, and repeats it while it fails. Every
//! fourth case is one rollout from `bystanders` instead. That module and `promises` have the
//! checks, which apply to all cases. `fleet` has further cases, for the default limits and for
//! machines that a person has put aside.
//!
//! `TIEBEAM_MACHINES_FACTOR` multiplies the number of cases.

use super::bystanders::{self, BAD_DIMM, MACHINES, Outset};
use super::callers::{END_US, kwargs};
use super::clock::SECOND;
use super::fleet;
use super::ledger::Counts;
use super::machine::Phase;
use super::quirks::{DOWN_S, Quirks, UP_S};
use super::setup;
use super::site::{Sim, SimulatedSite};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::feature_level;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_proto::Outcome;

const CASES: u64 = 100;
const TRIES: usize = 3;
/// Events without which a promise would hold trivially.
const REQUIRED_EVENTS: [&str; 12] = [
    "a person's drain is met",
    "a rollout begins a machine that is out of service",
    "a rollout meets a machine that is put aside",
    "cancelled after the gentle step",
    "gentle step skipped",
    "ok after a slow shutdown",
    "ok by shutdown",
    "repeat fails",
    "repeat is ok",
    "run again after a request",
    "running system reset",
    "the health check rejects a rollout's machine",
];

fn generate_machine(site: &mut SimulatedSite, name: &str) {
    let has_ssh = name != "d3";
    let checks = match has_ssh {
        true => vec!["mount:/scratch"],
        false => Vec::from_iter(site.pick(&[Some("port:443"), Some("port:443"), None])),
    };
    let fields = json!({"devices": name, "checks": checks, "down_s": DOWN_S, "up_s": UP_S});
    site.start("admin", "device_set", kwargs(fields)).unwrap();
    let quirks = Quirks::generate(site, has_ssh);
    site.trace(format!("{name} has {quirks:?}"));
    site.machine(name).quirks = Some(quirks);
}

fn generate_state(site: &mut SimulatedSite, name: &str) {
    match site.dice.below(12) {
        0..=1 => site.set_phase(name, Phase::Hung),
        2 => site.set_phase(name, Phase::Off),
        3 => site.machine(name).drain = Some(BAD_DIMM.to_owned()),
        4 => site.machine(name).busy_until_us = site.now_us() + 60 * SECOND,
        _ => {}
    }
}

fn generate_call(site: &mut SimulatedSite) -> Value {
    let mut params = json!({"devices": site.pick(&MACHINES)});
    params["drain"] = json!(!site.one_in(4));
    params["resume"] = json!(!site.one_in(8));
    if site.one_in(4) {
        params["devices"] = json!(MACHINES);
        params["batch"] = json!(site.pick(&["1", "3"]));
        params["stop_after_failures"] = json!(1);
    }
    if site.one_in(10) {
        params["ladder"] = json!(["ssh", "reset", "cycle"]);
    }
    params
}

/// Waits for a moment to disturb a job. Most are near a shutdown, when the job owes a power-on.
async fn wait_for_bad_moment(sim: &Sim) {
    let phase = sim.site().pick(&[Phase::Stopping, Phase::Stopping, Phase::Off, Phase::Up]);
    let has_come = |site: &SimulatedSite| {
        site.state.jobs.is_empty() || site.machines.values().any(|one| one.phase == phase)
    };
    sim.wait_until(END_US, has_come).await;
    sim.sleep_random(if phase == Phase::Up { 90 * SECOND } else { 3 * SECOND }).await;
}

/// Returns whether the job was ok.
async fn reboot(sim: &Sim, params: Value, level: u32) -> bool {
    let outset = Outset::new(&sim.site(), &params);
    let id = sim.site().start("admin", "device_reboot", kwargs(params)).unwrap();
    let (_, job) = parse_job_id(&id).unwrap();
    let (cancels, elections) =
        sim.site().pick(&[(false, 0), (false, 0), (false, 1), (false, 3), (true, 0), (true, 2)]);
    wait_for_bad_moment(sim).await;
    Arc::make_mut(&mut sim.site().state).feature_level = level;
    if cancels {
        sim.site().cancel(job, false);
    }
    for _ in 0..elections {
        sim.site().elect();
        sim.sleep_random(20 * SECOND).await;
    }
    let is_quiet = |site: &SimulatedSite| site.state.jobs.is_empty() && site.are_machines_at_rest();
    let has_ended = sim.wait_until(END_US, is_quiet).await;
    let mut site = sim.site();
    site.require(has_ended, format_args!("a job never ends"));
    MACHINES.iter().for_each(|name| site.check_power(name));
    outset.check(&mut site, job, cancels);
    site.ledger.history.get(&job).is_some_and(|record| record.outcome == Some(Outcome::Ok))
}

async fn run_case_with_bystander(sim: Sim, number: u64) {
    for name in MACHINES {
        generate_machine(&mut sim.site(), name);
        assert!(sim.wait_until(END_US, |site| site.state.jobs.is_empty()).await);
    }
    let params = bystanders::generate_rollout(&mut sim.site(), number);
    // Slurm must have noticed a dead machine.
    sim.clock.sleep(SECOND).await;
    let level = sim.site().state.feature_level;
    reboot(&sim, params, level).await;
}

async fn run_case(sim: Sim) {
    for name in MACHINES {
        generate_machine(&mut sim.site(), name);
        generate_state(&mut sim.site(), name);
        assert!(sim.wait_until(END_US, |site| site.state.jobs.is_empty()).await);
    }
    let params = generate_call(&mut sim.site());
    let level = sim.site().state.feature_level;
    // The cluster's upgrade ends during some first jobs.
    if params["devices"].is_string() && sim.site().one_in(8) {
        Arc::make_mut(&mut sim.site().state).feature_level = feature_level::LIFECYCLE;
    }
    for _ in 0..TRIES {
        if reboot(&sim, params.clone(), level).await {
            break;
        }
    }
}

fn seeds(cases: u64) -> std::ops::Range<u64> {
    let factor: u64 =
        std::env::var("TIEBEAM_MACHINES_FACTOR").map_or(1, |text| text.parse().unwrap());
    let first = tiebeam_testkit::seed(0);
    first..first + cases * factor
}

/// Runs a case for each seed, and reports all broken promises and missing events.
fn check_cases(seeds: Vec<u64>, required_events: &[&str], run: impl Fn(u64) -> Sim) {
    let mut all = Counts::new();
    let mut passed = 0_u64;
    let mut broken = BTreeMap::<&str, Vec<u64>>::new();
    for &seed in &seeds {
        let sim = run(seed);
        let ledger = std::mem::take(&mut sim.site().ledger);
        let invariant = ledger.broken.as_ref().map(|_| "an invariant of all acts is broken");
        passed += u64::from(ledger.broken_promises.is_empty() && invariant.is_none());
        for what in ledger.broken_promises.iter().copied().chain(invariant) {
            if !broken.contains_key(what) {
                println!("Seed {seed}: {what}\n{}\n", ledger.story());
            }
            broken.entry(what).or_default().push(seed);
        }
        for (what, count) in ledger.close().unwrap_or_default() {
            *all.entry(what).or_default() += count;
        }
    }
    all.iter().for_each(|(what, count)| println!("{count:>8} {what}"));
    println!("{passed:>8} of {} cases pass", seeds.len());
    for (what, seeds) in &broken {
        println!("{:>8} BROKEN: {what}; {:?}", seeds.len(), &seeds[..seeds.len().min(5)]);
    }
    assert!(broken.is_empty(), "TIEBEAM_SEED begins with a listed case: {:?}", broken.keys());
    let missed = Vec::from_iter(required_events.iter().filter(|it| !all.contains_key(**it)));
    assert!(missed.is_empty(), "this never happened: {missed:?}");
}

mod seeded {
    use super::*;

    #[test]
    fn only_fit_machines_return_to_service() {
        // In case 485, Slurm is asked just after an election.
        check_cases(seeds(CASES).chain([485]).collect(), &REQUIRED_EVENTS, |seed| {
            let sim = Sim::new(setup::state(), seed, None);
            match seed % 4 {
                0 => sim.run(run_case_with_bystander(sim.clone(), seed / 4)),
                _ => sim.run(run_case(sim.clone())),
            }
            sim
        });
    }

    #[test]
    fn a_restart_stops_early_and_spares_what_is_put_aside() {
        check_cases(seeds(fleet::CASES).collect(), &fleet::REQUIRED_EVENTS, |seed| {
            let sim = setup::site_with_fleet(seed);
            sim.run(fleet::run_case(sim.clone(), seed));
            sim
        });
    }
}
