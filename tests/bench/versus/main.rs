//! Compares three Tiebeam nodes with three etcd members on the same machine and disk. Run it
//! manually: `cargo run -p tiebeam-tests --release --features bench --bin versus-etcd`.
//!
//! One process drives both systems in alternation. Each client has its own connection to the
//! leader, clients and peers use TLS, and values have 128 bytes. The output compares puts with
//! modify jobs and linearizable gets with volatile reads. Then it shows the cost of watchers, and
//! the outage after the leader is killed or falls silent. `--parts` selects among these.
//!
//! Rate, p50, p99 and the CPU time of the three processes come from one window, which opens when
//! all clients are connected and warmed up. Only successes count. Tiebeam writes most job files
//! after the load: etcd's turn waits for that, and the column `files` has that CPU time per job.
//! A row shows each system's median round by rate, and the errors of all rounds.
//!
//! A fair comparison needs a current etcd 3.5 or newer: pass it with `--etcd`.

#[path = "../backlog.rs"]
mod backlog;
#[path = "../client.rs"]
mod client;
#[path = "../disk.rs"]
mod disk;
mod etcd;
mod gap;
mod grpc;
mod late;
mod nodes;
mod other_builds;
mod process;
#[path = "../setup.rs"]
mod setup;
mod system;
mod watchers;
#[path = "../window.rs"]
mod window;
mod writer;

use clap::{Parser, ValueEnum};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::path::{Path, PathBuf};
use std::time::Duration;
use system::System;
use window::{Errors, Measurement, WARM_UP};

/// The time between the start and the idle measurement.
const SETTLE: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    /// Memory and CPU time of idle nodes
    Idle,
    /// Rates of changes and reads
    Loads,
    /// A change of a key that many clients watch
    Watchers,
    /// The gap after kill -9 of the leader, and the time of a `tiebeam config set` begun then
    Kill,
    /// The gap after SIGSTOP of the leader
    Silence,
}

/// What to measure.
#[derive(Parser)]
struct Arguments {
    /// The measurements to make
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(default_value = "idle,loads,watchers,kill,silence")]
    parts: Vec<Part>,
    /// Seconds of each row
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Rounds, alternating; medians are printed
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 32, 128])]
    clients: Vec<usize>,
    /// Rows: start, exec, volatile, and one-key, which is exec with one key for all clients
    #[arg(long, value_delimiter = ',', default_value = "start,exec,volatile,one-key")]
    loads: Vec<String>,
    /// Lines of configuration to begin with
    #[arg(long, default_value_t = 4_000)]
    lines: usize,
    /// Watchers of the one key
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..))]
    watchers: u16,
    /// Listen on 127.0.N.*, and on one more subnet for etcd and for each other build
    #[arg(long, value_name = "N", default_value_t = 78)]
    subnet: u8,
    /// Kills of each system's leader, and as many silences
    #[arg(long, default_value_t = 5)]
    kills: usize,
    /// Folder for the data of both
    #[arg(long)]
    data: Option<PathBuf>,
    /// The etcd binary; without it the one in PATH, or Debian's, which root gets installed
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Leave etcd out
    #[arg(long)]
    alone: bool,
    /// Other builds of tiebeamd, each with its tiebeam beside it. In the loads, they replace etcd
    #[arg(long, value_delimiter = ',', value_name = "PROGRAM")]
    against: Vec<PathBuf>,
    /// Take a follower away for so many jobs and print what its return costs
    #[arg(long, default_value_t = 0)]
    away: u64,
}

/// One turn of each system, and the disk's raw rate just before.
struct Round {
    disk: disk::DiskSyncStats,
    ours: Measurement,
    /// CPU time per job that the nodes spent on job files after the load.
    job_files_cpu_ms: f64,
    /// All zero with `--alone`.
    etcd: Measurement,
}

#[tokio::main]
async fn main() {
    let arguments = Arguments::parse();
    rustls::crypto::ring::default_provider().install_default().expect("no other provider");
    let folder = arguments.data.clone().unwrap_or_else(|| {
        std::env::temp_dir().join(format!("tiebeam-versus-{}", std::process::id()))
    });
    let cpu_info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu_info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    println!("processor: {}", model.map_or("unknown", |(_, name)| name));
    // Each watcher has a connection.
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max).expect("up to the hard limit");
    run_parts(&arguments, &folder).await;
    if arguments.data.is_none() {
        let _ = std::fs::remove_dir_all(&folder);
    }
}

/// Starts a cluster of the `tiebeamd` beside this program, then one of each other build.
async fn start_builds(arguments: &Arguments, folder: &Path) -> Vec<nodes::BenchCluster> {
    let own = std::env::current_exe().expect("a path").with_file_name("tiebeamd");
    let others = arguments.against.iter().cloned().zip(arguments.subnet + 2..);
    let mut builds = Vec::new();
    for (program, subnet) in std::iter::once((own, arguments.subnet)).chain(others) {
        let folder = folder.join(subnet.to_string());
        let cluster = nodes::BenchCluster::start(program, &folder, subnet);
        cluster.prepare(arguments.lines).await;
        builds.push(cluster);
    }
    builds
}

/// Starts etcd, if one of the parts is compared with it.
async fn start_etcd(arguments: &Arguments, folder: &Path) -> Option<etcd::Etcd> {
    let is_needed = arguments.parts.iter().any(|part| match part {
        Part::Idle => false,
        Part::Loads => arguments.against.is_empty(),
        Part::Watchers | Part::Kill | Part::Silence => true,
    });
    if arguments.alone || !is_needed {
        return None;
    }
    let program = etcd::EtcdProgram::find(arguments.etcd.clone());
    program.print_version();
    Some(etcd::Etcd::start(program, folder, arguments.subnet + 1).await)
}

async fn run_parts(arguments: &Arguments, folder: &Path) {
    let wants = |part: Part| arguments.parts.contains(&part);
    let mut builds = start_builds(arguments, folder).await;
    let mut theirs = start_etcd(arguments, folder).await;
    if wants(Part::Idle) {
        // A node that has just started still fills its log and syncs its files.
        tokio::time::sleep(SETTLE).await;
        println!("idle RSS of our nodes, MB: {:?}", builds[0].rss_mb());
        println!("idle CPU of our nodes over 10 s, percent: {:?}", builds[0].idle_cpu().await);
    }
    if wants(Part::Loads) {
        if arguments.against.is_empty() {
            run_workloads(arguments, folder, &builds[0], theirs.as_ref()).await;
        } else {
            other_builds::compare(arguments, &builds).await;
        }
        println!("RSS after the loads, MB: ours {:?}", builds[0].rss_mb());
    }
    if arguments.away > 0 {
        late::run(&mut builds[0], arguments.away).await;
    }
    for build in &builds {
        build.wait_for_job_files().await;
    }
    let mut systems = Vec::from_iter(builds.iter_mut().map(System::Tiebeam));
    systems.extend(theirs.as_mut().map(System::Etcd));
    if wants(Part::Watchers) {
        watchers::compare(&systems, usize::from(arguments.watchers)).await;
    }
    if wants(Part::Kill) {
        gap::compare(&mut systems, gap::Failure::Kill, arguments.kills).await;
    }
    if wants(Part::Silence) {
        gap::compare(&mut systems, gap::Failure::Silence, arguments.kills).await;
    }
}

async fn run_workloads(
    arguments: &Arguments,
    folder: &Path,
    ours: &nodes::BenchCluster,
    theirs: Option<&etcd::Etcd>,
) {
    let length = Duration::from_secs(arguments.seconds);
    // This also triggers the followers' first password check, whose CPU time would otherwise be
    // attributed to job files.
    ours.wait_for_job_files().await;
    println!(
        "row      clients |  ours/s    p50    p99  err |  etcd/s    p50    p99  err | ratio   p50 \
         | CPU ms/op: ours  etcd ratio | files | fdatasync/s (p50 us)"
    );
    for load in &arguments.loads {
        for &clients in &arguments.clients {
            let mut rounds = Vec::new();
            for _ in 0..arguments.rounds {
                let disk = disk::fdatasync(folder, Duration::from_millis(500));
                let our = ours.run(load, clients, WARM_UP, length).await;
                // The jobs of the warm-up left files to write too.
                let job_files_cpu_ms =
                    ours.wait_for_job_files().await as f64 / our.total_successes as f64;
                let etcd = match theirs {
                    Some(theirs) => theirs.run(load, clients, length).await,
                    None => Measurement::default(),
                };
                rounds.push(Round { disk, ours: our, job_files_cpu_ms, etcd });
            }
            print_row(load, clients, &rounds);
        }
    }
}

/// The key and the value of a write in the load `one-key`. No other load has that key. Values
/// differ between clients, because Tiebeam makes no revision for an equal value.
fn one_key_write(client: usize, number: usize) -> (usize, usize) {
    const CLIENTS_MAX: usize = 10_000;
    (CLIENTS_MAX, number * CLIENTS_MAX + client)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted = Vec::from_iter(values);
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

fn median_by(rounds: &[Round], rate: impl Fn(&Round) -> f64) -> &Round {
    let mut sorted = Vec::from_iter(rounds);
    sorted.sort_by(|a, b| rate(a).total_cmp(&rate(b)));
    sorted[sorted.len() / 2]
}

fn print_row(load: &str, clients: usize, rounds: &[Round]) {
    let Round { ours, job_files_cpu_ms, .. } = median_by(rounds, |round| round.ours.per_second);
    let etcd = &median_by(rounds, |round| round.etcd.per_second).etcd;
    let disk = &median_by(rounds, |round| round.disk.per_second).disk;
    let our_errors = Errors::sum(rounds.iter().map(|round| &round.ours.errors));
    let etcd_errors = Errors::sum(rounds.iter().map(|round| &round.etcd.errors));
    println!(
        "{load:<9} {clients:>6} | {:>7.0} {:>6.2} {:>6.2} {:>4} | {:>7.0} {:>6.2} {:>6.2} {:>4} \
         | {:>5.2} {:>5.2} | {:>15.3} {:>5.3} {:>5.2} | {job_files_cpu_ms:>5.3} | {:>6.0} ({:.0})",
        ours.per_second,
        ours.p50_ms,
        ours.p99_ms,
        our_errors.count,
        etcd.per_second,
        etcd.p50_ms,
        etcd.p99_ms,
        etcd_errors.count,
        ours.per_second / etcd.per_second,
        ours.p50_ms / etcd.p50_ms,
        ours.counter_per_call,
        etcd.counter_per_call,
        ours.counter_per_call / etcd.counter_per_call,
        disk.per_second,
        disk.p50_us,
    );
    our_errors.print("tiebeam");
    etcd_errors.print("etcd");
}
