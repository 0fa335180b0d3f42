//! Kill rounds: apply load, send SIGKILL at a random moment, restart and verify.
//!
//! Rounds rotate between killing the daemon, the daemon with its exec-shims, and the entire cgroup.
//! In every second round, the daemon or a shim first dies at a crash point. The points rotate, and
//! each must be hit. Some rounds kill the daemon again during startup. SIGKILL preserves the page
//! cache, so this tests the order of writes and effects. [`super::power`] tests durability.

use super::daemon::{self, CrashTestNode};
use super::ledger::{CallStats, Ledger};
use super::load::Call;
use super::rounds::{
    self, CrashFixture, Rounds, print_findings, start_until_serving, verification,
};
use super::{DurationSamples, Failure, Options, SplitMixRng, block_on};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Rounds between two verifications of the whole chain.
const VERIFY_EVERY: u32 = 100;
/// One round in this many uses a crash point.
const CRASH_POINT_EVERY: u32 = 2;
/// Rounds after which every crash point has had its turn.
pub const ROUNDS_FOR_ALL_POINTS: u32 = CRASH_POINT_EVERY * CRASH_POINTS.len() as u32;
/// One round in this many kills the daemon again during startup.
const TWICE_EVERY: u64 = 8;
/// Deadline for the load to reach a crash point.
const CRASH_WAIT: Duration = Duration::from_secs(60);

/// The crash points that the load reaches, each with the latest pass at which a round dies.
/// A shim passes each of its points once.
pub const CRASH_POINTS: [(&str, u64); 11] = [
    ("log.write.before", 60),
    ("log.write.after", 60),
    ("log.sync.before", 60),
    ("log.sync.after", 60),
    ("command.intent", 4),
    ("command.spawned", 4),
    ("command.ordered", 4),
    ("shim.running", 1),
    ("shim.spawned", 1),
    ("shim.ending", 1),
    ("shim.ended", 1),
];

/// The processes that a round kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KillScope {
    /// The daemon.
    Daemon,
    /// The daemon and its exec-shims.
    Shims,
    /// The whole cgroup: the programs of commands, too.
    All,
}

impl KillScope {
    fn for_round(round: u32) -> KillScope {
        [KillScope::Daemon, KillScope::Shims, KillScope::All][round as usize % 3]
    }

    fn name(self) -> &'static str {
        match self {
            KillScope::Daemon => "the daemon",
            KillScope::Shims => "daemon and shims",
            KillScope::All => "the whole cgroup",
        }
    }
}

/// Results of the kill rounds.
#[derive(Clone, Debug, Default)]
pub struct KillReport {
    /// The seed.
    pub seed: u64,
    /// Rounds that were made.
    pub rounds: u32,
    /// Round counts and statistics by kill scope.
    pub by_victim: BTreeMap<&'static str, (u32, CallStats)>,
    /// Rounds by the crash point that was hit.
    pub by_point: BTreeMap<&'static str, u32>,
    /// Rounds in which the daemon was killed again while it started.
    pub twice: u32,
    /// From start to the first answer of a logged-in user.
    pub start: DurationSamples,
    /// Startup times in the first and the last quarter of the rounds. The log grows between
    /// snapshots, so startup has more to read.
    pub start_ends: [DurationSamples; 2],
    /// Jobs that were compared once more at the end.
    pub compared: usize,
    /// The mechanism used to kill the cgroup.
    pub killing: &'static str,
    /// The whole time.
    pub took: Duration,
    /// Everything that is wrong; empty if nothing is.
    pub findings: Vec<String>,
}

impl KillReport {
    /// Prints the table and the findings.
    pub fn print(&self) {
        println!(
            "{} rounds of kill -9, seed {}, {:.1} s ({:.2} s a round); cgroup: {}",
            self.rounds,
            self.seed,
            self.took.as_secs_f64(),
            self.took.as_secs_f64() / f64::from(self.rounds.max(1)),
            self.killing,
        );
        println!(
            "killed | rounds | acknowledged | sent again | of these had run | jobs | \
             commands by result code | in doubt that ran"
        );
        for (name, (rounds, tally)) in &self.by_victim {
            println!(
                "{name} | {rounds} | {} | {} | {} | {} | {:?} | {}",
                tally.acknowledged,
                tally.sent_again,
                tally.had_run,
                tally.jobs,
                tally.commands,
                tally.doubtful_ran
            );
        }
        println!("crash points hit: {:?}", self.by_point);
        println!("killed again while starting: {}", self.twice);
        println!("start to first answer: {}", self.start);
        println!("  first quarter: {}", self.start_ends[0]);
        println!("  last quarter: {}", self.start_ends[1]);
        println!("jobs compared again at the end: {}", self.compared);
        print_findings(&self.findings);
    }
}

/// Runs the kill rounds and prints the report.
///
/// # Errors
/// The rounds cannot be run. Violations are returned in the report.
pub fn kill_rounds(options: &Options) -> Result<KillReport, Failure> {
    let report = block_on(kill(options))?;
    report.print();
    Ok(report)
}

struct KillRun<'a> {
    options: &'a Options,
    ground: CrashFixture,
    report: KillReport,
}

async fn kill(options: &Options) -> Result<KillReport, Failure> {
    let begun = Instant::now();
    if !daemon::has_crash_points(&daemon::program(options)?) {
        return Err("tiebeamd has no crash points: build it with `tests/run build`".into());
    }
    let mut subject = CrashTestNode::new("kill", options)?;
    subject.node.init_data();
    start_until_serving(&mut subject).await?;
    let ledger = Ledger::open(&subject.rpc()?, subject.marks.clone()).await?;
    let report =
        KillReport { seed: options.seed, killing: subject.kill_method(), ..KillReport::default() };
    let ground = CrashFixture { subject, ledger, dice: SplitMixRng::new(options.seed) };
    let mut kills = KillRun { options, ground, report };
    kills.report.rounds = rounds::run(&mut kills, options).await?;
    kills.finish().await?;
    kills.report.took = begun.elapsed();
    Ok(kills.report)
}

impl Rounds for KillRun<'_> {
    fn fixture(&mut self) -> &mut CrashFixture {
        &mut self.ground
    }

    async fn round(&mut self, round: u32) -> Result<(), Failure> {
        let victim = KillScope::for_round(round);
        let before = std::mem::take(&mut self.ground.ledger.tally);
        let calls = self.load_and_kill(round, victim).await?;
        if self.ground.dice.below(TWICE_EVERY) == 0 {
            self.ground.subject.launch(None);
            tokio::time::sleep(self.ground.dice.millis(1, 120)).await;
            self.ground.subject.kill()?;
            self.report.twice += 1;
        }
        let after = start_until_serving(&mut self.ground.subject).await?;
        self.report.start.add(after);
        match round * 4 / self.options.rounds.max(1) {
            0 => self.report.start_ends[0].add(after),
            3 => self.report.start_ends[1].add(after),
            _ => {}
        }
        let settling = Instant::now();
        self.ground.ledger.verify_round(&self.ground.subject.rpc()?, calls).await?;
        let tally = std::mem::replace(&mut self.ground.ledger.tally, before);
        if self.options.loud {
            println!(
                "round {round}: {}; {} acknowledged, {} again; settled in {:?}",
                victim.name(),
                tally.acknowledged,
                tally.sent_again,
                settling.elapsed()
            );
        }
        let (rounds, sum) = self.report.by_victim.entry(victim.name()).or_default();
        *rounds += 1;
        sum.add(&tally);
        Ok(())
    }
}

impl KillRun<'_> {
    /// One round's load, and its end.
    async fn load_and_kill(&mut self, round: u32, victim: KillScope) -> Result<Vec<Call>, Failure> {
        let point = self.arm_crash_point(round).await?;
        let commands = victim == KillScope::Shims
            || (round / 3).is_multiple_of(3)
            || point.is_some_and(|point| !point.starts_with("log."));
        let marks = commands.then(|| self.ground.subject.marks.clone());
        let load = self.ground.load(&format!("r{round}"), marks)?;
        tokio::time::sleep(self.ground.dice.millis(10, 260)).await;
        if let Some(point) = point {
            self.wait_for_crash(point).await?;
        }
        match victim {
            KillScope::Daemon => self.ground.subject.kill()?,
            KillScope::Shims => self.ground.subject.kill_with_shims()?,
            KillScope::All => self.ground.subject.kill_all()?,
        }
        let mut calls = load.end().await?;
        if round % VERIFY_EVERY == VERIFY_EVERY - 1 {
            calls.push(verification(round));
        }
        Ok(calls)
    }

    /// In rounds that use a crash point, restarts the daemon with the point set in its environment.
    async fn arm_crash_point(&mut self, round: u32) -> Result<Option<&'static str>, Failure> {
        if !round.is_multiple_of(CRASH_POINT_EVERY) {
            return Ok(None);
        }
        let turn = (round / CRASH_POINT_EVERY) as usize;
        let (point, passes) = CRASH_POINTS[turn % CRASH_POINTS.len()];
        let pass = 1 + self.ground.dice.below(passes);
        self.ground.subject.kill()?;
        let begun = Instant::now();
        self.ground.subject.launch(Some(&format!("{point}@{pass}")));
        // The daemon may hit the crash point before it responds. The writers then fail to connect.
        self.ground.subject.wait_for_answer(begun).await?;
        Ok(Some(point))
    }

    async fn wait_for_crash(&mut self, point: &'static str) -> Result<(), Failure> {
        let begun = Instant::now();
        while !self.ground.subject.has_hit_crash_point() {
            if begun.elapsed() > CRASH_WAIT {
                return Err(format!("the crash point {point} was not hit").into());
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        *self.report.by_point.entry(point).or_default() += 1;
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Failure> {
        let rpc = self.ground.subject.rpc()?;
        let mut calls = vec![verification(self.report.rounds)];
        if self.ground.ledger.findings.is_empty() {
            self.report.compared = self.ground.ledger.compare_all(&rpc).await?;
            self.ground.ledger.verify_round(&rpc, std::mem::take(&mut calls)).await?;
        }
        self.ground.subject.kill_all()?;
        let (sound, text) = self.ground.subject.check()?;
        if !sound {
            self.ground.ledger.findings.push(format!("tiebeamd check: {text}"));
            self.ground.subject.node.preserve_files();
        }
        self.report.findings = std::mem::take(&mut self.ground.ledger.findings);
        Ok(())
    }
}
