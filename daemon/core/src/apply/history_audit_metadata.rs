//! Adds audit data to the history once the cluster has reached feature level
//! [`feature_level::RECORDED`].
//!
//! Node and cluster events get history records of their own. Each job's record lists the raft log
//! indexes of its entries, and the access rule that allowed the job. Each record is also added to a
//! second hash chain, which hashes record digests instead of whole records and so stays verifiable
//! after records are pruned.

use super::ApplyContext;
use crate::apply_effects::{ClusterEventBody, RaftApplyEffect};
use crate::config::tree::Hash;
use crate::feature_level;
use crate::job::live::Job;
use crate::replicated_state::{HistoryChainEnds, HistoryDigestChainHead, State};
use tiebeam_proto::proof;
use tiebeam_proto::record::{EventRecord, FORMAT};

impl HistoryChainEnds {
    /// Appends the newest history record to the digest chain, the hash chain over record digests.
    /// An empty digest chain starts from `previous`, which is the hash of the preceding record in
    /// the history's main hash chain (over whole records).
    fn extend_digest_chain(&mut self, previous: &Hash, canonical: &[u8]) {
        if self.proof.first == 0 {
            self.proof =
                HistoryDigestChainHead { first: self.index, begin: *previous, head: *previous };
        }
        self.proof.head = proof::link(&self.proof.head, &proof::digest(canonical));
    }

    /// Makes the hash chain over record digests start at the record index `floor`, because older
    /// history records are deleted. `before` is the chain's hash just before that record. If it is
    /// `None`, the remaining hashes cannot be recomputed, so the chain is cleared and restarts with
    /// the next record.
    pub(super) fn truncate_digest_chain(&mut self, floor: u64, before: Option<Hash>) {
        if self.proof.first > 0 && floor > self.proof.first {
            let cut =
                before.map(|begin| HistoryDigestChainHead { first: floor, begin, ..self.proof });
            self.proof = cut.unwrap_or_default();
        }
    }
}

impl ApplyContext {
    /// Adds this entry's raft log index to the job's record. Call it for the entries that submit
    /// and end the job.
    pub(super) fn add_log_index_to_job_record(&self, job: &mut Job) {
        if self.records_index && job.record.log.last() != Some(&self.index) {
            job.record_mut().log.push(self.index);
        }
    }

    /// Returns the list of log indexes `log` with this entry's index appended. Appends nothing
    /// below feature level `RECORDED`.
    pub(super) fn append_log_index(&self, log: &[u64]) -> Vec<u64> {
        log.iter().copied().chain(self.records_index.then_some(self.index)).collect()
    }
}

impl State {
    pub(super) fn is_audit_trail_enabled(&self) -> bool {
        self.feature_level >= feature_level::RECORDED
    }

    /// Appends the newest history record to the hash chain over record digests. Does nothing below
    /// feature level `RECORDED`, which introduces that chain.
    pub(super) fn extend_digest_chain(&mut self, previous: &Hash, canonical: &[u8]) {
        if self.is_audit_trail_enabled() {
            self.chain.extend_digest_chain(previous, canonical);
        }
    }

    /// The access rule that allowed a job, as text for its record. Returns `None` below level
    /// `RECORDED`.
    pub(super) fn access_rule_audit_text(
        &self,
        rule: crate::replicated_state::MatchedAccessRule<'_>,
    ) -> Option<String> {
        self.is_audit_trail_enabled().then(|| rule.to_record_text())
    }

    /// Archives this entry's events about nodes and the cluster.
    pub(super) fn archive_events(&mut self, entry: &mut ApplyContext) {
        if !self.is_audit_trail_enabled() {
            return;
        }
        let events = entry.effects.iter().filter_map(|effect| match effect {
            RaftApplyEffect::Event(event) => event_record(&event.body),
            _ => None,
        });
        let by = entry.header.proposer;
        let log = entry.index;
        let time = entry.header.wall;
        for event in events.collect::<Vec<_>>() {
            self.archive_record(
                entry,
                &EventRecord { by, log, time, format: FORMAT, ..event },
                None,
            );
        }
    }
}

/// Builds the record for a node or cluster event. Other events get none, and jobs have their own
/// records.
fn event_record(body: &ClusterEventBody) -> Option<EventRecord> {
    match body {
        ClusterEventBody::Node { node, change, detail } => Some(EventRecord {
            event: change.to_string(),
            node: Some(*node),
            text: detail.as_ref().map(ToString::to_string),
            ..EventRecord::default()
        }),
        ClusterEventBody::Cluster { change, number } => Some(EventRecord {
            event: change.to_string(),
            text: Some(number.to_string()),
            ..EventRecord::default()
        }),
        ClusterEventBody::Stage { .. }
        | ClusterEventBody::Command { .. }
        | ClusterEventBody::Config { .. }
        | ClusterEventBody::Master { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{self, config_set_submission};
    use crate::node_anomaly_notices::NodeClockOrConfigEditNotice;
    use crate::raft_proposal::{Body, JobSubmission, TruncateHistoryProposal};
    use serde_json::{Value, json};
    use std::sync::Arc;
    use tiebeam_proto::record::Archived;
    use tiebeam_proto::time::Time;

    fn apply(state: &mut State, body: Body) -> Vec<Archived> {
        fixture::archived_records(fixture::apply_next_entry(state, body).1)
    }

    fn hand_edit() -> Body {
        Body::Notice(NodeClockOrConfigEditNotice::HandEdit {
            node: 11,
            revision: 4,
            kept: None,
            paths: Vec::new(),
        })
    }

    fn read(record: &Archived) -> Value {
        serde_json::from_slice(&record.canonical).unwrap()
    }

    #[test]
    fn the_second_chain_begins_with_the_level_and_binds_every_digest() {
        let mut state = fixture::single_node_state();
        state.feature_level = feature_level::RECORDED - 1;
        assert!(apply(&mut state, hand_edit()).is_empty(), "it is an event only");
        assert_eq!(state.chain.proof, HistoryDigestChainHead::default());
        state.feature_level = feature_level::RECORDED;
        let mut link = state.chain.head;
        let first = state.chain.index + 1;
        for _ in 0..3 {
            let record = apply(&mut state, hand_edit()).remove(0);
            link = proof::link(&link, &proof::digest(&record.canonical));
            assert_eq!((state.chain.proof.first, state.chain.proof.head), (first, link));
        }
        let cut = |floor_index, floor_proof| {
            Body::Cut(TruncateHistoryProposal {
                floor_index,
                floor_proof,
                ..TruncateHistoryProposal::default()
            })
        };
        apply(&mut state, cut(first + 1, Some([7; 32])));
        assert_eq!(
            state.chain.proof,
            HistoryDigestChainHead { first: first + 1, begin: [7; 32], head: link }
        );
        apply(&mut state, cut(first + 2, None));
        assert_eq!(
            state.chain.proof,
            HistoryDigestChainHead::default(),
            "the next record begins a new one"
        );
        apply(&mut state, hand_edit());
        assert_eq!(state.chain.proof.first, first + 3);
    }

    #[test]
    fn job_record_has_log_indexes_and_access_rule() {
        let mut state = fixture::single_node_state();
        let call = JobSubmission { user: Arc::from("admin"), ..config_set_submission(&state) };
        apply(&mut state, Body::Submit(Box::new(call)));
        let begun = state.applied;
        let job = state.last_job;
        let late = crate::raft_proposal::CancelJobProposal {
            job,
            user: "admin".into(),
            time: Time(9),
            late: false,
        };
        let record = read(&apply(&mut state, Body::Cancel(late)).remove(0));
        assert_eq!(record["log"], json!([begun, begun + 1]));
        assert!(record["right"].is_string(), "{record}");
    }
}
