//! Restarts a cluster as a single node, from the replicated state of the last surviving voter
//! (`tiebeamd recover`) or of a backup (`tiebeamd restore`).
//!
//! The restart changes the state as a log entry would, but runs once and outside any raft log. The
//! caller writes the resulting state into the first snapshot of a new log.
//!
//! Ids and revisions jump to the next multiple of [`GAP`]. The jump avoids reusing numbers that the
//! lost members, or the cluster after the backup, may have issued. The history gets a job record
//! for the restart. That record holds the configuration diff across the jump, so that older
//! revisions can still be reconstructed from diffs.

use super::ApplyContext;
use crate::apply_effects::{ApplyResult, RaftApplyEffect};
use crate::config::path::{ConfigPath, path};
use crate::config::tree::{ConfigTree, Hash, TreeError, sealed_secret_digest};
use crate::job::live::Job;
use crate::membership::RaftId;
use crate::raft_proposal::{
    FinishJobProposal, JobFunctionResult, JobSubmission, MarkJobsCommittedProposal,
    RaftProposalHeader, SkippedRaftEntryPlaceholder,
};
use crate::recovery::Recovery;
use crate::replicated_state::{Member, State};
use crate::unconfirmed_changes::UnconfirmedChange;
use crate::{config, feature_level, feed_cursor, schedules};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_proto::outcome::Move;
use tiebeam_proto::record::{Archived, AuditRecord, FORMAT, Mode, NodesApplied, RequestFacts};
use tiebeam_proto::{Kind, Outcome, Stage, time::Time};

/// After a restore or recovery, ids and revisions continue at the next multiple of this number.
/// No cluster uses a billion of them between a backup and its restore, so none of that time is
/// reused. Two restores of one backup continue at the same number, and so repeat each other's.
pub const GAP: u64 = 1_000_000_000;

const PAUSED_SECTIONS: [&str; 2] = [schedules::SECTION, feed_cursor::SECTION];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterRecoveryKind {
    /// The quorum is permanently lost, and this node continues alone with all its data. Unfinished
    /// jobs are kept, and the next master resumes them.
    Recovered,
    /// A backup was restored on another machine, so the results of the commands that were running
    /// are unknown.
    Restored,
}

/// The parameters for restarting a cluster after a recovery or restore: its only member, and the
/// details for the history record.
#[derive(Clone, Debug)]
pub struct ClusterRecoveryParams {
    pub cause: ClusterRecoveryKind,
    /// A term higher than any in the log.
    pub term: u64,
    /// The member's node id.
    pub node: u32,
    /// The member's name.
    pub name: String,
    /// The member's advertised `host:port`.
    pub address: String,
    /// SHA-256 of the member's public key.
    pub key_hash: String,
    /// The operating system user who ran the recovery or restore.
    pub by: String,
    /// The current wall-clock time.
    pub wall: Time,
    /// The reason to store in the record.
    pub reason: String,
    /// Additional parameters to store in the history record of the recovery or restore.
    pub facts: Map<String, Value>,
    /// Set if older history records are lost. It holds the index of the oldest remaining record,
    /// and the hash that precedes that record in the history's hash chain.
    pub floor: Option<(u64, Hash)>,
    /// Whether to remove encrypted secrets, because their keys are not available.
    pub drop_secrets: bool,
}

impl ClusterRecoveryKind {
    /// The job name under which the recovery or restore appears in the history.
    pub fn job_name(self) -> &'static str {
        match self {
            ClusterRecoveryKind::Recovered => "cluster_recover",
            ClusterRecoveryKind::Restored => "cluster_restore",
        }
    }
}

/// The next multiple of [`GAP`] above `last`.
fn next_id_after_gap(last: u64) -> u64 {
    (last / GAP + 1) * GAP
}

impl State {
    /// Turns this State into the first State of a new incarnation with one member. Returns the
    /// records to append to the history.
    ///
    /// # Errors
    /// The member's entry cannot be written to the configuration. State is then unchanged.
    pub fn reset_to_single_node_cluster(
        &mut self,
        new: &ClusterRecoveryParams,
    ) -> Result<Vec<Archived>, TreeError> {
        let revision = next_id_after_gap(self.revision);
        let recovery = Recovery::of(self, new.cause == ClusterRecoveryKind::Restored);
        let config = self.build_recovered_cluster_config(new, &recovery, revision)?;
        let header = RaftProposalHeader { wall: new.wall, elapsed_us: 0, proposer: new.node };
        // Jump the applied log index to the next multiple of `GAP`, so that the indexes of lost log
        // entries are not reused. Event cursors contain a log index. A subscriber with a cursor
        // from before the recovery thus detects that it missed events.
        self.applied = next_id_after_gap(self.applied) - 1;
        let mut entry = self.begin_applying_entry(self.applied + 1, new.term, header);
        if let Some((index, previous)) = new.floor {
            (self.chain.floor_index, self.chain.floor_previous) = (index, previous);
            self.chain.truncate_digest_chain(index, None);
        }
        self.mark_dropped_node_commands_lost(&mut entry, new);
        self.end_jobs_after_recovery(&mut entry, new);
        if self.feature_level >= feature_level::LEASES {
            self.commit_leases(&mut entry, self.leases_after_recovery(new.drop_secrets));
        }
        let mut job = self.create_recovery_or_restore_job(new);
        entry.add_log_index_to_job_record(&mut job);
        job.record_mut().change =
            config::diff::diff_trees(&self.config, &config, &ConfigPath::root()).into();
        job.record_mut().result.result_revision = Some(revision);
        (self.config, self.revision) = (config, revision);
        self.make_node_sole_voter(new, entry.index);
        self.hold_databases_after_recovery();
        self.recovery = Recovery { job: self.last_job, time: Some(new.wall), ..recovery };
        self.recovery.forget_joined_nodes(&self.config);
        self.prune_rollouts();
        self.drop_plans_and_unsafe_reverts(new);
        self.retain_config_for_archive(revision);
        let record = self.archive_job(&mut entry, job.record);
        self.archive_full_config(&mut entry, &record, new.wall);
        let archived = |effect| match effect {
            RaftApplyEffect::Archive(archived, _) => Some(archived),
            _ => None,
        };
        Ok(entry.effects.into_iter().filter_map(archived).collect())
    }

    /// Builds the new incarnation's configuration, which lists only this node.
    fn build_recovered_cluster_config(
        &self,
        new: &ClusterRecoveryParams,
        recovery: &Recovery,
        revision: u64,
    ) -> Result<ConfigTree, TreeError> {
        let mut config = self.config.clone();
        for node in self
            .config_section_keys("nodes")
            .into_iter()
            .filter(|node| *node != new.node.to_string())
        {
            config = config.without_path(&path(&["nodes", &node]), revision)?;
        }
        let own = State::node_path(new.node);
        let entry = match (new.cause, self.config.redacted_value(&own)) {
            (ClusterRecoveryKind::Recovered, Some(mut entry)) => {
                entry["role"] = json!("voter");
                entry
            }
            _ => json!({
                "id": new.node,
                "name": new.name,
                "address": new.address,
                "role": "voter",
                "labels": recovery.labels_of(new.node, &new.name),
                "affinity": 1,
                "added": new.wall,
            }),
        };
        config = config.set(&own, &entry, revision)?;
        if new.drop_secrets {
            for at in encrypted_secret_paths(&config) {
                config = config.without_path(&at, revision)?;
            }
        }
        if new.cause == ClusterRecoveryKind::Restored {
            // Bump the revision of every user's entry, which invalidates the user's bearer tokens.
            // A token that was revoked after the backup was made would otherwise be valid again.
            for user in self.config_section_keys("users") {
                config = config.bump_revision_at(&path(&["users", &user]), revision)?;
            }
            // The restored cluster may be a test copy, which must neither run the original's
            // scheduled jobs nor page its people.
            for section in PAUSED_SECTIONS {
                for name in self.config_section_keys(section) {
                    config =
                        config.set(&path(&[section, &name, "paused"]), &json!(true), revision)?;
                }
            }
        }
        Ok(config)
    }

    /// Drops all saved dry-run plans. A plan may be applied only once, and a log entry that is now
    /// lost may have applied it already.
    ///
    /// Also cancels unsafe automatic reverts of changes that await confirmation. A revert is unsafe
    /// if it would resume what the restore has paused, or bring back a secret whose
    /// encryption key is missing.
    fn drop_plans_and_unsafe_reverts(&mut self, new: &ClusterRecoveryParams) {
        self.plans.clear();
        if new.drop_secrets {
            self.kept_secrets = Default::default();
        }
        let is_restored = new.cause == ClusterRecoveryKind::Restored;
        let can_revert = |(_, change): &(u64, UnconfirmedChange)| {
            let resumes = is_restored && change.overlapping_path(PAUSED_SECTIONS).is_some();
            let lacks_key = new.drop_secrets && change.old_values_contain_secrets();
            !resumes && !lacks_key
        };
        self.unconfirmed = self.unconfirmed.clone().into_iter().filter(can_revert).collect();
    }

    fn config_section_keys(&self, section: &str) -> Vec<String> {
        self.config.children(&[section]).map(|(name, _)| name.to_string()).collect()
    }

    /// Marks the commands that jobs ran on the dropped members as lost, which means that their
    /// results will never be reported. A node that rejoins under the same id does not know these
    /// commands. After a restore, this applies to the commands of all nodes.
    fn mark_dropped_node_commands_lost(
        &mut self,
        entry: &mut ApplyContext,
        new: &ClusterRecoveryParams,
    ) {
        let jobs = self.running.iter().filter_map(|job| self.jobs.get(job));
        let running = jobs.flat_map(|job| job.commands.iter().map(|command| command.node));
        let doubts =
            self.doubts.values().flat_map(|doubt| doubt.commands.iter().map(|(_, of)| *of));
        let nodes: BTreeSet<u32> = running.chain(doubts).collect();
        for node in nodes {
            if new.cause == ClusterRecoveryKind::Restored || node != new.node {
                self.mark_node_commands_lost(entry, node);
            }
        }
    }

    /// Ends the jobs that cannot continue after a recovery or restore. Jobs that only wait for
    /// other nodes to apply their change move to the stage `committed` immediately. After a
    /// restore, waiting jobs are also cancelled, and running jobs end as indeterminate.
    fn end_jobs_after_recovery(&mut self, entry: &mut ApplyContext, new: &ClusterRecoveryParams) {
        let time = new.wall;
        let jobs = self.uncommitted.iter().copied().collect();
        let applied = vec![new.node];
        self.apply_jobs_committed(
            entry,
            &MarkJobsCommittedProposal { jobs, time, applied, pending: Vec::new() },
        );
        let is_restored = new.cause == ClusterRecoveryKind::Restored;
        for sequence in self.waiting.clone().union(self.deferred.clone()) {
            let why = if is_restored {
                "it waited when the backup was made that was restored now"
            } else if self.jobs[&sequence].is_automatic_rollout() {
                "rollouts are held after a recovery"
            } else {
                continue;
            };
            let mut job = self.take_waiting_job(sequence);
            job.advance_stage(Move::Refuse, time).expect("a waiting job can be refused");
            job.set_outcome(Outcome::Cancelled, Some(why.to_owned()));
            entry.add_log_index_to_job_record(&mut job);
            self.archive_job(entry, job.record);
        }
        for job in self.running.clone().into_iter().filter(|_| is_restored) {
            let why = "it ran when the backup was made that was restored now";
            let plan = JobFunctionResult::unsuccessful(self.revision, Outcome::Indeterminate, why);
            self.apply_job_finish(
                entry,
                &FinishJobProposal { job, plan, executed: None, finished: time },
            );
        }
    }

    /// Creates the job that records the recovery or restore in the history. The caller adds the
    /// configuration diff.
    fn create_recovery_or_restore_job(&mut self, new: &ClusterRecoveryParams) -> Job {
        self.last_job = next_id_after_gap(self.last_job);
        let dropped: Vec<u32> =
            self.members.keys().copied().filter(|node| *node != new.node).collect();
        let mut parameters = new.facts.clone();
        parameters.insert("by".into(), json!(new.by));
        parameters.insert("dropped".into(), json!(dropped));
        parameters.insert("incarnation".into(), json!(self.cluster.incarnation + 1));
        parameters.insert("node".into(), json!(new.node));
        let submission = JobSubmission {
            start: None,
            controls: None,
            name: new.cause.job_name().into(),
            kind: Kind::Modify,
            user: "root".into(),
            credential_revision: self.user_entry_revision("root").unwrap_or_default(),
            reason: Some(new.reason.clone()),
            mode: Mode::Immediate,
            parameters: Arc::new(parameters),
            nonce: None,
            inputs: None,
            request: Arc::new(RequestFacts {
                peer: format!("offline:{}:{}", new.node, new.by),
                protocol: RequestFacts::INTERNAL.to_owned(),
                ..RequestFacts::default()
            }),
            request_key: None,
            needs: Arc::default(),
            locks: Arc::default(),
            master: new.node,
            term: new.term,
            deadline_us: 0,
            submitted: new.wall,
        };
        let mut job = Job::from_submission(&submission, self.last_job, self.clock_us);
        job.record_mut().scheduling.base_revision = self.revision;
        for step in [Move::Accept, Move::Begin, Move::End { revision: true }, Move::Commit] {
            job.advance_stage(step, new.wall).expect("a job goes through its stages");
        }
        assert_eq!(job.stage, Stage::Committed, "it is final");
        job.set_outcome(Outcome::Ok, None);
        job.record_mut().nodes =
            Some(NodesApplied { applied: vec![new.node], ..NodesApplied::default() });
        job
    }

    /// Makes the node the only voter. Each former member's incarnation number, which is part of its
    /// raft id, is retained permanently, so that none can rejoin under its old raft id.
    fn make_node_sole_voter(&mut self, new: &ClusterRecoveryParams, index: u64) {
        let raft_id = self.next_raft_id(new.node);
        for (node, member) in &self.members {
            let last = self.incarnations.get(node).copied().unwrap_or_default();
            self.incarnations.insert(*node, last.max(RaftId(member.raft_id).incarnation()));
        }
        self.incarnations.insert(new.node, RaftId(raft_id).incarnation());
        let key_hash = new.key_hash.clone();
        let member = Member { raft_id, key_hash, voter: true, joining: false, since: index };
        self.members = std::iter::once((new.node, member)).collect();
        // Drop the tokens with which new nodes join. Each token pins the cluster's CA certificate,
        // and that certificate may be different after a recovery or restore.
        self.join_tokens = imbl::OrdMap::new();
        if new.cause == ClusterRecoveryKind::Restored {
            // Drop the users' one-time secrets. A secret that was used after the backup was made is
            // still unused in the restored state, and could otherwise be used a second time.
            self.drop_one_time_secrets();
            self.derived = imbl::OrdMap::new();
        }
        // Drop the permits (delegated rights) that have an expiry or a use limit, because they
        // could grant more than was intended. The clock by which they expire stood still while the
        // cluster was down, and some of their uses may have been in lost log entries.
        self.permits.issued.retain(|one| one.expires_us.or(one.uses).is_none());
        // Clear the members' reported feature levels, their clock offsets and the status of the
        // cluster key rotation. They describe the old membership, and this node is now the only
        // member.
        self.supported = imbl::OrdMap::new();
        self.clocks = imbl::OrdMap::new();
        self.shared_key = crate::replicated_state::ClusterKeyStatus::default();
        // Each node queues its audit events and logins in a local file, and `told` stores how far
        // each file has been copied into the history. Keep this node's position, so that its events
        // are not recorded twice, and drop the others.
        let own = self.told.get(&new.node).cloned();
        self.told = own.into_iter().map(|cursor| (new.node, cursor)).collect();
        // Increment the cluster's incarnation number but keep its id, because users' client
        // certificates contain that id. Former members cannot reconnect despite the unchanged id,
        // because their public keys and raft ids are no longer in the member list.
        self.cluster.incarnation += 1;
    }
}

impl State {
    /// Records that an entry was skipped because no node could apply it. The record depends only on
    /// the entry, so it is the same on all nodes.
    pub(super) fn apply_skipped_entry(
        &mut self,
        entry: &mut ApplyContext,
        skipped: &SkippedRaftEntryPlaceholder,
    ) -> ApplyResult {
        let SkippedRaftEntryPlaceholder { number, digest } = skipped;
        let fact = AuditRecord {
            audit: "entry_skipped".to_owned(),
            count: 1,
            format: FORMAT,
            object: Some(format!("entry {}, proposal {number}, sha256:{digest}", entry.index)),
            time: entry.header.wall,
            user: Some("root".to_owned()),
            ..AuditRecord::default()
        };
        self.archive_record(entry, &fact, None);
        ApplyResult::Done
    }
}

/// The paths of all encrypted secrets. The TLS certificate is included with its key, because it
/// cannot be served without the key.
fn encrypted_secret_paths(config: &ConfigTree) -> Vec<ConfigPath> {
    let mut found = config.leaves_where(&|value| sealed_secret_digest(value).is_some());
    if found.contains(&path(&["ssl", "key"])) {
        let parts = ["certificate", "authority"].map(|name| path(&["ssl", name]));
        found.extend(parts.into_iter().filter(|at| config.get(at).is_some()));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tree::encode_sealed_secret;
    use crate::fixture::{
        apply_next_entry, command_intent_entry, config_set_submission, single_node_state,
    };
    use crate::raft_proposal::{Body, PlannedStateWrite, StartWaitingJobProposal};
    use tiebeam_proto::chain::{self, Head};
    use tiebeam_proto::record::JobRecord;

    fn new_incarnation(cause: ClusterRecoveryKind, node: u32) -> ClusterRecoveryParams {
        ClusterRecoveryParams {
            cause,
            term: 9,
            node,
            name: format!("n{node}"),
            address: format!("127.0.0.{node}:20003"),
            key_hash: "sha256:cc".into(),
            by: "alice".into(),
            wall: Time(77),
            reason: "why".into(),
            facts: Map::new(),
            floor: None,
            drop_secrets: false,
        }
    }

    /// Builds a State with three members and three jobs: one waiting, one running and one
    /// uncommitted.
    fn three_member_state() -> State {
        let mut state = single_node_state();
        for node in [12, 13] {
            let entry = json!({"id": node, "name": format!("n{node}"), "role": "voter"});
            state.config = state.config.set(&State::node_path(node), &entry, 1).unwrap();
            let raft_id = u64::from(node) << 16 | 4;
            let key_hash = "bb".into();
            let member = Member { raft_id, key_hash, voter: true, joining: false, since: 1 };
            state.members.insert(node, member);
        }
        let mut call = config_set_submission(&state);
        call.inputs = Some("sealed".into());
        for _ in 0..2 {
            apply_next_entry(&mut state, Body::Submit(call.clone().into()));
        }
        apply_next_entry(
            &mut state,
            Body::Schedule(StartWaitingJobProposal { job: 1, time: Time(5) }),
        );
        let value = json!(5);
        let plan = JobFunctionResult {
            error: None,
            writes: vec![PlannedStateWrite::Set { path: "app/n".into(), value }],
            ..JobFunctionResult::unsuccessful(1, Outcome::Ok, "")
        };
        let run = crate::raft_proposal::SingleEntryJobProposal {
            submission: call,
            plan,
            times: Default::default(),
        };
        apply_next_entry(&mut state, Body::RunOnce(run.into()));
        assert_eq!((state.running.len(), state.waiting.len(), state.uncommitted.len()), (1, 1, 1));
        state
    }

    fn read(records: &[Archived]) -> Vec<Value> {
        records.iter().map(|one| serde_json::from_slice(&one.canonical).unwrap()).collect()
    }

    #[test]
    fn recovery_drops_only_the_other_members() {
        let mut state = three_member_state();
        let before = state.clone();
        let mut head = Head { index: state.chain.index, hash: state.chain.head };
        let records = state
            .reset_to_single_node_cluster(&new_incarnation(ClusterRecoveryKind::Recovered, 12))
            .unwrap();
        for record in &records {
            assert_eq!(record.link, head.extend(&record.canonical), "the chain goes on");
        }
        assert_eq!((head.index, head.hash), (state.chain.index, state.chain.head));
        assert_eq!(state.members.keys().copied().collect::<Vec<_>>(), [12]);
        assert_eq!(state.members[&12].raft_id, 12 << 16 | 5);
        assert_eq!(state.next_raft_id(13), 13 << 16 | 5, "13 never comes back as it was");
        assert_eq!(state.next_raft_id(11), 11 << 16 | 2);
        assert_eq!((state.revision, state.last_job, state.cluster.incarnation), (GAP, GAP, 2));
        assert_eq!((state.applied, state.term), (GAP, 9), "behind every lost event");
        assert_eq!((state.running.len(), state.waiting.len()), (1, 1), "jobs go on");
        let records = read(&records);
        let names: Vec<_> = records.iter().map(|r| r["name"].as_str().unwrap_or("tree")).collect();
        assert_eq!(names, ["config_set", "cluster_recover", "tree"]);
        assert_eq!(records[0]["nodes"]["applied"], json!([12]));
        let record: JobRecord = serde_json::from_value(records[1].clone()).unwrap();
        assert_eq!(*record.job, format!("12.{GAP}"));
        assert_eq!(record.parameters["dropped"], json!([11, 13]));
        let back = config::diff::config_before_changes(&state.config, &record.change, 3).unwrap();
        assert_eq!(back.hash(), before.config.hash(), "old revisions are read through the gap");
    }

    /// A node that rejoins under a lost node's id must not rerun that node's command. Its empty
    /// journal also must not count as proof that the command never ran.
    #[test]
    fn commands_of_lost_members_are_lost_with_them() {
        let mut state = three_member_state();
        for node in [12, 13] {
            apply_next_entry(&mut state, command_intent_entry(node));
        }
        let ends = |state: &State| -> Vec<(bool, bool)> {
            state.jobs[&1].commands.iter().map(|command| (command.ended, command.lost)).collect()
        };
        assert_eq!(ends(&state), [(false, false), (false, false)]);
        let mut recovered = state.clone();
        recovered
            .reset_to_single_node_cluster(&new_incarnation(ClusterRecoveryKind::Recovered, 12))
            .unwrap();
        assert_eq!(ends(&recovered), [(false, false), (true, true)], "12 has its journal");
        state
            .reset_to_single_node_cluster(&new_incarnation(ClusterRecoveryKind::Restored, 12))
            .unwrap();
        let doubt = state.doubts.values().next().expect("the job ended without a known end");
        assert_eq!((doubt.commands.len(), &doubt.gone[..]), (2, &[12, 13][..]));
    }

    #[test]
    fn restore_ends_live_jobs_and_reuses_no_id() {
        let mut state = three_member_state();
        let key = encode_sealed_secret("sealed1.1.x", "sha256:aa");
        for at in ["ssl/key", "app/password"] {
            state.config = state.config.set(&ConfigPath::parse(at).unwrap(), &key, 2).unwrap();
        }
        let at = path(&["ssl", "certificate"]);
        state.config = state.config.set(&at, &json!("PEM"), 2).unwrap();
        let request = ClusterRecoveryParams {
            drop_secrets: true,
            ..new_incarnation(ClusterRecoveryKind::Restored, 31)
        };
        let records = read(&state.reset_to_single_node_cluster(&request).unwrap());
        assert_eq!((state.jobs.len(), state.doubts.len()), (0, 0));
        let outcomes: Vec<_> = records.iter().filter_map(|r| r["outcome"].as_str()).collect();
        assert_eq!(outcomes, ["ok", "cancelled", "indeterminate", "ok"]);
        assert!(
            encrypted_secret_paths(&state.config).is_empty() && state.config.get(&at).is_none()
        );
        assert_eq!(state.config.redacted_value(&path(&["app"])), Some(json!({"n": 5})));
        let own = state.config.redacted_value(&State::node_path(31)).unwrap();
        assert_eq!((&own["name"], &own["role"]), (&json!("n31"), &json!("voter")));
        assert!(state.bases.is_empty() && state.locks_held == Default::default());
        // A second restore leaves the next gap.
        state
            .reset_to_single_node_cluster(&new_incarnation(ClusterRecoveryKind::Restored, 31))
            .unwrap();
        assert_eq!((state.revision, state.last_job), (2 * GAP, 2 * GAP));
        assert_eq!(state.members[&31].raft_id, 31 << 16 | 2);
        let decoded =
            crate::state_snapshot::decode(&crate::state_snapshot::encode(&state)).unwrap();
        assert_eq!(decoded, state);
        assert_ne!(chain::to_text(&state.chain.head), chain::to_text(&chain::GENESIS));
    }
}
