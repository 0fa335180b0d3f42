//! Seeds of random input. They are fixed, so that every run of a commit tests the same cases.

use proptest::test_runner::{Config, RngSeed};

/// Returns `TIEBEAM_SEED`, or else `default`. Prints the seed, so that a failed test shows it.
///
/// # Panics
/// The variable is not a number.
pub fn seed(default: u64) -> u64 {
    let given = std::env::var("TIEBEAM_SEED");
    let seed = given.map_or(default, |text| text.parse().expect("TIEBEAM_SEED is a number"));
    println!("TIEBEAM_SEED={seed}");
    seed
}

/// Makes a property test use [`seed`]. A failure prints its case, and writes no file that would
/// change the next run.
pub fn proptest_config(default_seed: u64) -> Config {
    let rng_seed = RngSeed::Fixed(seed(default_seed));
    Config { rng_seed, failure_persistence: None, ..Config::default() }
}
