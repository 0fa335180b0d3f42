//! Checks that random acts on devices never take down two of three voters.
//!
//! State, admission, the job functions and the executor are the daemon's real code. There is one
//! State and no raft. `master` and `world` simulate the daemon's drivers, `member` the agents and
//! probes, `machine` the hardware, and `callers` the users. `ledger` checks the invariants.
//! `machines_property` runs another workload in the same simulation.
//!
//! `TIEBEAM_ACTS_SEED` sets the first seed.

mod bystanders;
mod callers;
mod clock;
mod command_digest;
mod fleet;
mod ledger;
mod machine;
mod machines_property;
mod master;
mod member;
mod promises;
mod quirks;
mod setup;
mod site;
mod slurm;
mod world;

use callers::{END_US, kwargs};
use clock::SECOND;
use ledger::Counts;
use machine::{Phase, VOTERS};
use quirks::Quirks;
use serde_json::json;
use site::{ActFault, Sim};

/// Events that must occur, so that a run cannot pass by declining everything.
const REQUIRED_EVENTS: &[&str] = &[
    "cycle died",
    "declined: acts on it already",
    "declined: held by",
    "declined: in use",
    "declined: no majority",
    "declined: run device_set",
    "drain taken back",
    "dry run",
    "ended cancelled",
    "ended failed",
    "ended timeout",
    "handed over",
    "ok by cycle",
    "ok by outlet",
    "ok by reset",
    "ok by shutdown",
    "ok by ssh",
    "ok device_power",
    "ok device_run",
    "ok on a voter",
    "part",
    "permit used up",
    "request expired",
    "run again after a request",
    "voter went down",
];
/// Minimum number of acts, enough to cover all required events.
const ACTS_MIN: u64 = 2500;

/// Runs one seed. The error is the first violated invariant, with its trace.
fn run_seed(seed: u64, plant: Option<ActFault>) -> Result<Counts, String> {
    let sim = Sim::new(setup::state(), seed, plant);
    sim.run(callers::run_workload(sim.clone()));
    let ledger = std::mem::take(&mut sim.site().ledger);
    ledger.close().map_err(|trace| format!("{trace}\nTIEBEAM_ACTS_SEED={seed} repeats this"))
}

fn run_seeds_until(is_enough: impl Fn(u64) -> bool) {
    let first = std::env::var("TIEBEAM_ACTS_SEED")
        .map_or_else(|_| tiebeam_testkit::seed(0), |seed| seed.parse().unwrap());
    let mut all = Counts::new();
    for seed in first.. {
        for (what, count) in run_seed(seed, None).unwrap_or_else(|trace| panic!("{trace}")) {
            *all.entry(what).or_default() += count;
        }
        if is_enough(all["act"]) {
            break;
        }
    }
    all.iter().for_each(|(what, count)| println!("{count:>8} {what}"));
    let missed = Vec::from_iter(REQUIRED_EVENTS.iter().filter(|what| !all.contains_key(**what)));
    assert!(missed.is_empty(), "this never happened: {missed:?}");
    assert!(all["act with a request"] * 4 > all["act"], "too many acts were declined");
}

#[test]
#[ignore = "takes minutes without --release"]
fn a_hundred_thousand_acts_keep_the_majority() {
    run_seeds_until(|acts| acts >= 100_000);
}

async fn cancel_cycle_at_failover(sim: Sim) {
    let call = kwargs(json!({"devices": "d2", "to": "cycle"}));
    sim.site().start("admin", "device_power", call).unwrap();
    let job = *sim.site().state.jobs.keys().next().unwrap();
    assert!(sim.wait_until(END_US, |site| site.machines["d2"].phase == Phase::Off).await);
    sim.wait_until(END_US, |site| site.state.jobs[&job].unfinished_commands().count() == 0).await;
    {
        let mut site = sim.site();
        site.cancel(job, false);
        site.elect();
        site.master = VOTERS[0];
        site.no_contact_until_us = site.now_us() + SECOND;
    }
    assert!(sim.wait_until(END_US, |site| site.state.jobs.is_empty()).await);
}

/// The job ends at a new master, which has not yet heard from the nodes that reach the machine.
#[test]
fn a_cancelled_cycle_switches_the_power_on_after_a_failover() {
    let sim = Sim::new(setup::state(), 0, None);
    sim.site().machine("d2").quirks = Some(Quirks { breaks_cycle: true, ..Quirks::default() });
    sim.run(cancel_cycle_at_failover(sim.clone()));
    assert_ne!(sim.site().machine("d2").phase, Phase::Off);
    let ledger = std::mem::take(&mut sim.site().ledger);
    let counts = ledger.close().unwrap_or_else(|trace| panic!("{trace}"));
    assert!(counts.contains_key("switched on after a cancel"), "{counts:?}");
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(run_seed(7, None), run_seed(7, None));
}

mod seeded {
    use super::*;

    #[test]
    fn random_acts_keep_the_majority() {
        run_seeds_until(|acts| acts >= ACTS_MIN);
    }
}

mod long {
    use super::*;

    #[test]
    fn planted_faults_are_found() {
        for (plant, found) in [
            (ActFault::AllOnline, "two voters are down"),
            (ActFault::NewBootIds, "ok without a restart"),
            (ActFault::NoJournal, "arrives twice"),
            (ActFault::NoUndrain, "leaves its drain"),
        ] {
            let mut traces = (0..1000).filter_map(|seed| run_seed(seed, Some(plant)).err());
            assert!(traces.any(|trace| trace.contains(found)), "{plant:?} is not found");
        }
    }
}
