//! The property *queue*: a due job starts unless an earlier job needs one of its locks, and a job
//! that waits can name that cause.
//!
//! Random steps go through the real admission, scheduler and apply, and through a plain model.
//!
//! `TIEBEAM_QUEUE_FACTOR` multiplies the 40 cases. The queues reach 1,250 jobs, and 5,000 from a
//! factor of 4.

mod causes;
mod model;
mod pair;

use model::{Call, JobKind, Lock, Phase};
use pair::Pair;
use tiebeam_testkit::{SplitMixRng, seed};

/// Only the first one sees the jobs of others.
const USERS: [&str; 3] = ["admin", "alice", "bob"];
/// Some of these begin like another one without lying below it.
const PATHS: [&str; 10] = ["a", "a/b", "a/b/c", "a/bc", "a/d", "ab", "b", "b/a", "c", "d"];
/// One of this many cases has a long queue.
const CASES: u64 = 40;
const STEPS: u64 = 60;

/// Each case has a random subset of the options, so that one fault does not hide the others.
struct Generator {
    dice: SplitMixRng,
    has_dry_runs: bool,
    has_wait_limits: bool,
    has_time: bool,
}

impl Generator {
    fn new(seed: u64) -> Generator {
        let mut dice = SplitMixRng::new(seed);
        let [has_dry_runs, has_wait_limits, has_time] = [2, 2, 4].map(|end| dice.below(end) > 0);
        Generator { dice, has_dry_runs, has_wait_limits, has_time }
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.dice.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.dice.below(items.len() as u64) as usize]
    }

    /// Multiples of ten, so that the clock often stops exactly at a limit.
    fn seconds(&mut self) -> u64 {
        10 * (1 + self.dice.below(6))
    }

    fn sometimes_seconds(&mut self) -> Option<u64> {
        self.one_in(4).then_some(self.seconds())
    }

    fn lock(&mut self) -> Lock {
        let path = if self.one_in(40) { "" } else { self.pick(&PATHS) };
        Lock { path, writes: !self.one_in(3) }
    }

    fn call(&mut self) -> Call {
        let locks = self.pick(&[0, 1, 1, 1, 1, 2, 2, 3]);
        Call {
            user: self.pick(&USERS),
            kind: self.pick(&[JobKind::Change, JobKind::Action, JobKind::Action, JobKind::Patient]),
            locks: (0..locks).map(|_| self.lock()).collect(),
            dry_run: self.has_dry_runs && self.one_in(5),
            delay_s: self.sometimes_seconds(),
            deadline_s: self.sometimes_seconds(),
            start_within_s: self.sometimes_seconds().filter(|_| self.has_wait_limits),
        }
    }

    /// The number 0 is no job's.
    fn job(&mut self, pair: &Pair, phase: Phase) -> u64 {
        let jobs = pair.model.jobs_in(phase);
        if jobs.is_empty() { 0 } else { self.pick(&jobs) }
    }

    fn flood(&mut self, pair: &mut Pair, count: u64) {
        let locks = vec![Lock { path: self.pick(&PATHS), writes: true }];
        let kind = JobKind::Action;
        let call = Call { kind, locks, dry_run: false, delay_s: None, ..self.call() };
        let call = Call { start_within_s: None, ..call };
        for _ in 0..count {
            pair.submit(&call);
        }
    }

    fn step(&mut self, pair: &mut Pair) {
        let phase = self.pick(&[Phase::Deferred, Phase::Waiting, Phase::Waiting, Phase::Running]);
        let (job, running) = (self.job(pair, phase), self.job(pair, Phase::Running));
        match self.dice.below(24) {
            0..=4 => pair.finish(running),
            5 | 6 => pair.cancel(job),
            7 | 8 => pair.propose_start(job),
            9 | 10 if self.has_time => pair.pass_time(self.seconds()),
            11 => pair.change_user(self.pick(&USERS)),
            _ => pair.submit(&self.call()),
        }
        // A busy master applies several entries between two rounds.
        if !self.one_in(3) {
            pair.run_scheduler();
        }
        pair.compare();
        for job in [job, self.job(pair, Phase::Waiting)] {
            causes::check_wait(pair, job, self.pick(&USERS));
        }
    }
}

/// Returns the length of the longest queue.
fn run_case(seed: u64, case: u64) -> usize {
    let mut generator = Generator::new(SplitMixRng::new(seed).next_u64() ^ case);
    let mut pair = Pair::new(case, generator.one_in(4));
    let flood = match case % CASES {
        0 => 1_250 * (1 + case / CASES % 4),
        _ => generator.dice.below(8),
    };
    let [flood_at, election_at] = [STEPS / 2, STEPS].map(|end| generator.dice.below(end));
    let mut longest = 0;
    for step in 0..STEPS {
        if step == flood_at {
            generator.flood(&mut pair, flood);
        }
        if step == election_at {
            pair.change_master(generator.one_in(2));
        }
        longest = pair.state.waiting.len().max(longest);
        generator.step(&mut pair);
    }
    longest
}

mod seeded {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a longer run sets the number of cases")]
    fn a_job_waits_only_for_its_own_locks_and_names_the_cause() {
        let factor = std::env::var("TIEBEAM_QUEUE_FACTOR");
        let cases = CASES * factor.map_or(1, |text| text.parse::<u64>().unwrap());
        let seed = seed(1);
        let longest = (0..cases).map(|case| run_case(seed, case)).max().unwrap();
        println!("{cases} cases of {STEPS} steps, with up to {longest} waiting jobs");
    }
}
