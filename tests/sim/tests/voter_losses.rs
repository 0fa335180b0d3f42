//! A cluster with one-way links survives the loss of as many voters as it claims.

use tiebeam_sim::voter_losses::{Rule, Trial, run_trial};

/// With this many, other first seeds also reach each case that the tests ask for.
const SEEDS: usize = 150;

fn trials(rule: Rule) -> impl Iterator<Item = (u64, Trial)> {
    (tiebeam_testkit::seed(0)..).take(SEEDS).map(move |seed| {
        (seed, run_trial(seed, rule).unwrap_or_else(|why| panic!("seed {seed}: {why}")))
    })
}

/// The cases that a trial stands for.
fn cases(trial: &Trial) -> [(&'static str, bool); 7] {
    let has_cuts = !trial.cuts.is_empty();
    let is_lowered = trial.claim < trial.claim_without_cuts;
    let lost_master = trial.master.is_some_and(|master| trial.stopped.contains(&master));
    [
        ("three voters lose one", trial.voters == 3 && trial.stopped.len() == 1),
        ("five voters lose two", trial.stopped.len() == 2),
        ("a claim above 0 with cuts", has_cuts && trial.claim > 0),
        ("the master is lost with cuts", has_cuts && lost_master),
        ("the master stays with cuts", has_cuts && trial.claim > 0 && !lost_master),
        ("a cut lowers the claim to 0", is_lowered && trial.claim == 0),
        ("a cut lowers the claim to 1", is_lowered && trial.claim == 1),
    ]
}

#[test]
fn a_write_succeeds_after_the_loss_of_as_many_voters_as_claimed() {
    let mut counts = cases(&Trial::default()).map(|(case, _)| (case, 0));
    for (seed, trial) in trials(Rule::SurvivableLosses) {
        assert!(!trial.is_refuted, "seed {seed}: no write succeeds: {trial:?}");
        for ((_, count), (_, is_reached)) in counts.iter_mut().zip(cases(&trial)) {
            *count += u32::from(is_reached);
        }
    }
    println!("{counts:?}");
    assert!(counts.iter().all(|(_, count)| *count >= 3), "a case is too rare: {counts:?}");
}

#[test]
fn counting_the_voters_that_the_master_hears_is_refuted() {
    let mut unrefuted_sizes = vec![3, 5];
    for (seed, trial) in trials(Rule::HeardByMaster).filter(|(_, trial)| trial.is_refuted) {
        assert!(!trial.cuts.is_empty(), "seed {seed}: the rule is right without cuts: {trial:?}");
        unrefuted_sizes.retain(|voters| *voters != trial.voters);
        if unrefuted_sizes.is_empty() {
            return;
        }
    }
    panic!("no seed refutes the rule for {unrefuted_sizes:?} voters");
}
