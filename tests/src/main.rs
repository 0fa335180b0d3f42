//! `tiebeam-tests` runs the long suites, manually or in CI, outside `cargo test`.

use clap::{Parser, Subcommand};
use std::process::ExitCode;
use tiebeam_tests::{Options, TestNode, crash, failover, scaling};

/// The daemon's allocator. It also makes the simulation about 10% faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs what `cargo test` runs only in small.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    suite: Suite,
}

#[derive(Subcommand)]
enum Suite {
    /// A cluster in simulation: from one seed, with faults
    Sim(tiebeam_sim::command::Command),
    /// A real node: killed under load, started, and everything compared
    Kill(crash::Options),
    /// A real node on an image that loses its power under load (needs root)
    Power(crash::Options),
    /// A real node whose files are damaged, case by case
    Flip(crash::Options),
    /// Three nodes whose master is killed, paused and stopped under writing clients
    Failover(failover::Options),
    /// Whether a call costs the same after many jobs that nobody waits for
    Shape {
        /// Jobs
        #[arg(long, default_value_t = 100_000)]
        jobs: usize,
        /// Connections that start them
        #[arg(long, default_value_t = 32)]
        connections: usize,
    },
}

fn measure_scaling(jobs: usize, connections: usize) -> ExitCode {
    let node = TestNode::start(Options::default());
    let login = node.admin();
    let subject =
        scaling::MeasuredNode { address: node.address, ca_file: &node.ca_file, login: &login };
    let figures = scaling::measure(subject, jobs, connections);
    println!("{figures}");
    if figures.ratio() <= scaling::RATIO_MAX { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn main() -> ExitCode {
    match Arguments::parse().suite {
        Suite::Sim(command) => command.execute(),
        Suite::Kill(options) => crash::CrashSuite::Kill.execute(&options),
        Suite::Power(options) => crash::CrashSuite::Power.execute(&options),
        Suite::Flip(options) => crash::CrashSuite::Flip.execute(&options),
        Suite::Failover(options) => options.execute(),
        Suite::Shape { jobs, connections } => measure_scaling(jobs, connections),
    }
}
