//! Tries a claim that the cluster survives the loss of so many voters: some links fail for good in
//! one direction, that many voters are stopped, and a client writes.

use super::clients::call;
use super::simulation::{FIRST_NODE, Simulation};
use super::{Settings, panic_message};
use serde_json::json;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tiebeam_executor::fault_tolerance::{Voter, survivable_losses};
use tiebeam_proto::Outcome;
use tiebeam_replica::io_traits::memory_disk::SimulatedCrashMode;

/// A master that has led this long has passed raft's check of its quorum several times.
const STABLE_US: u64 = 1_000_000;
/// Time for a stable master or a write. It holds dozens of elections, so that a failure is no bad
/// luck.
const PATIENCE_US: u64 = 15_000_000;
/// The pause of a client between two attempts.
const RETRY_US: u64 = 50_000;

/// How the number of voters that may fail is computed.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    /// The product's rule.
    SurvivableLosses,
    /// A wrong rule, which shows that a trial can fail: each voter counts that the master hears.
    HeardByMaster,
}

/// What a seed drew, and what came of it. Nodes are given by their ids.
#[derive(Clone, Debug, Default)]
pub struct Trial {
    /// The number of voters.
    pub voters: u32,
    /// The links on which nothing passes, each from a node to a node.
    pub cuts: Vec<(u32, u32)>,
    /// A voter that was down before the claim.
    pub down: Option<u32>,
    /// The stable master at the time of the claim.
    pub master: Option<u32>,
    /// The number of voters that may fail, by the rule.
    pub claim: usize,
    /// What the product's rule would claim if all links worked.
    pub claim_without_cuts: usize,
    /// The voters that were stopped after the claim.
    pub stopped: Vec<u32>,
    /// No write succeeded after they were stopped.
    pub is_refuted: bool,
}

/// Runs the trial of a seed. An error is any failure other than a refuted claim.
pub fn run_trial(seed: u64, rule: Rule) -> Result<Trial, String> {
    // One cut leaves three voters nothing to claim, so most seeds have five.
    let voters = if seed.is_multiple_of(3) { 3 } else { 5 };
    let mut simulation = Simulation::new(Settings {
        nodes: voters,
        voters: (voters, voters),
        clients: 0,
        calls: 0,
        scripted: true,
        ..Settings::standard(seed)
    })?;
    let mut trial = Trial { voters, ..Trial::default() };
    let ran = catch_unwind(AssertUnwindSafe(|| try_claim(&mut simulation, rule, &mut trial)));
    match ran.unwrap_or_else(|panic| Err(panic_message(&*panic))) {
        Ok(()) => Ok(trial),
        Err(why) => Err(format!("{why}: {trial:?}")),
    }
}

fn try_claim(simulation: &mut Simulation, rule: Rule, trial: &mut Trial) -> Result<(), String> {
    simulation.begin();
    let first = wait_for_stable_master(simulation)?.ok_or("a sound cluster has no master")?;
    inject_lasting_faults(simulation, first, trial);
    let master = wait_for_stable_master(simulation)?;
    trial.master = master.map(node_id);

    let voters = describe_voters(simulation);
    let reaches = |from: u32, to: u32| !simulation.net.is_cut(index(from), index(to));
    trial.claim_without_cuts = survivable_losses(&voters, |_, _| true);
    trial.claim = match rule {
        Rule::SurvivableLosses => survivable_losses(&voters, reaches),
        Rule::HeardByMaster => master.map_or(0, |at| spare_heard_voters(simulation, at)),
    };
    if trial.claim == 0 {
        return Ok(());
    }
    let master = master.ok_or("voters may fail, but no master is stable")?;
    // A voter that the master does not reach misses this write, and so cannot win an election.
    if !try_to_write(simulation)? {
        return Err("a stable master takes no write".to_owned());
    }
    for at in draw_victims(simulation, master, trial.claim) {
        stop_voter(simulation, at);
        trial.stopped.push(node_id(at));
    }
    trial.is_refuted = !try_to_write(simulation)?;
    Ok(())
}

fn node_id(at: usize) -> u32 {
    FIRST_NODE + at as u32
}

fn index(node: u32) -> usize {
    (node - FIRST_NODE) as usize
}

fn draw_below(simulation: &mut Simulation, bound: usize) -> usize {
    simulation.rng.random_below(bound as u64) as usize
}

fn inject_lasting_faults(simulation: &mut Simulation, master: usize, trial: &mut Trial) {
    let nodes = simulation.machines.len();
    for _ in 0..draw_below(simulation, nodes) {
        let one = if simulation.rng.one_in(3) { master } else { draw_below(simulation, nodes) };
        let other = (one + 1 + draw_below(simulation, nodes - 1)) % nodes;
        let others = (0..nodes).filter(|at| *at != one);
        // A firewall may close a node's port to all others, or keep the node from dialling any.
        let links: Vec<(usize, usize)> = match draw_below(simulation, 8) {
            0 => others.map(|at| (at, one)).collect(),
            1 => others.map(|at| (one, at)).collect(),
            2..=4 => vec![(one, other)],
            _ => vec![(other, one)],
        };
        for (from, to) in links {
            simulation.net.cut(from, to);
            trial.cuts.push((node_id(from), node_id(to)));
        }
    }
    if simulation.rng.one_in(6) {
        let at = draw_below(simulation, nodes);
        stop_voter(simulation, at);
        trial.down = Some(node_id(at));
    }
}

fn describe_voters(simulation: &Simulation) -> Vec<Voter> {
    let voters = simulation.machines.iter().map(|machine| Voter {
        node: machine.identity.node,
        is_working: machine.process.is_some(),
        can_lead: machine.process.as_ref().is_some_and(|process| !process.archive.has_gap()),
    });
    voters.collect()
}

fn spare_heard_voters(simulation: &Simulation, master: usize) -> usize {
    let nodes = simulation.machines.len();
    let heard = (0..nodes).filter(|at| simulation.has_contact(master, *at)).count();
    heard.saturating_sub(nodes / 2 + 1)
}

/// Draws running voters. The master is often the first, because its loss needs an election.
fn draw_victims(simulation: &mut Simulation, master: usize, count: usize) -> Vec<usize> {
    let mut victims = if simulation.rng.one_in(3) { vec![master] } else { Vec::new() };
    let mut left: Vec<usize> = (0..simulation.machines.len())
        .filter(|at| simulation.machines[*at].process.is_some() && !victims.contains(at))
        .collect();
    while victims.len() < count {
        let place = draw_below(simulation, left.len());
        victims.push(left.swap_remove(place));
    }
    victims
}

fn stop_voter(simulation: &mut Simulation, at: usize) {
    simulation.crash_process(at, "the power is cut", Some(SimulatedCrashMode::LoseAll));
}

/// Runs until the condition holds or the time has come. Returns whether it holds.
fn run_until(
    simulation: &mut Simulation,
    end_us: u64,
    holds: impl Fn(&Simulation) -> bool,
) -> Result<bool, String> {
    while !holds(simulation) {
        if simulation.next_us().is_none_or(|next_us| next_us > end_us) {
            simulation.now_us = simulation.now_us.max(end_us);
            return Ok(false);
        }
        simulation.step().map_err(|violation| violation.to_string())?;
    }
    Ok(true)
}

fn master_and_term(simulation: &Simulation) -> Option<(usize, u64)> {
    let at = simulation.master()?;
    Some((at, simulation.machines[at].process.as_ref()?.role.term))
}

fn wait_for_stable_master(simulation: &mut Simulation) -> Result<Option<usize>, String> {
    let end_us = simulation.now_us + PATIENCE_US;
    while simulation.now_us < end_us {
        let reign = master_and_term(simulation);
        let stable_us = simulation.now_us + STABLE_US;
        let has_changed = run_until(simulation, stable_us, |now| master_and_term(now) != reign)?;
        if !has_changed && let Some((at, _)) = reign {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// Calls whichever node is the master, until a change is acknowledged or the time is over.
fn try_to_write(simulation: &mut Simulation) -> Result<bool, String> {
    let end_us = simulation.now_us + PATIENCE_US;
    let earlier = simulation.ledger.acknowledged.len();
    while simulation.now_us < end_us {
        if let Some(at) = simulation.master() {
            let params = json!({"path": "app/a", "value": simulation.next_number()});
            let client = simulation.send_scripted_call(at, call("config_set", params));
            run_until(simulation, end_us, |now| now.clients[client].told.is_some())?;
            let answers = &simulation.ledger.acknowledged[earlier..];
            if answers.iter().any(|answer| answer.outcome == Outcome::Ok) {
                return Ok(true);
            }
        }
        let retry_us = simulation.now_us + RETRY_US;
        run_until(simulation, retry_us, |_| false)?;
    }
    Ok(false)
}
