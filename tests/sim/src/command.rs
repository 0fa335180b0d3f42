//! The `sim` command: replays one seed with a full trace, or runs many in parallel and prints
//! totals.

use super::{Counts, InjectedBug, Pace, Settings, Summary, run};
use clap::Args;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, fs, io};

/// Default length of a run, in simulated seconds.
const SECONDS: u64 = 60;

/// What to run.
#[derive(Args, Clone, Debug)]
pub struct Command {
    /// Replay this seed and print every message
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    pub seed: Option<u64>,
    /// Run this many seeds
    #[arg(long, default_value_t = 100)]
    pub seeds: u64,
    /// Begin no other seed after so many seconds
    #[arg(long, value_name = "SECONDS")]
    pub within: Option<u64>,
    /// The first of them
    #[arg(long, default_value_t = 0)]
    pub from: u64,
    /// Simulated seconds with faults and calls
    #[arg(long, default_value_t = SECONDS)]
    pub seconds: u64,
    /// Calls and faults come so many times less often: for long runs
    #[arg(long, default_value_t = 1)]
    pub sparse: u64,
    /// Only the short runs of one node
    #[arg(long)]
    pub alone: bool,
    /// Voters; 3, 5 or 1 by the seed if not given
    #[arg(long)]
    pub nodes: Option<u32>,
    /// Seeds at once
    #[arg(long, default_value_t = 2)]
    pub threads: u64,
    /// Let nodes lose their disks also while they run commands
    #[arg(long)]
    pub busy_swaps: bool,
    /// Build a fault in, by name, to see it caught
    #[arg(long)]
    pub plant: Option<String>,
    /// Write the clients' calls of the seed as JSON lines into this file
    #[arg(long, requires = "seed")]
    pub export: Option<PathBuf>,
}

/// Totals over many runs.
#[derive(Default)]
struct RunTotals {
    ran: u64,
    failed: u64,
    events: u64,
    seconds: u64,
    entries: u64,
    acknowledged: u64,
    lives: u64,
    frames: (u64, u64, u64),
    counts: Counts,
}

impl RunTotals {
    fn add(&mut self, summary: &Summary) {
        self.events += summary.events;
        self.seconds += summary.seconds;
        self.entries += summary.entries;
        self.acknowledged += summary.acknowledged;
        self.lives += summary.lives;
        self.frames.0 += summary.frames.0;
        self.frames.1 += summary.frames.1;
        self.frames.2 += summary.frames.2;
        self.counts.add(&summary.counts);
    }
}

impl fmt::Display for RunTotals {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (arrived, lost, doubled) = self.frames;
        writeln!(out, "{}", self.counts)?;
        write!(
            out,
            "{} simulated seconds, {} events, {} entries, {} jobs acknowledged, {} lives of nodes; \
             {arrived} frames arrived, {lost} were lost, {doubled} came twice",
            self.seconds, self.events, self.entries, self.acknowledged, self.lives
        )
    }
}

impl Command {
    fn settings(&self, seed: u64, trace: bool) -> Result<Settings, String> {
        let plant = match &self.plant {
            None => None,
            Some(name) => Some(InjectedBug::find(name).ok_or_else(|| {
                let names: Vec<&str> = InjectedBug::ALL.iter().map(|plant| plant.name()).collect();
                format!("there is no fault {name:?}; there are {}", names.join(", "))
            })?),
        };
        if self.alone {
            return Ok(Settings { plant, trace, ..Settings::single_node(seed) });
        }
        let standard = Settings::standard(seed);
        let mut pace = Pace { load_us: self.seconds * 1_000_000, ..standard.pace.clone() };
        pace.fault_us.1 *= self.sparse.max(1);
        pace.think_us *= self.sparse.max(1);
        let nodes = self.nodes.unwrap_or(standard.nodes);
        let voters = self.nodes.map_or(standard.voters, |nodes| (nodes, nodes));
        let busy_swaps = self.busy_swaps;
        Ok(Settings { plant, trace, pace, nodes, voters, busy_swaps, ..standard })
    }

    /// Runs the command and prints the result.
    pub fn execute(&self) -> ExitCode {
        let ran = match self.seed {
            Some(seed) => self.replay(seed),
            None => self.run_seeds(),
        };
        match ran {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::FAILURE,
            Err(text) => {
                eprintln!("{text}");
                ExitCode::from(2)
            }
        }
    }

    fn replay(&self, seed: u64) -> Result<bool, String> {
        let run = run(&self.settings(seed, true)?);
        for line in &run.lines {
            println!("{line}");
        }
        if let Some(path) = &self.export {
            let lines = run.calls.iter().map(serde_json::to_string);
            let lines: Result<Vec<String>, _> = lines.collect();
            let text = lines.map_err(|error| format!("cannot write a call: {error}"))?.join("\n");
            fs::write(path, text + "\n")
                .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }
        match &run.result {
            Ok(summary) => println!("seed {seed} holds: {} events", summary.events),
            Err(violation) => println!("seed {seed}: {violation}"),
        }
        Ok(run.result.is_ok())
    }

    fn run_seeds(&self) -> Result<bool, String> {
        // Report an unknown `--plant` name once, before the threads start.
        self.settings(self.from, false)?;
        let begin = Instant::now();
        let latest = self.within.map(|seconds| begin + Duration::from_secs(seconds));
        let sums = Mutex::new(RunTotals::default());
        let next = AtomicU64::new(self.from);
        let end = self.from.saturating_add(self.seeds);
        let result: Result<(), String> = std::thread::scope(|scope| {
            let work = || self.run_worker(&next, end, latest, &sums);
            let threads: Vec<_> = (0..self.threads.max(1)).map(|_| scope.spawn(work)).collect();
            threads.into_iter().try_for_each(|thread| {
                thread.join().unwrap_or_else(|_| Err("a thread of the simulation ended".to_owned()))
            })
        });
        result?;
        let sums = sums.into_inner();
        let seconds = begin.elapsed().as_secs_f64();
        let ran = sums.ran;
        let failed = sums.failed;
        let rate = ran as f64 / seconds;
        println!("{sums}");
        println!("{ran} seeds, {failed} failed; {seconds:.1} s, {rate:.2} seeds/s");
        Ok(failed == 0 && ran > 0)
    }

    /// Runs seeds until none are left or the deadline passes.
    fn run_worker(
        &self,
        next: &AtomicU64,
        end: u64,
        latest: Option<Instant>,
        sums: &Mutex<RunTotals>,
    ) -> Result<(), String> {
        while latest.is_none_or(|latest| Instant::now() < latest) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return Ok(());
            }
            let result = run(&self.settings(seed, false)?).result;
            let mut sums = sums.lock();
            sums.ran += 1;
            match result {
                Ok(summary) => sums.add(&summary),
                Err(violation) => {
                    sums.failed += 1;
                    println!("seed {seed}: {violation}");
                    if self.plant.is_none() {
                        self.save_failure(seed, &violation.to_string())
                            .map_err(|error| format!("cannot keep seed {seed}: {error}"))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the arguments that replay one seed. Covers every option that [`Command::settings`]
    /// reads.
    fn replay_arguments(&self, seed: u64) -> String {
        let mut shown = format!("sim --seed {seed}");
        let mut add = |given: bool, argument: String| {
            if given {
                shown.push(' ');
                shown.push_str(&argument);
            }
        };
        add(self.seconds != SECONDS, format!("--seconds {}", self.seconds));
        add(self.sparse > 1, format!("--sparse {}", self.sparse));
        add(self.alone, "--alone".to_owned());
        add(self.nodes.is_some(), format!("--nodes {}", self.nodes.unwrap_or_default()));
        add(self.busy_swaps, "--busy-swaps".to_owned());
        if let Some(plant) = &self.plant {
            add(true, format!("--plant {plant}"));
        }
        shown
    }

    /// Saves a failing seed with the command that reproduces it.
    fn save_failure(&self, seed: u64, violation: &str) -> io::Result<()> {
        let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("found");
        fs::create_dir_all(&folder)?;
        let command =
            format!("cargo run -p tiebeam-tests --release -- {}", self.replay_arguments(seed));
        let text = format!("{command}\n\n{violation}\n");
        fs::write(folder.join(format!("seed-{seed}.txt")), text)
    }
}

#[cfg(test)]
mod tests {
    use super::Command;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        command: Command,
    }

    fn read(line: &str) -> Command {
        Line::parse_from(line.split(' ')).command
    }

    #[test]
    fn saved_arguments_replay_the_same_run() {
        assert_eq!(read("sim --seeds 9 --threads 3").replay_arguments(7), "sim --seed 7");
        for options in [
            "--alone",
            "--seconds 90 --sparse 30 --nodes 5 --busy-swaps",
            "--plant early-answer --busy-swaps",
        ] {
            let many = read(&format!("sim --seeds 9 {options}"));
            let one = read(&many.replay_arguments(7));
            assert_eq!(one.seed, Some(7));
            assert_eq!(
                format!("{:?}", Command { seed: None, seeds: 9, ..one }),
                format!("{many:?}")
            );
        }
    }
}
