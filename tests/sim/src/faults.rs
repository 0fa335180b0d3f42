//! Fault injection: kills, power cuts, crash points, failing, full, corrupt or slow disks, pauses,
//! clock jumps and drift, and network faults.

use super::coverage;
use super::invariants;
use super::pipeline::TicketOwner;
use super::process::{Halt, Process};
use super::simulation::{Event, Simulation};
use tiebeam_core::State;
use tiebeam_core::raft_proposal::{Body, CancelJobProposal};
use tiebeam_replica::RaftNodeInput;
use tiebeam_replica::io_traits::Rng;
use tiebeam_replica::io_traits::memory_disk::{MemDisk, SeededRng, SimulatedCrashMode};

/// Ten years in microseconds.
const TEN_YEARS_US: i64 = 10 * 365 * 24 * 3_600_000_000;
/// Where a segment of the log has its first record (replica/log/format.rs).
const FIRST_RECORD_AT: u64 = 8_192;
/// Fault names for the stages at which a job can be cancelled.
const CANCELLED_AT: [&str; 6] = [
    "cancel of a waiting job",
    "cancel before the commands",
    "cancel while commands run",
    "cancel after the commands",
    "cancel before the commit",
    "cancel after the end",
];
/// Interval in microseconds, and maximum number, of polls for a job to cancel.
const CANCEL_POLL_US: u64 = 2_000;
const CANCEL_POLLS: u32 = 200;

impl Simulation {
    /// Draws a fault and lets it happen; the next one comes later.
    pub(super) fn inject_fault(&mut self) -> Result<(), Halt> {
        let (least, spread) = self.settings.pace.fault_us;
        let next = least + self.rng.random_below(spread);
        self.schedule(next, Event::Fault);
        self.maybe_refuse_falsely();
        let at = self.rng.random_below(self.machines.len() as u64) as usize;
        let kinds = if self.machines.len() > 1 { 27 } else { 15 };
        match self.rng.random_below(kinds) {
            0 | 1 => {
                let stop = self.draw_crash_mode();
                self.counts.count_fault("power cut");
                self.crash_process(at, "the power is cut", Some(stop));
            }
            2 => {
                self.counts.count_fault("kill");
                self.crash_process(at, "the process is killed", Some(SimulatedCrashMode::Kill));
            }
            3..=5 => self.arm_crash_point(at),
            6 => {
                let calls = self.rng.random_below(60);
                self.counts.count_fault("stop at a call of the disk");
                self.trace_node(at, || format!("will stop after {calls} calls of the disk"));
                self.machines[at].disk.crash_after_mutations(calls);
            }
            7 => {
                let good = self.rng.random_below(6);
                self.counts.count_fault("failing syncs");
                self.trace_node(at, || format!("its disk fails after {good} syncs"));
                self.machines[at].disk.fail_sync_after(good);
            }
            8 => self.fill_disk(at),
            9 if self.rng.one_in(4) && self.lose_disk(at, "its disk is gone", MemDisk::new()) => {
                self.counts.count_fault("disk lost");
            }
            9 if self.machines.len() > 1 && self.rng.one_in(3) => {
                self.counts.count_fault("hanging disk");
                let until = self.now_us + self.draw_outage();
                self.machines[at].hangs_until_us = until;
                self.trace_node(at, || format!("its disk hangs until {until}"));
            }
            9 => {
                self.counts.count_fault("slow disk");
                let write_us = 200 + self.rng.random_below(30_000);
                self.machines[at].write_us = write_us;
                self.trace_node(at, || format!("a write takes {write_us} µs"));
            }
            10 => self.pause(at),
            11 => self.skew_clock(at),
            12 if self.rng.one_in(4) => self.corrupt_disk(at),
            12 | 13 => return self.corrupt_disk_copy(at),
            14 => {
                let stage = self.rng.random_below(CANCELLED_AT.len() as u64) as usize;
                self.cancel(stage, CANCEL_POLLS);
            }
            15 | 16 if self.grow_or_shrink() => {}
            _ => self.network_fault(at),
        }
        Ok(())
    }

    fn arm_crash_point(&mut self, at: usize) {
        let points: Vec<&str> = match self.machines.len() {
            1 => coverage::single_node_points().collect(),
            // Half of the crashes use rarely reached points.
            _ if self.rng.one_in(2) => coverage::rare_points().collect(),
            _ => coverage::crash_points().collect(),
        };
        let point = points[self.rng.random_below(points.len() as u64) as usize];
        let nth = self.rng.random_below(3);
        self.counts.count_fault("stop at a crash point");
        self.trace_node(at, || format!("will stop at {point}, after {nth}"));
        self.machines[at].disk.arm_crash_point(point, nth);
    }

    fn pause(&mut self, at: usize) {
        let (rare, usual) = self.settings.pace.pause_us;
        let most = if self.rng.one_in(6) { rare } else { usual };
        let until = self.now_us + self.rng.random_below(most);
        self.counts.count_fault("pause");
        self.machines[at].paused_until_us = until;
        self.trace_node(at, || format!("is paused until {until}"));
    }

    /// The wall clock jumps; the monotonic one never does, but may run fast or slow.
    fn skew_clock(&mut self, at: usize) {
        let jump = self.rng.random_below(2 * TEN_YEARS_US as u64) as i64 - TEN_YEARS_US;
        let drift_ppm = self.rng.random_below(20_000) as i64 - 10_000;
        self.counts.count_fault("clock jump and drift");
        self.set_drift(at, drift_ppm);
        if self.settings.clock_jumps {
            self.machines[at].wall_offset_us = jump;
            self.trace_node(at, || format!("its wall clock is {jump} µs off"));
        }
    }

    fn network_fault(&mut self, at: usize) {
        let nodes = self.machines.len();
        let lasts = self.draw_outage();
        match self.rng.random_below(10) {
            0 | 1 => {
                self.counts.count_fault("node cut off");
                let others = (0..nodes).filter(|other| *other != at);
                let links = others.flat_map(|other| [(at, other), (other, at)]).collect();
                self.cut(links, lasts);
            }
            2 => {
                self.counts.count_fault("one-way partition");
                let others = (0..nodes).filter(|other| *other != at);
                let outward = self.rng.one_in(2);
                let link = |other| if outward { (at, other) } else { (other, at) };
                self.cut(others.map(link).collect(), lasts);
            }
            3 => {
                self.counts.count_fault("link cut");
                let other = (at + 1) % nodes;
                self.cut(vec![(at, other), (other, at)], lasts);
            }
            4 => {
                self.counts.count_fault("one-way link cut");
                self.cut(vec![(at, (at + 1) % nodes)], lasts);
            }
            5 => self.swizzle(),
            6 => {
                self.counts.count_fault("clogged link");
                let other = (at + 1) % nodes;
                let until = self.now_us + lasts;
                self.net.clog(at, other, until);
                self.trace_node(at, || format!("the link to {other} is clogged until {until}"));
            }
            7 | 8 => {
                self.counts.count_fault("loss, doubling, disorder");
                self.net.loss = self.rng.random_below(300);
                self.net.doubling = self.rng.random_below(200);
                self.net.spread_us = 1_000 + self.rng.random_below(60_000);
                self.schedule(lasts, Event::Clear);
            }
            _ => {
                self.counts.count_fault("transfer");
                let to = self.machines[at].identity.raft;
                let to = (!self.rng.one_in(3)).then_some(to);
                for other in 0..nodes {
                    self.receive(other, RaftNodeInput::Transfer { to });
                }
            }
        }
    }

    fn draw_outage(&mut self) -> u64 {
        let (rare, usual) = self.settings.pace.outage_us;
        let most = if self.rng.one_in(8) { rare } else { usual };
        1_000 + self.rng.random_below(most)
    }

    /// Cuts links, and restores them after `lasts` microseconds.
    pub(super) fn cut(&mut self, links: Vec<(usize, usize)>, lasts: u64) {
        self.trace(|| format!("cut for {lasts} µs: {links:?}"));
        for (from, to) in &links {
            self.net.cut(*from, *to);
        }
        self.schedule(lasts, Event::Mend(links));
    }

    pub(super) fn restore_links(&mut self, links: Vec<(usize, usize)>) {
        self.trace(|| format!("mended: {links:?}"));
        for (from, to) in links {
            self.net.restore(from, to);
        }
    }

    /// Cuts off a part of the nodes, one after the other, and lets them back in another order.
    fn swizzle(&mut self) {
        self.counts.count_fault("swizzle-clog");
        let nodes = self.machines.len();
        let mut part: Vec<usize> = (0..nodes).filter(|_| self.rng.one_in(2)).collect();
        for place in (1..part.len()).rev() {
            part.swap(place, self.rng.random_below(place as u64 + 1) as usize);
        }
        let mut begins = 0;
        for at in part {
            let lasts = self.draw_outage();
            let others = (0..nodes).filter(|other| *other != at);
            let links = others.flat_map(|other| [(at, other), (other, at)]).collect();
            self.schedule(begins, Event::Cut(links, lasts));
            begins += self.rng.random_below(lasts);
        }
    }

    fn draw_crash_mode(&mut self) -> SimulatedCrashMode {
        match self.rng.random_below(4) {
            0 => SimulatedCrashMode::LoseAll,
            1 => SimulatedCrashMode::KeepAll,
            _ => SimulatedCrashMode::Random(self.rng.next_u64()),
        }
    }

    fn fill_disk(&mut self, at: usize) {
        let disk = &self.machines[at].disk;
        let files = disk.paths();
        let used: usize =
            files.iter().filter_map(|path| disk.file_content(path)).map(|file| file.len()).sum();
        let room = self.rng.random_below(20_000);
        self.counts.count_fault("full disk");
        disk.set_capacity(Some(used as u64 + room));
        self.trace_node(at, || format!("{room} bytes of disk are left"));
        let lasts = self.rng.random_below(40_000);
        self.schedule(lasts, Event::Room(at));
    }

    /// Cancels a job that is at this stage, or looks for one again soon.
    pub(super) fn cancel(&mut self, stage: usize, polls: u32) {
        let found = self.master().and_then(|master| {
            let applied_state = self.machines[master].applied_state()?;
            Some((master, find_job_at_stage(applied_state, stage)?))
        });
        let Some((master, job)) = found else {
            if let Some(left) = polls.checked_sub(1) {
                self.schedule(CANCEL_POLL_US, Event::Cancel(stage, left));
            }
            return;
        };
        self.counts.count_fault(CANCELLED_AT[stage]);
        let cancel = CancelJobProposal {
            job,
            user: "admin".to_owned(),
            time: self.wall_clock(master),
            late: false,
        };
        self.propose(master, TicketOwner::Agent, Body::Cancel(cancel));
        self.drive_replica(master);
    }

    /// Crashes the process. `stop` decides which unsynced writes survive. Unscripted runs schedule
    /// a restart.
    pub(super) fn crash_process(&mut self, at: usize, why: &str, stop: Option<SimulatedCrashMode>) {
        if self.machines[at].process.take().is_none() {
            return;
        }
        let stop = match stop {
            Some(stop) => stop,
            None if self.rng.one_in(3) => SimulatedCrashMode::Kill,
            None => self.draw_crash_mode(),
        };
        self.trace_node(at, || format!("{why}; {stop:?}"));
        let machine = &mut self.machines[at];
        machine.life += 1;
        machine.last_stop = stop;
        machine.disk.crash_and_restart(stop);
        machine.programs.on_daemon_exit();
        if stop != SimulatedCrashMode::Kill {
            machine.programs.power_cut();
            machine.written = false;
        }
        machine.transfers = super::transfer::Transfers::default();
        let calls = std::mem::take(&mut machine.pipeline).calls;
        for (_, call) in calls {
            let delay = self.rng.random_below(1_000);
            let client = call.client;
            let attempt = call.attempt;
            self.schedule(delay, Event::Lost { client, attempt });
        }
        if stop == SimulatedCrashMode::Kill {
            self.close_port(at);
        }
        if self.settings.scripted {
            return;
        }
        let (rare, usual) = self.settings.pace.down_us;
        let most = if self.rng.one_in(8) { rare } else { usual };
        let down = 1_000 + self.rng.random_below(most);
        self.schedule(down, Event::Restart(at));
    }

    /// Flips one bit on a copy of the disk. A node on that copy must either refuse to start or have
    /// lost nothing. The copy simulates a kill, because after a power cut corruption in the last
    /// write group looks like a torn tail and is truncated.
    fn corrupt_disk_copy(&mut self, at: usize) -> Result<(), Halt> {
        self.counts.count_fault("bit flip on a copy");
        let copy = self.machines[at].disk.deep_copy();
        copy.crash_and_restart(SimulatedCrashMode::Kill);
        let mut paths = copy.paths();
        paths.retain(|path| path.starts_with("log/") || path.starts_with("snapshots/"));
        if paths.is_empty() {
            return Ok(());
        }
        let path = paths[self.rng.random_below(paths.len() as u64) as usize].clone();
        let used = copy.file_content(&path).unwrap_or_default();
        let used = used.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1;
        let offset = self.rng.random_below(used);
        let bit = self.rng.random_below(8) as u8;
        if !copy.flip_bit(&path, offset, bit) {
            return Ok(());
        }
        let what = format!("bit {bit} at {offset} of {path}");
        self.trace_node(at, || format!("on a copy of its disk: {what}"));
        self.counts.rotten.0 += 1;
        self.start_copy(at, &copy, &what)
    }

    /// Flips a bit on a node's own disk, so that the node refuses to start and rejoins. Targets the
    /// log's first record, because later offsets depend on record lengths and thus on the wall
    /// clock.
    fn corrupt_disk(&mut self, at: usize) {
        let rotten = self.machines[at].disk.deep_copy();
        rotten.crash_and_restart(SimulatedCrashMode::Kill);
        let log = rotten.paths().into_iter().find(|path| path.starts_with("log/"));
        let turned = log.is_some_and(|path| rotten.flip_bit(&path, FIRST_RECORD_AT, 0));
        if turned && self.lose_disk(at, "its disk has rotted", rotten) {
            self.counts.count_fault("bit flip on a disk");
        }
    }

    fn start_copy(&mut self, at: usize, copy: &MemDisk, what: &str) -> Result<(), Halt> {
        let nonce = SeededRng::new(self.now_us).next_u64();
        let mut identity = self.machines[at].identity.clone();
        identity.plant = None;
        let Ok(process) = Process::start(copy, identity, nonce, 0) else {
            self.counts.rotten.1 += 1;
            return Ok(());
        };
        let last = process.last_index();
        invariants::damage_is_detected(&self.ledger, &process.applied_state, what)?;
        let promised = if self.machines[at].written { self.machines[at].promised } else { 0 };
        invariants::durable_entries_survive(promised, last)?;
        if self.machines.len() == 1 && self.machines[at].written {
            let state = self.replay_log(process)?;
            invariants::damage_hides_nothing(&self.ledger, &state, what)?;
        }
        Ok(())
    }

    /// Runs a process by itself until its State has everything that its log has.
    fn replay_log(&mut self, mut process: Process) -> Result<tiebeam_core::State, Halt> {
        let last = process.last_index();
        let mut ledger = self.ledger.copy_of_entries();
        for _ in 0..100 {
            process.drain_outputs();
            if let Some(group) = process.write()? {
                process.receive(RaftNodeInput::Persisted { group });
            }
            process.drain_outputs();
            while process.has_entries() && process.applied_state.applied < last {
                process.apply(&mut ledger)?;
            }
            if process.applied_state.applied >= last {
                break;
            }
        }
        Ok((*process.applied_state).clone())
    }
}

/// A job at this stage, of those in [`CANCELLED_AT`].
fn find_job_at_stage(applied_state: &State, stage: usize) -> Option<u64> {
    let running = |fits: fn(&tiebeam_core::Job) -> bool| {
        let fits = |sequence: &&u64| applied_state.jobs.get(*sequence).is_some_and(|job| fits(job));
        applied_state.running.iter().find(fits).copied()
    };
    match stage {
        0 => applied_state.waiting.iter().next().copied(),
        1 => running(|job| job.commands.is_empty()),
        2 => running(|job| job.unfinished_commands().next().is_some()),
        3 => running(|job| !job.commands.is_empty() && job.unfinished_commands().next().is_none()),
        4 => applied_state.uncommitted.iter().next().copied(),
        _ => Some(applied_state.last_job)
            .filter(|job| *job > 0 && !applied_state.jobs.contains_key(job)),
    }
}
