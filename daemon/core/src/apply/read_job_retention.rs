//! Limits the history records of read-only jobs by age and by number.
//!
//! The master prunes by record index, so it must translate an age or a number of read-only jobs
//! into an index. The replicated state stores retention checkpoints for this purpose. Each holds a
//! record index, the cluster time and the number of read-only jobs so far. One is added every hour,
//! and whenever a sixteenth of the setting `reads_keep_count` has been archived. The checkpoints
//! are replicated, so they survive a change of master.
//!
//! Pruning stops at a checkpoint. The history therefore keeps at least as much as the settings
//! require, and at most one checkpoint interval more. The state machine prunes at the index in the
//! log entry, without reading the settings.

use crate::config::general_settings::integer_setting;
use crate::raft_proposal::TruncateHistoryProposal;
use crate::replicated_state::{ReadOnlyJobRetentionMark, State};

/// The interval between retention checkpoints in cluster time, while there are few read-only jobs.
const CHECKPOINT_INTERVAL_US: u64 = 3_600_000_000;

/// If read-only jobs are frequent, a retention checkpoint is added each time this fraction (1/16)
/// of the setting `reads_keep_count` has been archived.
const MARKS_PER_KEEP_COUNT: u64 = 16;

/// The minimum number of read-only jobs between two retention checkpoints that are added because of
/// the job count. The setting `reads_keep_count` is looked up only once per this many jobs.
const MARK_READS_MIN: u64 = 64;

/// The maximum number of retention checkpoints, which are the record indexes up to which read-only
/// jobs can be pruned. At one per hour, they cover a little over a year. Beyond that the oldest
/// checkpoint is dropped, and the records before it stay until the next checkpoint is due for
/// pruning.
const MARKS_MAX: usize = 10_000;

const DAY_US: u64 = 24 * CHECKPOINT_INTERVAL_US;

/// The record of a read-only job is retained for at least this multiple of the job deadline, even
/// beyond the limit `reads_keep_count`, because the job's caller may still ask for the result.
const DEADLINES_KEPT: u64 = 5;

impl State {
    /// The age below which no limit on number or size prunes the record of a read.
    pub fn young_read_us(&self) -> u64 {
        integer_setting(&self.config, "jobs", "deadline_s")
            .saturating_mul(DEADLINES_KEPT * 1_000_000)
    }

    /// Returns the proposal that prunes the records of read-only jobs that are past retention at
    /// this cluster time, or `None` if there are none.
    pub fn proposal_to_prune_read_jobs(&self, clock_us: u64) -> Option<TruncateHistoryProposal> {
        let setting = |section, key| integer_setting(&self.config, section, key);
        let age_us = setting("history", "reads_keep_days").saturating_mul(DAY_US);
        let count = setting("history", "reads_keep_count");
        let young_us = self.young_read_us();
        let is_due = |mark: &ReadOnlyJobRetentionMark| {
            let old_us = clock_us.saturating_sub(mark.clock_us);
            let above = self.chain.reads.saturating_sub(mark.reads);
            old_us >= age_us || (above >= count && old_us >= young_us)
        };
        // Checkpoints are sorted oldest first, so each one is younger than its predecessor and has
        // fewer read jobs after it. The search can therefore stop at the first one that is not due
        // for pruning.
        let due = self.read_marks.iter().take_while(|(_, mark)| is_due(mark)).last();
        due.map(|(index, _)| TruncateHistoryProposal {
            reads_below: index + 1,
            ..TruncateHistoryProposal::default()
        })
    }

    /// Prunes the records of read-only jobs below this record index, and drops the retention
    /// checkpoints of pruned records.
    pub(super) fn prune_read_job_records(&mut self, below: u64) {
        if below > self.chain.reads_below && below <= self.chain.index + 1 {
            self.chain.reads_below = below;
        }
        let gone = self.chain.reads_below.max(self.chain.floor_index);
        while let Some((index, _)) = self.read_marks.get_min().filter(|(index, _)| *index < gone) {
            let index = *index;
            self.read_marks.remove(&index);
        }
    }

    /// Adds a retention checkpoint for the current record index, if a checkpoint is due.
    pub(super) fn add_read_job_prune_checkpoint(&mut self) {
        let chain = &self.chain;
        let due = match self.read_marks.get_max() {
            // Add the first retention checkpoint without waiting for the count of read-only jobs
            // (`chain.reads`) to rise. Older daemon versions archived such jobs without counting
            // them, and their records can be pruned only once a checkpoint follows them.
            None => chain.index > 0 && chain.index >= chain.reads_below,
            Some((_, mark)) => {
                let reads = chain.reads.saturating_sub(mark.reads);
                let late = self.clock_us >= mark.clock_us.saturating_add(CHECKPOINT_INTERVAL_US);
                let at_check =
                    chain.reads.is_multiple_of(MARK_READS_MIN) && reads >= MARK_READS_MIN;
                reads > 0
                    && (late || at_check && reads >= self.read_jobs_per_retention_checkpoint())
            }
        };
        if due {
            let mark =
                ReadOnlyJobRetentionMark { clock_us: self.clock_us, reads: self.chain.reads };
            self.read_marks.insert(self.chain.index, mark);
            let oldest = self.read_marks.get_min().map(|(index, _)| *index);
            if let Some(oldest) = oldest.filter(|_| self.read_marks.len() > MARKS_MAX) {
                self.read_marks.remove(&oldest);
            }
        }
    }

    fn read_jobs_per_retention_checkpoint(&self) -> u64 {
        integer_setting(&self.config, "history", "reads_keep_count") / MARKS_PER_KEEP_COUNT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::path::path;
    use crate::fixture;
    use crate::raft_proposal::{
        Body, JobFunctionResult, JobSubmission, Proposal, RaftProposalHeader,
        SingleEntryJobProposal,
    };
    use crate::state_snapshot;
    use serde_json::{Value, json};
    use tiebeam_proto::record::Stages;
    use tiebeam_proto::time::Time;
    use tiebeam_proto::{Kind, Outcome};

    const SECOND: u64 = 1_000_000;

    fn state() -> State {
        let mut state = fixture::single_node_state();
        let keep = path(&["settings", "history", "reads_keep_count"]);
        state.config = state.config.set(&keep, &json!(1_600), 1).unwrap();
        state
    }

    fn apply(state: &mut State, body: Body, elapsed_us: u64) {
        let header = RaftProposalHeader { wall: Time(0), elapsed_us, proposer: 11 };
        state.apply(state.applied + 1, 1, Some(&Proposal { header, body }));
    }

    fn read(state: &State) -> Body {
        let name = "node_list".into();
        let kind = Kind::Read;
        let submission = JobSubmission { name, kind, ..fixture::config_set_submission(state) };
        let plan = JobFunctionResult::unsuccessful(state.revision, Outcome::Ok, "");
        let plan = JobFunctionResult { error: None, ..plan };
        Body::RunOnce(Box::new(SingleEntryJobProposal {
            submission,
            plan,
            times: Stages::default(),
        }))
    }

    /// Applies `count` read jobs, `apart_us` of cluster time apart.
    fn apply_reads(state: &mut State, count: u64, apart_us: u64) {
        for _ in 0..count {
            let one = read(state);
            apply(state, one, apart_us);
        }
    }

    fn prune_index(state: &State) -> Option<u64> {
        state.proposal_to_prune_read_jobs(state.clock_us).map(|cut| cut.reads_below)
    }

    #[test]
    fn count_limit_prunes_only_old_excess_reads() {
        let mut state = state();
        apply_reads(&mut state, 4_000, 1_000);
        assert_eq!((state.chain.reads, state.chain.index), (4_000, 4_000));
        assert_eq!(prune_index(&state), None, "their callers may still ask");
        let due = state.proposal_to_prune_read_jobs(state.clock_us + 300 * SECOND).unwrap();
        let left = 4_000 - (due.reads_below - 1);
        // A mark is due every 100 reads, but is only set at multiples of 64.
        assert!((1_600..1_600 + 128).contains(&left), "{left}");
        let marks = state.read_marks.len();
        let reads_below = due.reads_below;
        apply(&mut state, Body::Cut(due), 1);
        assert_eq!(state.chain.reads_below, reads_below);
        let oldest = state.read_marks.get_min().unwrap().0;
        assert!(state.read_marks.len() < marks && oldest >= reads_below);
        assert_eq!(state.proposal_to_prune_read_jobs(state.clock_us + 300 * SECOND), None);
        assert_eq!((state.chain.floor_index, state.chain.index), (0, 4_000));
        // `reads_below` only rises, and never beyond the end of the chain.
        for wrong in [reads_below - 1, 0, 4_002] {
            apply(
                &mut state,
                Body::Cut(TruncateHistoryProposal {
                    reads_below: wrong,
                    ..TruncateHistoryProposal::default()
                }),
                1,
            );
            assert_eq!(state.chain.reads_below, reads_below);
        }
    }

    #[test]
    fn sparse_reads_are_pruned_hourly_by_age() {
        let mut state = state();
        apply_reads(&mut state, 240, CHECKPOINT_INTERVAL_US / 10);
        assert_eq!(state.read_marks.len(), 24);
        assert_eq!(state.proposal_to_prune_read_jobs(state.clock_us + 6 * DAY_US - 1), None);
        let first = state.read_marks.get_min().unwrap().0;
        let made_us = state.read_marks[&first].clock_us;
        let due = state.proposal_to_prune_read_jobs(made_us + 7 * DAY_US).unwrap();
        assert_eq!(due.reads_below, first + 1);
        let all = state.proposal_to_prune_read_jobs(state.clock_us + 7 * DAY_US).unwrap();
        apply(&mut state, Body::Cut(all), 7 * DAY_US);
        assert!(state.chain.reads_below > 220, "the newest hour has no mark yet");
        // Any later entry adds a mark, which lets the remaining reads be pruned too.
        apply(&mut state, Body::Audit(Vec::new()), 1);
        assert_eq!(
            state
                .proposal_to_prune_read_jobs(state.clock_us + 7 * DAY_US)
                .map(|cut| cut.reads_below),
            Some(241)
        );
        assert_eq!(state.read_marks.len(), 1);
    }

    #[test]
    fn all_nodes_have_the_same_marks_and_a_snapshot_keeps_them() {
        let mut one = state();
        let mut two = state();
        apply_reads(&mut one, 700, SECOND);
        apply_reads(&mut two, 300, SECOND);
        two = state_snapshot::decode(&state_snapshot::encode(&two)).unwrap();
        apply_reads(&mut two, 400, SECOND);
        assert!(one.read_marks.len() > 4);
        assert_eq!((one.state_digest(), &one.read_marks), (two.state_digest(), &two.read_marks));
    }

    #[test]
    fn reads_in_an_old_snapshot_age_from_the_first_mark() {
        let mut state = state();
        apply_reads(&mut state, 50, SECOND);
        let bytes = state_snapshot::encode(&state);
        let line = bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        let mut json: Value = serde_json::from_slice(&bytes[line..]).unwrap();
        json.as_object_mut().unwrap().remove("read_marks").unwrap();
        for field in ["reads", "reads_below"] {
            json["chain"].as_object_mut().unwrap().remove(field).unwrap();
        }
        let old = [&bytes[..line], json.to_string().as_bytes()].concat();
        let mut state = state_snapshot::decode(&old).unwrap();
        assert_eq!((state.chain.reads, state.chain.reads_below, state.read_marks.len()), (0, 0, 0));
        apply(&mut state, Body::Audit(Vec::new()), 1);
        assert_eq!(
            state.proposal_to_prune_read_jobs(state.clock_us + 7 * DAY_US).unwrap().reads_below,
            51
        );
    }
}
