//! Crashes the raft log at random points, and compares what it recovers with a model.

use super::*;

/// The expected log contents, either after the last acknowledged batch or after the batch that was
/// in flight when the node stopped.
#[derive(Default, Clone)]
struct Model {
    floor: RaftLogPosition,
    entries: Vec<RaftLogEntry>,
    hard_state: HardState,
}

impl Model {
    fn apply(&mut self, batch: &RaftLogWriteBatch) {
        if let Some(reset) = batch.reset {
            self.floor = reset;
            self.entries.clear();
        }
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
        for entry in &batch.entries {
            self.entries.truncate((entry.index - self.floor.index - 1) as usize);
            self.entries.push(entry.clone());
        }
    }

    fn last_index(&self) -> u64 {
        self.entries.last().map_or(self.floor.index, |entry| entry.index)
    }
}

fn random_batch(
    rng: &mut SeededRng,
    model: &Model,
    committed: u64,
    term: u64,
) -> RaftLogWriteBatch {
    let mut group = RaftLogWriteBatch { must_sync: !rng.one_in(6), ..RaftLogWriteBatch::default() };
    let committed = committed.max(model.floor.index);
    let mut next = model.last_index() + 1;
    if rng.one_in(40) {
        next += rng.random_below(5);
        group.reset = Some(RaftLogPosition { index: next - 1, term });
    } else if rng.one_in(6) && model.last_index() > committed {
        next -= rng.random_below(model.last_index() - committed);
    }
    let count = rng.random_below(5);
    for index in next..next + count {
        let mut payload = vec![0; rng.random_below(700) as usize];
        payload.iter_mut().for_each(|byte| *byte = rng.random_below(256) as u8);
        group.entries.push(entry(index, term, &payload));
    }
    if rng.one_in(3) || group.entries.is_empty() {
        let vote = rng.random_below(4);
        group.hard_state = Some(HardState { term, vote, commit: 0 });
    }
    group
}

/// Finds the model that matches a recovered log. `since` lists the batches since the last
/// acknowledged one, each with the log before it. The recovered log must equal one of those logs
/// plus a prefix of its batch's records.
fn find_matching_model(
    recovered: &RecoveredRaftLog,
    since: &[(Model, RaftLogWriteBatch)],
) -> Result<Model, String> {
    for (before, group) in since.iter().rev() {
        let parts = group.entries.len() + 2;
        for records in (0..=parts).rev() {
            let mut state = before.clone();
            state.apply(&RaftLogWriteBatch {
                reset: group.reset.filter(|_| records > 0),
                hard_state: group.hard_state.filter(|_| records > 1),
                entries: group.entries[..records.saturating_sub(2)].to_vec(),
                ..RaftLogWriteBatch::default()
            });
            if matches_model(&state, recovered) {
                return Ok(state);
            }
        }
    }
    let acknowledged = since.first().map(|(model, _)| model.last_index());
    Err(format!("recovered {:?}, acknowledged {acknowledged:?}", recovered.last_position()))
}

fn matches_model(model: &Model, recovered: &RecoveredRaftLog) -> bool {
    let first = recovered.floor.index.max(model.floor.index);
    let mine = model.entries.iter().filter(|one| one.index > first);
    let theirs = recovered.entries.iter().filter(|one| one.index > first);
    model.last_index() == recovered.last_position().index
        && model.hard_state == recovered.hard_state
        && mine.eq(theirs)
}

/// Opens the log, retrying after crashes that are injected at random.
fn reopen(
    disk: &MemDisk,
    rng: &mut SeededRng,
) -> Result<(RaftLogWriter<MemDisk>, RecoveredRaftLog), String> {
    loop {
        if rng.one_in(3) {
            disk.crash_after_mutations(rng.random_below(8));
        }
        let seed = Box::new(SeededRng::new(rng.next_u64()));
        match RaftLogWriter::open(disk.clone(), "log", settings(), seed) {
            Ok(RaftLogOpenResult::Intact(log, recovered)) => return Ok((log, recovered)),
            Ok(RaftLogOpenResult::Damaged(damage, _)) => return Err(damage.to_string()),
            Err(_) => disk.crash_and_restart(SimulatedCrashMode::Random(rng.next_u64())),
        }
    }
}

/// Runs a random sequence of batches, crashes and restarts. With `early`, batches are acknowledged
/// before the sync, which is the bug that the property must catch.
fn run_crash_scenario(seed: u64, early: bool) -> Result<(), String> {
    let mut rng = SeededRng::new(seed);
    let disk = MemDisk::new();
    let mut model = Model::default();
    let mut committed = 0;
    let mut since = vec![(model.clone(), RaftLogWriteBatch::default())];
    for term in 1..=6 {
        let (mut log, recovered) = reopen(&disk, &mut rng)?;
        model = find_matching_model(&recovered, &since)?;
        if model.last_index() < committed {
            return Err(format!("{} was acknowledged and is gone", committed));
        }
        since = vec![(model.clone(), RaftLogWriteBatch::default())];
        disk.crash_after_mutations(rng.random_below(160));
        loop {
            let group = random_batch(&mut rng, &model, committed, term);
            since.push((model.clone(), group.clone()));
            let must_sync = group.must_sync && !early;
            if log.append(&RaftLogWriteBatch { must_sync, ..group.clone() }).is_err() {
                break;
            }
            model.apply(&group);
            if group.must_sync {
                since = vec![(model.clone(), RaftLogWriteBatch::default())];
                committed = committed.max(model.last_index().saturating_sub(rng.random_below(8)));
            }
            if rng.one_in(10) && log.compact_to(committed).is_err()
                || rng.one_in(3) && log.preallocate_step().is_err()
            {
                break;
            }
        }
        disk.crash_and_restart(SimulatedCrashMode::choose(&mut rng));
    }
    let (_, recovered) = reopen(&disk, &mut rng)?;
    find_matching_model(&recovered, &since).map(|_| ())
}

#[test]
fn random_crashes_never_lose_an_acknowledged_batch_or_invent_one() {
    for seed in 0..120 {
        run_crash_scenario(seed, false).unwrap_or_else(|found| panic!("seed {seed}: {found}"));
    }
}

#[test]
fn the_property_catches_an_acknowledgement_before_the_sync() {
    let caught = (0..60).filter(|seed| run_crash_scenario(*seed, true).is_err()).count();
    assert!(caught > 15, "only {caught} of 60 lives showed the planted bug");
}
