//! A cluster from one seed: the real replica, the real core and the real jobs on 1, 3 or 5 nodes,
//! in one thread, with simulated clocks, network, disks, programs and clients, and faults.
//!
//! A run is a function of its seed, and `tiebeam-tests sim --seed S` prints its full trace. First,
//! frequent faults are injected while clients make calls. Then everything is healed, and all open
//! work must finish. The checks are in [`invariants`], and [`injected_bugs`] proves that they catch
//! bugs. Failing seeds are saved under `tests/sim/found/`. Scripted scenarios are in
//! `tests/sim/scripts/`.
//!
//! ```text
//!             machine (one of 1, 3, 5)
//! clients ─► pipeline ─► process ─► disk      each arrow takes simulated time;
//!    ▲       scheduler     │  ▲    programs   faults stop, slow or damage what is behind it
//!    │       agent         ▼  │
//!    │                 net, transfer          messages, chunks of snapshots, ranges of history
//!    └──────────┬──────────┘
//!             ledger ─► invariants            an observer that survives every stop
//! ```
//!
//! The executor, which the daemon also uses, makes all decisions while jobs run. Here `pipeline`,
//! `scheduler`, `commit`, `agent` and `shims` drive it. A run does not cover TLS, certificates, the
//! wire protocol or the daemon's real threads. `process` and `machine` mirror the order in which
//! those threads work.

mod agent;
mod apply;
mod bootstrap;
mod clients;
pub mod command;
mod commit;
pub mod coverage;
pub mod export;
mod faults;
mod final_checks;
mod history;
pub mod injected_bugs;
pub mod invariants;
mod ledger;
pub mod linearizability;
mod machine;
mod manifest;
mod members;
mod net;
mod pipeline;
mod process;
mod queues;
mod refusals;
mod scheduler;
pub mod script;
mod shims;
mod simulation;
mod trace_format;
mod transfer;
pub mod voter_losses;
mod world;

use coverage::Counts;
use export::ExportedCall;
pub use injected_bugs::InjectedBug;
use invariants::{RunFingerprint, Violation};
use simulation::Simulation;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed of all randomness.
    pub seed: u64,
    /// Voters: 1, 3 or 5.
    pub nodes: u32,
    /// Minimum and maximum number of voters.
    pub voters: (u32, u32),
    /// Clients at once.
    pub clients: u32,
    /// Calls of all clients together, at most.
    pub calls: u32,
    /// The pace of the simulated events.
    pub pace: Pace,
    /// Whether wall clocks jump.
    pub clock_jumps: bool,
    /// A fault that is built in on purpose.
    pub plant: Option<InjectedBug>,
    /// Whether every message is written down.
    pub trace: bool,
    /// Whether disks are lost also under nodes that run commands.
    pub busy_swaps: bool,
    /// Whether a script drives the run. If so, nodes do not restart and calls are not retried
    /// automatically.
    pub scripted: bool,
}

/// Timing of a run, in microseconds. Unless noted otherwise, a pair is a rare and a usual maximum.
#[derive(Clone, Debug)]
pub struct Pace {
    /// Between two ticks of the replica; elections come after 10 to 20 of them. Shorter than the
    /// daemon's: only how much happens in a minute depends on it.
    pub tick_us: u64,
    /// Duration of the client load. With 0, it lasts until the clients run out of calls.
    pub load_us: u64,
    /// Time between faults: the minimum and the random spread.
    pub fault_us: (u64, u64),
    /// Longest time that a node stays down.
    pub down_us: (u64, u64),
    /// Longest pause of a node.
    pub pause_us: (u64, u64),
    /// Longest fault of the network.
    pub outage_us: (u64, u64),
    /// Longest pause of a client between two calls.
    pub think_us: u64,
    /// A client's timeout for an answer.
    pub patience_us: u64,
    /// Longest pause of a client before it sends a call again.
    pub again_us: u64,
    /// Times that a client sends the same call.
    pub attempts_max: u32,
    /// After so long a proposal's end counts as unknown.
    pub unknown_us: u64,
    /// Time that the commands of a job get to stop.
    pub grace_us: u64,
}

impl Pace {
    /// One node: short, with a fault every 30 ms.
    pub const ALONE: Pace = Pace {
        tick_us: 20_000,
        load_us: 0,
        fault_us: (3_000, 60_000),
        down_us: (20_000, 20_000),
        pause_us: (3_000_000, 40_000),
        outage_us: (1, 1),
        think_us: 4_000,
        patience_us: 400_000,
        again_us: 20_000,
        attempts_max: 12,
        unknown_us: 2_000_000,
        grace_us: 500_000,
    };

    /// A cluster: elections take 200 to 400 ms, a fault comes every 200 ms.
    pub const CLUSTER: Pace = Pace {
        tick_us: 20_000,
        load_us: 60_000_000,
        fault_us: (20_000, 400_000),
        down_us: (8_000_000, 300_000),
        pause_us: (3_000_000, 200_000),
        outage_us: (5_000_000, 600_000),
        think_us: 800_000,
        patience_us: 3_000_000,
        again_us: 150_000,
        attempts_max: 60,
        unknown_us: 2_000_000,
        grace_us: 500_000,
    };
}

impl Settings {
    /// The standard run of a seed: 60 simulated seconds of a cluster of 3, or sometimes of 5 or 1,
    /// which sometimes grows and shrinks.
    pub fn standard(seed: u64) -> Settings {
        let nodes = match seed % 8 {
            7 => 1,
            5 | 6 => 5,
            _ => 3,
        };
        // A quarter of the seeds has members that come and go.
        let voters = match seed % 32 {
            7 => (1, 5),
            23 => (1, 3),
            2 | 12 | 20 | 26 => (2, 5),
            6 | 21 => (3, 5),
            _ => (nodes, nodes),
        };
        let standard = Settings { nodes, voters, calls: u32::MAX, ..Settings::single_node(seed) };
        Settings { pace: Pace::CLUSTER, ..standard }
    }

    /// A short run of one node.
    pub fn single_node(seed: u64) -> Settings {
        Settings {
            seed,
            nodes: 1,
            voters: (1, 1),
            clients: 5,
            calls: 60,
            pace: Pace::ALONE,
            clock_jumps: true,
            plant: None,
            trace: false,
            busy_swaps: false,
            scripted: false,
        }
    }

    /// The registers that clients read and write.
    fn registers(&self) -> &'static [&'static str] {
        if self.pace.load_us == 0 { &clients::REGISTERS[..4] } else { &clients::REGISTERS }
    }
}

/// Statistics of a run that violated no invariant.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Events of the simulation.
    pub events: u64,
    /// Simulated time.
    pub seconds: u64,
    /// Entries of the log.
    pub entries: u64,
    /// Jobs whose result reached a client.
    pub acknowledged: u64,
    /// Process generations, summed over all nodes.
    pub lives: u64,
    /// Coverage counters.
    pub counts: Counts,
    /// Frames of the network: arrived, lost, doubled.
    pub frames: (u64, u64, u64),
    /// The run's result, for comparison with another run.
    pub essence: RunFingerprint,
}

/// A run's result, trace and recorded calls.
#[derive(Debug)]
pub struct Run {
    /// The summary, or the first violation.
    pub result: Result<Summary, Violation>,
    /// Every message, if that was asked for.
    pub lines: Vec<String>,
    /// The clients' register operations.
    pub calls: Vec<ExportedCall>,
}

/// Runs a seed. Every eighth seed is rerun without wall-clock jumps and must give the same result.
pub fn run(settings: &Settings) -> Run {
    let mut run = run_once(settings);
    if settings.clock_jumps
        && settings.seed.is_multiple_of(8)
        && let Ok(summary) = &run.result
    {
        let still = Settings { clock_jumps: false, trace: false, ..settings.clone() };
        let held = run_once(&still).result.and_then(|without| {
            invariants::wall_clocks_change_nothing(&summary.essence, &without.essence)
        });
        if let Err(violation) = held {
            run.result = Err(violation);
        }
    }
    run
}

fn run_once(settings: &Settings) -> Run {
    let broken = |text| Err(invariants::no_assertion_fails(text));
    let mut simulation = match Simulation::new(settings.clone()) {
        Ok(simulation) => simulation,
        Err(text) => {
            return Run { result: broken(text), lines: Vec::new(), calls: Vec::new() };
        }
    };
    let ran = catch_unwind(AssertUnwindSafe(|| simulation.run()));
    let result = ran.unwrap_or_else(|panic| broken(panic_message(&*panic)));
    Run { result, lines: simulation.lines, calls: simulation.ledger.calls }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
}
