//! Simulated clusters: invariants hold for fixed seeds, and a seed reproduces its run.

use tiebeam_sim::coverage::Counts;
use tiebeam_sim::{Pace, Settings, run, script};

/// Number of seeds in this test. `tiebeam-tests sim` runs many more.
const SEEDS: u64 = 300;

#[test]
fn invariants_hold_for_the_first_single_node_seeds() {
    for seed in 0..SEEDS {
        if let Err(violation) = run(&Settings::single_node(seed)).result {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn a_seed_gives_the_same_run_again() {
    for seed in [3, 8] {
        let settings = Settings { trace: true, ..Settings::single_node(seed) };
        let first = run(&settings).lines;
        let second = run(&settings).lines;
        assert!(first.len() > 100 && first == second, "seed {seed}");
    }
}

/// Number of seeds in the cluster test. `tiebeam-tests sim` runs more seeds, for longer.
const CLUSTER_SEEDS: u64 = 8;
const CLUSTER_SECONDS: u64 = 15;

#[test]
fn invariants_hold_for_the_first_cluster_seeds() {
    let mut counts = Counts::default();
    for seed in 0..CLUSTER_SEEDS {
        let standard = Settings::standard(seed);
        let pace = Pace { load_us: CLUSTER_SECONDS * 1_000_000, ..standard.pace.clone() };
        match run(&Settings { pace, ..standard }).result {
            Ok(summary) => counts.add(&summary.counts),
            Err(violation) => panic!("seed {seed}: {violation}"),
        }
    }
    for kind in ["one-way partition", "one-way link cut"] {
        assert!(counts.faults.contains_key(kind), "{counts}");
    }
}

/// Number of seeds that run for as long as those of `tiebeam-tests sim`.
const FULL_LENGTH_SEEDS: usize = 20;

#[test]
fn every_script_reproduces_its_recorded_output() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
    let write = std::env::var_os("TIEBEAM_STORIES").is_some_and(|value| value == "write");
    let mut files: Vec<_> =
        std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 24, "there are {} stories", files.len());
    let mut changed = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let replayed = script::run_script(&text).unwrap_or_else(|why| panic!("{file:?}: {why}"));
        if replayed != text {
            if write {
                std::fs::write(&file, &replayed).unwrap();
            }
            changed.push(format!("{}:\n{replayed}", file.display()));
        }
    }
    let hint = "with TIEBEAM_STORIES=write they are written anew";
    assert!(write || changed.is_empty(), "these stories go otherwise ({hint}):\n{changed:#?}");
}

mod long {
    use super::*;

    #[test]
    fn invariants_hold_for_full_length_cluster_seeds() {
        let mut counts = Counts::default();
        for seed in (tiebeam_testkit::seed(CLUSTER_SEEDS)..).take(FULL_LENGTH_SEEDS) {
            match run(&Settings::standard(seed)).result {
                Ok(summary) => counts.add(&summary.counts),
                Err(violation) => {
                    panic!("`tiebeam-tests sim --seed {seed}` repeats this: {violation}")
                }
            }
        }
        assert!(counts.early_elections >= 15, "{counts}");
        for kind in ["of all", "of a minority", "in an install"] {
            assert!(
                counts.faults.contains_key(format!("false refusal {kind}").as_str()),
                "{counts}"
            );
        }
    }
}
