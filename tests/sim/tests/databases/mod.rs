//! Simulates a database under random faults. State, the master's controller and the agents' rules
//! are the product's. PostgreSQL is a model, and raft is a log that each node applies with a delay.
//!
//! `TIEBEAM_DATABASE_SEEDS` sets the number of seeds, 400 by default.

mod agent_driver;
mod faults;
mod operator;
mod postgres_model;
mod weakened_rules;
mod world;

use weakened_rules::WeakenedRule;
use world::DatabaseWorld;

/// Runs one seed: faults under writers, then a calm period in which the database must recover.
fn run_seed(seed: u64, weakened: Option<WeakenedRule>) -> Result<DatabaseWorld, String> {
    let mut world = DatabaseWorld::new(seed, weakened);
    let describe = |world: &DatabaseWorld, error| {
        format!("seed {seed}, {} ms: {error}\n{}", world.now_ms, world.trace.join("\n"))
    };
    for _ in 0..1500 {
        world.inject_fault();
        world.tick().map_err(|error| describe(&world, error))?;
    }
    if weakened.is_none() {
        world.heal_and_recover().map_err(|error| describe(&world, error))?;
    }
    Ok(world)
}

fn seed_count(default: u64) -> u64 {
    std::env::var("TIEBEAM_DATABASE_SEEDS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

#[test]
fn invariants_hold_and_the_database_recovers() {
    let mut totals = std::collections::BTreeMap::new();
    for seed in 0..seed_count(400) {
        let world = run_seed(seed, None).unwrap_or_else(|error| panic!("{error}"));
        for (name, count) in world.counts {
            *totals.entry(name).or_insert(0u64) += count;
        }
    }
    println!("{totals:?}");
    let failover = ["commit", "elected", "elected by all", "forced", "rewind", "rebuild", "strict"];
    let changes = ["db_switchover", "db_restart", "db_resume_nodes", "db_reset", "lower limits"];
    for name in failover.into_iter().chain(changes).chain(["end sessions", "promote by hand"]) {
        assert!(totals.contains_key(name), "no seed had: {name}");
    }
}

mod long {
    use super::*;

    #[test]
    fn each_weakened_rule_loses_a_commit() {
        for rule in WeakenedRule::ALL {
            let failed = |seed| Some((seed, run_seed(seed, Some(rule)).err()?));
            let found = (0..seed_count(3000)).find_map(failed);
            let (seed, error) = found.unwrap_or_else(|| panic!("{rule:?} loses nothing"));
            assert!(error.contains(world::LOST), "{rule:?}: {error}");
            println!("{rule:?} loses a commit with seed {seed}");
        }
    }
}
