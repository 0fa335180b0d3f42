//! Crash tests on real processes. The daemon is killed, loses power or has its files damaged, and
//! every acknowledged job must exist exactly once.
//!
//! [`daemon`] manages the process, [`load`] generates calls, [`ledger`] verifies them, and `rounds`
//! is the shared loop. The three kinds of tests are [`kill`], [`power`] and [`flip`]. Processes are
//! stopped by process id, and guards release mounts and loop devices. The suites and
//! `tiebeam-tests` use this module. The daemon does not.

pub mod daemon;
pub mod damage;
pub mod flip;
pub mod kill;
pub mod ledger;
pub mod load;
pub mod power;
pub mod processes;
mod rounds;
pub mod rpc;

pub use flip::bit_flips;
pub use kill::kill_rounds;
pub use power::power_rounds;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tiebeam_testkit::SplitMixRng;

/// An error that aborts a run, as opposed to a finding about the daemon.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The options of a test run.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Rounds; `flip` has its fixed list of cases
    #[arg(long, default_value_t = 12)]
    pub rounds: u32,
    /// The seed of every random choice; another one each time if not given
    #[arg(long, env = "TIEBEAM_SEED", default_value_t = fresh_seed(), hide_default_value = true)]
    pub seed: u64,
    /// The daemon's program; TIEBEAMD_BIN or the one beside this program if not given
    #[arg(long)]
    pub program: Option<PathBuf>,
    /// Where folders and images are made; TIEBEAM_DISK_TMPDIR or TMPDIR if not given
    #[arg(long)]
    pub folder: Option<PathBuf>,
    /// Tells runs of one process apart: each has a loopback address of its own
    #[arg(long, default_value_t = 1, hide = true)]
    pub number: u8,
    /// Tell each round
    #[arg(long)]
    pub loud: bool,
}

fn fresh_seed() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

impl Default for Options {
    fn default() -> Options {
        Options {
            rounds: 12,
            seed: tiebeam_testkit::seed(1),
            program: None,
            folder: None,
            number: 1,
            loud: false,
        }
    }
}

/// One kind of rounds, as a subcommand of the tests' program.
#[derive(Clone, Copy, Debug)]
pub enum CrashSuite {
    /// [`kill_rounds`].
    Kill,
    /// [`power_rounds`].
    Power,
    /// [`bit_flips`].
    Flip,
}

impl CrashSuite {
    /// Makes the rounds, prints their table, and fails if something was found.
    pub fn execute(self, options: &Options) -> ExitCode {
        let findings = match self {
            CrashSuite::Kill => kill_rounds(options).map(|report| report.findings),
            CrashSuite::Power => power_rounds(options).map(|report| report.findings),
            CrashSuite::Flip => bit_flips(options).map(|report| report.findings()),
        };
        match findings {
            Ok(findings) if findings.is_empty() => ExitCode::SUCCESS,
            Ok(_) => ExitCode::FAILURE,
            Err(error) => {
                eprintln!("the rounds cannot go on: {error}");
                ExitCode::FAILURE
            }
        }
    }
}

/// Sorted duration samples, for percentiles.
#[derive(Clone, Debug, Default)]
pub struct DurationSamples(Vec<Duration>);

impl DurationSamples {
    /// Adds a sample.
    pub fn add(&mut self, time: Duration) {
        let at = self.0.partition_point(|other| *other <= time);
        self.0.insert(at, time);
    }

    /// Returns the quantile for `share`, from 0 to 1.
    pub fn quantile(&self, share: f64) -> Duration {
        let last = self.0.len().saturating_sub(1);
        self.0.get((last as f64 * share).round() as usize).copied().unwrap_or_default()
    }
}

impl std::fmt::Display for DurationSamples {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = |share| self.quantile(share).as_secs_f64() * 1e3;
        write!(
            f,
            "min {:.0} ms, median {:.0} ms, 90 % {:.0} ms, 99 % {:.0} ms, max {:.0} ms",
            ms(0.0),
            ms(0.5),
            ms(0.9),
            ms(0.99),
            ms(1.0)
        )
    }
}

/// Runs a future to its end on a runtime of its own.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?
        .block_on(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_come_from_sorted_samples() {
        let mut spread = DurationSamples::default();
        for ms in [30, 10, 20] {
            spread.add(Duration::from_millis(ms));
        }
        assert_eq!(spread.quantile(0.0).as_millis(), 10);
        assert_eq!(spread.quantile(0.5).as_millis(), 20);
        assert_eq!(spread.quantile(1.0).as_millis(), 30);
        assert_eq!(DurationSamples::default().quantile(0.5), Duration::ZERO);
    }
}
