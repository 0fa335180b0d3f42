//! Simulates locks under partitions, pauses, steps of the wall clock, dead holders and restores.
//! Raft, State and the master's timers are the product's. The clients follow the rules of its
//! libraries.

mod cluster;

use cluster::{Call, Cluster, Plant, Reply, TICK_MS};
use std::collections::BTreeMap;
use tiebeam_replica::io_traits::memory_disk::SeededRng;

const TTL_MS: u64 = 10_000;
const CLIENTS: usize = 5;
const FAULTS_MS: u64 = 400_000;
/// The pause after a restore, an election, and the TTL of a dead holder.
const CALM_MS: u64 = 160_000;
const PATIENCE_MS: u64 = 3_000;

#[derive(Default)]
struct Client {
    id: String,
    /// The open call, and when it was sent.
    open: Option<(u64, u64)>,
    /// When the last confirmed renewal was sent, and when the work is done.
    hold: Option<(u64, u64)>,
    /// A dead holder's work may go on until its deadline.
    is_dead: bool,
    /// A partition has left this holder with one node.
    only: Option<usize>,
}

struct World {
    rng: SeededRng,
    cluster: Cluster,
    slots: u32,
    clients: [Client; CLIENTS],
    numbers: u64,
    /// The highest fence of the holders that have ended their work.
    past_fence: u64,
    fences: BTreeMap<String, u64>,
    counts: BTreeMap<&'static str, u64>,
}

impl World {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn send(&mut self, at: usize, call: Call) {
        self.numbers += 1;
        self.clients[at].open = Some((self.numbers, self.cluster.now_ms));
        self.cluster.send(self.numbers, call, self.clients[at].only);
    }

    fn start_anew(&mut self, at: usize) {
        let fence = self.fences.remove(&self.clients[at].id);
        self.past_fence = self.past_fence.max(fence.filter(|_| self.slots == 1).unwrap_or(0));
        self.numbers += 1;
        self.clients[at] = Client { id: format!("session-{}", self.numbers), ..Client::default() };
    }

    fn act(&mut self, at: usize) {
        let (now, id) = (self.cluster.now_ms, self.clients[at].id.clone());
        let Client { open, hold, is_dead, .. } = self.clients[at];
        let is_idle = open.is_none_or(|(_, sent)| now > sent + PATIENCE_MS);
        match hold {
            Some((renewed, _)) if now >= renewed + TTL_MS => {
                self.count(if is_dead { "dead" } else { "lost" });
                self.start_anew(at);
            }
            Some(_) if is_dead => {}
            Some((_, done)) if now >= done => {
                self.send(at, Call::Release(id));
                self.start_anew(at);
            }
            Some((renewed, _)) if is_idle && now >= renewed + TTL_MS / 6 => {
                self.send(at, Call::Renew(id));
            }
            None if is_idle && self.rng.one_in(5) => self.send(at, Call::Acquire(id, self.slots)),
            _ => {}
        }
    }

    fn receive(&mut self, number: u64, reply: Reply) -> Result<(), String> {
        let is_it = |it: &Client| !it.is_dead && it.open.is_some_and(|(own, _)| own == number);
        let Some(at) = self.clients.iter().position(is_it) else { return Ok(()) };
        let (client, now) = (&mut self.clients[at], self.cluster.now_ms);
        let sent = client.open.take().map_or(0, |(_, sent)| sent);
        match (reply, &mut client.hold) {
            (Reply::Renewed, Some((renewed, _))) if now < *renewed + TTL_MS => *renewed = sent,
            (Reply::Granted(fence), hold @ None) if now < sent + TTL_MS / 3 => {
                *hold = Some((sent, now + self.rng.random_below(4 * TTL_MS)));
                if fence <= self.past_fence || self.fences.values().any(|it| *it == fence) {
                    return Err(format!("the fence {fence} does not rise"));
                }
                self.fences.insert(client.id.clone(), fence);
                self.count("granted");
            }
            _ => {}
        }
        Ok(())
    }

    fn inject_fault(&mut self) {
        if self.rng.one_in(150) {
            let master = self.cluster.master().filter(|_| self.rng.one_in(2));
            self.clients.iter_mut().filter(|it| it.hold.is_some()).for_each(|it| it.only = master);
            let fault = self.cluster.inject_fault();
            self.count(fault);
        }
        let at = self.rng.random_below(CLIENTS as u64) as usize;
        self.clients[at].is_dead |= self.clients[at].hold.is_some() && self.rng.one_in(200);
    }

    fn tick(&mut self) -> Result<(), String> {
        for (number, reply) in self.cluster.tick() {
            self.receive(number, reply)?;
        }
        (0..CLIENTS).for_each(|at| self.act(at));
        let working = self.clients.iter().filter(|it| it.hold.is_some()).count();
        if working > self.slots as usize {
            return Err(format!("{working} are before their deadlines"));
        }
        Ok(())
    }

    fn run(&mut self) -> Result<(), String> {
        (0..CLIENTS).for_each(|at| self.start_anew(at));
        for _ in 0..FAULTS_MS / TICK_MS {
            self.inject_fault();
            self.tick()?;
        }
        self.cluster.heal();
        self.clients.iter_mut().for_each(|it| it.is_dead |= it.hold.is_some());
        let granted = self.counts.get("granted").copied();
        (0..CALM_MS / TICK_MS).try_for_each(|_| self.tick())?;
        if self.counts.get("granted").copied() == granted {
            return Err("the lock of a dead holder has not passed on".to_owned());
        }
        // All holders now work on, and only renew.
        let never_done =
            |it: &mut Client| it.hold = it.hold.map(|(renewed, _)| (renewed, u64::MAX));
        let mut entries = Vec::new();
        for _ in 0..2 {
            for _ in 0..3 * TTL_MS / TICK_MS {
                self.clients.iter_mut().for_each(never_done);
                self.tick()?;
            }
            entries.push(self.cluster.applied());
        }
        if entries[0] != entries[1] {
            return Err(format!("renewals have added entries: {entries:?}"));
        }
        Ok(())
    }
}

fn run_seed(seed: u64, plant: Option<Plant>) -> Result<BTreeMap<&'static str, u64>, String> {
    let (clients, numbers, past_fence, fences, counts) = Default::default();
    let (rng, cluster) = (SeededRng::new(seed), Cluster::new(seed, plant));
    let slots = if seed.is_multiple_of(3) { 2 } else { 1 };
    let mut world = World { rng, cluster, slots, clients, numbers, past_fence, fences, counts };
    world.run().map_err(|why| format!("seed {seed}, {} ms: {why}", world.cluster.now_ms))?;
    Ok(world.counts)
}

#[test]
fn no_more_than_its_holders_work_under_a_lock() {
    let mut totals = BTreeMap::new();
    for seed in 0..30 {
        for (what, count) in run_seed(seed, None).unwrap_or_else(|why| panic!("{why}")) {
            *totals.entry(what).or_insert(0) += count;
        }
    }
    println!("{totals:?}");
    for what in ["granted", "dead", "lost", "partition", "pause", "clock step", "restore"] {
        assert!(totals.get(what) > Some(&10), "{what}: {totals:?}");
    }
}

#[test]
fn a_planted_early_expiry_is_noticed() {
    for plant in [Plant::EarlyExpiry, Plant::RenewWithoutMajority, Plant::NoPauseAfterRestore] {
        let found = (0..60).find_map(|seed| run_seed(seed, Some(plant)).err());
        println!("{plant:?}: {found:?}");
        assert!(found.is_some_and(|it| it.contains("before their deadlines")), "{plant:?}");
    }
}
