//! Failover rounds on three real nodes. The master is killed, suspended or stopped while writers
//! follow it, and every acknowledged job must exist exactly once.
//!
//! [`rounds`] runs the cluster and the loop, [`writer`] generates calls, [`downtime`] measures
//! outages, and [`consistency`] compares the nodes. The ledger comes from [`crate::crash`]. A suite
//! and `tiebeam-tests` use this module.

pub mod consistency;
pub mod downtime;
pub mod writer;

use crate::cluster::TestCluster;
use crate::crash::ledger::{CallStats, Ledger};
use crate::crash::load::{Call, Writer};
use crate::crash::rpc::{Rpc, RpcTimeouts};
use crate::crash::{DurationSamples, Failure};
use crate::node;
use crate::wire::Login;
use downtime::DowntimeMeter;
use nix::sys::signal::Signal;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tiebeam_testkit::SplitMixRng;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use writer::FailoverWriter;

/// Rounds between two comparisons of the stopped nodes.
const EQUAL_EVERY: u32 = 20;
/// In each cycle of this many rounds, one suspends the master and one stops it gracefully. The
/// others kill it.
const OTHERS_EVERY: u32 = 8;
/// A run ends after this many findings, because later ones would be consequences.
const FINDINGS_MAX: usize = 1;
/// Timeouts for the ledger's calls.
const LEDGER_TIMEOUTS: RpcTimeouts = RpcTimeouts {
    connect: Duration::from_secs(1),
    answer: Duration::from_secs(60),
    retry: Duration::from_secs(60),
};

/// The options of a test run.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Rounds
    #[arg(long, default_value_t = 20)]
    pub rounds: u32,
    /// Begin no other round after so many seconds
    #[arg(long, value_name = "SECONDS")]
    pub within: Option<u64>,
    /// The seed of every random choice; another one each time if not given
    #[arg(long, env = "TIEBEAM_SEED", default_value_t = fresh_seed(), hide_default_value = true)]
    pub seed: u64,
    /// Clients that write at once
    #[arg(long, default_value_t = 32)]
    pub clients: u64,
    /// Only kill -9: no pauses, no stops in order
    #[arg(long)]
    pub kills_only: bool,
    /// Tell each round
    #[arg(long)]
    pub loud: bool,
}

fn fresh_seed() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

impl Default for Options {
    fn default() -> Options {
        let seed = tiebeam_testkit::seed(1);
        Options { rounds: 20, within: None, seed, clients: 32, kills_only: false, loud: false }
    }
}

impl Options {
    /// Makes the rounds, prints their table, and fails if something was found.
    pub fn execute(&self) -> ExitCode {
        match rounds(self) {
            Ok(report) if report.findings.is_empty() => ExitCode::SUCCESS,
            Ok(_) => ExitCode::FAILURE,
            Err(error) => {
                eprintln!("the rounds cannot go on: {error}");
                ExitCode::FAILURE
            }
        }
    }
}

/// The fault that a round injects into the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MasterFault {
    /// SIGKILL, and a start a little later.
    Kill,
    /// SIGSTOP, and SIGCONT seconds later: it wakes up and believes that it is the master.
    Pause,
    /// SIGTERM, and a start: it hands over.
    Stop,
}

impl MasterFault {
    fn for_round(round: u32, options: &Options) -> MasterFault {
        match round % OTHERS_EVERY {
            2 if !options.kills_only => MasterFault::Pause,
            5 if !options.kills_only => MasterFault::Stop,
            _ => MasterFault::Kill,
        }
    }

    fn name(self) -> &'static str {
        match self {
            MasterFault::Kill => "killed",
            MasterFault::Pause => "paused",
            MasterFault::Stop => "stopped in order",
        }
    }
}

/// Statistics of the rounds with one kind of fault.
#[derive(Clone, Debug, Default)]
pub struct FailoverStats {
    /// Rounds.
    pub rounds: u32,
    /// Longest time of each round in which no client had an answer.
    pub downtime: DurationSamples,
    /// From the start of the node, or its waking up, until all three were ready.
    pub healed: DurationSamples,
    /// Counts.
    pub tally: CallStats,
}

/// Results of the failover rounds.
#[derive(Clone, Debug, Default)]
pub struct FailoverReport {
    /// The seed.
    pub seed: u64,
    /// Rounds that were made.
    pub rounds: u32,
    /// By what happened to the master.
    pub kinds: BTreeMap<MasterFault, FailoverStats>,
    /// The number of comparisons that found the stopped nodes equal.
    pub equal: u32,
    /// The digest from the last comparison.
    pub digest: String,
    /// Jobs that were compared once more at the end.
    pub compared: usize,
    /// The whole time.
    pub took: Duration,
    /// Everything that is wrong; empty if nothing is.
    pub findings: Vec<String>,
}

impl FailoverReport {
    /// Prints the table and the findings.
    pub fn print(&self) {
        let took = self.took.as_secs_f64();
        println!("{} rounds of failover, seed {}, {took:.1} s", self.rounds, self.seed);
        println!("master | rounds | acknowledged | left open | of these had run | jobs");
        for (blow, kind) in &self.kinds {
            let name = blow.name();
            let tally = &kind.tally;
            let counts = [tally.acknowledged, tally.sent_again, tally.had_run, tally.jobs];
            let counts = counts.map(|count| count.to_string()).join(" | ");
            println!("{name} | {} | {counts}", kind.rounds);
            println!("  time without service: {}", kind.downtime);
            println!("  until all were ready: {}", kind.healed);
        }
        println!("jobs compared again at the end: {}", self.compared);
        println!("all nodes stopped and equal: {} times; the last time:", self.equal);
        print!("{}", self.digest);
        println!("{} findings", self.findings.len());
        self.findings.iter().for_each(|finding| println!("  {finding}"));
    }
}

/// Runs the failover rounds and prints the report.
///
/// # Errors
/// The rounds cannot be run. Violations are returned in the report.
///
/// # Panics
/// The cluster does not come up.
pub fn rounds(options: &Options) -> Result<FailoverReport, Failure> {
    let begun = Instant::now();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let cluster = TestCluster::start(3, &node::Options::default().fast_elections());
    let token = token(&cluster)?;
    let dice = SplitMixRng::new(options.seed);
    let report = FailoverReport { seed: options.seed, ..FailoverReport::default() };
    let ledger = Ledger::default();
    let marks = PathBuf::new();
    let mut run = FailoverRun { options, runtime, cluster, token, ledger, dice, report };
    let rpc = run.rpc(LEDGER_TIMEOUTS)?;
    run.ledger = run.runtime.block_on(Ledger::open(&rpc, marks))?;
    let ended = run.run_rounds();
    run.report.findings.append(&mut run.ledger.findings);
    run.report.took = begun.elapsed();
    run.report.print();
    if ended.is_err() || !run.report.findings.is_empty() {
        run.cluster.nodes.iter_mut().for_each(node::TestNode::preserve_files);
    }
    ended.map(|()| run.report)
}

fn token(cluster: &TestCluster) -> Result<String, Failure> {
    let password = &cluster.nodes[0].password;
    let login = json!(["admin", password]);
    let answer = cluster.call(&cluster.admin(), "user_login", login);
    let answer = answer.map_err(|error| error.to_string())?;
    Ok(answer["token"].as_str().ok_or("user_login gave no token")?.to_owned())
}

struct FailoverRun<'a> {
    options: &'a Options,
    runtime: Runtime,
    cluster: TestCluster,
    token: String,
    ledger: Ledger,
    dice: SplitMixRng,
    report: FailoverReport,
}

/// Writers of a round.
struct Load {
    stop: Arc<AtomicBool>,
    pulse: Arc<DowntimeMeter>,
    writings: Vec<JoinHandle<Vec<Call>>>,
}

impl FailoverRun<'_> {
    fn run_rounds(&mut self) -> Result<(), Failure> {
        let begin = Instant::now();
        for round in 0..self.options.rounds {
            if self.options.within.is_some_and(|most| begin.elapsed().as_secs() >= most) {
                break;
            }
            self.round(round)?;
            self.report.rounds = round + 1;
            if self.ledger.findings.len() >= FINDINGS_MAX {
                return Ok(());
            }
            if (round + 1) % EQUAL_EVERY == 0 {
                self.compare_nodes()?;
            }
        }
        self.verify_history()?;
        let rpc = self.rpc(LEDGER_TIMEOUTS)?;
        self.report.compared = self.runtime.block_on(self.ledger.compare_all(&rpc))?;
        self.compare_nodes()
    }

    fn rpc(&self, waits: RpcTimeouts) -> Result<Rpc, Failure> {
        let nodes = &self.cluster.nodes;
        let addresses: Vec<_> = nodes.iter().map(|node| node.address).collect();
        let login = Login::Bearer(self.token.clone());
        Rpc::for_cluster(&nodes[0].ca_file, &addresses, login, waits)
    }

    fn round(&mut self, round: u32) -> Result<(), Failure> {
        let blow = MasterFault::for_round(round, self.options);
        let load = self.load()?;
        std::thread::sleep(self.dice.millis(300, 1_500));
        let master = self.cluster.master();
        load.pulse.reset();
        let healed = self.inject_fault(master, blow);
        // Keep the load running briefly on the recovered cluster.
        std::thread::sleep(self.dice.millis(100, 500));
        let silence = load.pulse.longest();
        load.stop.store(true, Ordering::Relaxed);
        let mut calls = Vec::new();
        for writing in load.writings {
            calls.extend(self.runtime.block_on(writing)?);
        }
        let before = std::mem::take(&mut self.ledger.tally);
        let rpc = self.rpc(LEDGER_TIMEOUTS)?;
        self.runtime
            .block_on(self.ledger.verify_round(&rpc, calls))
            .map_err(|error| format!("round {round}, seed {}: {error}", self.options.seed))?;
        let tally = std::mem::replace(&mut self.ledger.tally, before);
        if self.options.loud {
            let name = blow.name();
            let acknowledged = tally.acknowledged;
            println!("round {round}: {name}; {acknowledged} acknowledged; silence {silence:?}");
        }
        let kind = self.report.kinds.entry(blow).or_default();
        kind.rounds += 1;
        kind.downtime.add(silence);
        kind.healed.add(healed);
        kind.tally.add(&tally);
        Ok(())
    }

    /// Injects the fault, then restores the master. Returns the time until all nodes were ready
    /// again.
    fn inject_fault(&mut self, master: usize, blow: MasterFault) -> Duration {
        let pause = match blow {
            MasterFault::Kill | MasterFault::Stop => self.dice.millis(50, 2_500),
            MasterFault::Pause => self.dice.millis(2_000, 6_000),
        };
        let node = &mut self.cluster.nodes[master];
        match blow {
            MasterFault::Kill => node.kill9(),
            MasterFault::Pause => node.signal(Signal::SIGSTOP),
            MasterFault::Stop => drop(node.terminate()),
        }
        std::thread::sleep(pause);
        let healing = Instant::now();
        match blow {
            MasterFault::Kill | MasterFault::Stop => node.start_without_wait(),
            MasterFault::Pause => node.signal(Signal::SIGCONT),
        }
        self.cluster.nodes.iter_mut().for_each(node::TestNode::wait_ready);
        healing.elapsed()
    }

    fn load(&mut self) -> Result<Load, Failure> {
        let mut load = Load { stop: Arc::default(), pulse: Arc::default(), writings: Vec::new() };
        for number in 0..self.options.clients {
            let writer = Writer {
                number,
                round: String::new(),
                user: self.ledger.users.get(&number).copied().unwrap_or(false),
                marks: None,
                dice: SplitMixRng::new(self.dice.next_u64()),
            };
            let revision = self.ledger.revision_of(&writer::counter_path(number));
            let rpc = self.rpc(writer::timeouts(number))?;
            let stop = load.stop.clone();
            let pulse = load.pulse.clone();
            let roamer = FailoverWriter { writer, rpc, revision, stop, pulse };
            load.writings.push(self.runtime.spawn(roamer.run()));
        }
        Ok(load)
    }

    fn verify_history(&mut self) -> Result<(), Failure> {
        let result = self.cluster.exec("history_verify", json!({}));
        if result["result_code"] != 0 {
            self.ledger.findings.push(format!("history_verify: {result}"));
        }
        // Skip the `history_verify` job, which the ledger does not track.
        let rpc = self.rpc(LEDGER_TIMEOUTS)?;
        self.runtime.block_on(self.ledger.skip(&rpc))
    }

    fn compare_nodes(&mut self) -> Result<(), Failure> {
        let compared = consistency::stop_and_compare(&mut self.cluster)?;
        self.report.equal += u32::from(compared.findings.is_empty());
        self.report.digest = compared.digest;
        self.ledger.findings.extend(compared.findings);
        self.cluster.nodes.iter_mut().for_each(node::TestNode::start_without_wait);
        self.cluster.nodes.iter_mut().for_each(node::TestNode::wait_ready);
        Ok(())
    }
}
