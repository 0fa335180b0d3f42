//! Apply: the one function that changes State.
//!
//! Apply depends only on the entry and State. It performs no I/O and returns effects instead. It
//! panics on an impossible state, because that means a bug or corruption, and a node that continued
//! would diverge. There is one file per kind of entry.

mod authentication_entries;
pub mod cluster_recovery;
mod config_change;
mod database_failover_step;
mod device_action;
mod feature_level_and_cluster_key;
mod history_audit_metadata;
mod history_truncation;
mod job_completion;
mod job_queue;
mod lease;
mod membership_change;
mod node_anomaly_notices;
mod node_audit_events;
mod node_command;
mod plan_and_confirm_checks;
pub mod read_job_retention;
mod signed_history_checkpoint;
mod single_entry_job;
pub mod tree_copies;

use crate::apply_effects::{ApplyResult, ClusterEvent, ClusterEventBody, RaftApplyEffect};
use crate::job::live::Job;
use crate::raft_proposal::{Body, Proposal, RaftProposalHeader};
use crate::replicated_state::State;
use serde::Serialize;
use std::sync::Arc;
use tiebeam_proto::record::{Archived, ChainLink, JobRecord, Mode};
use tiebeam_proto::{Kind, Stage, canonical, chain, time::Time};

/// The context of the entry being applied: its log position, its header and the effects so far.
pub(crate) struct ApplyContext {
    pub index: u64,
    pub term: u64,
    pub header: RaftProposalHeader,
    /// Whether history records list the raft log indexes of the entries that produced them.
    records_index: bool,
    effects: Vec<RaftApplyEffect>,
    events: u32,
}

impl ApplyContext {
    fn emit_event(&mut self, what: ClusterEventBody) {
        self.effects.push(RaftApplyEffect::Event(ClusterEvent {
            cursor: (self.index, self.events),
            body: what,
        }));
        self.events += 1;
    }

    /// Emits the event that a job reached `stage` at `time`.
    pub(crate) fn emit_stage_event(&mut self, record: &JobRecord, stage: Stage, time: Time) {
        self.emit_event(ClusterEventBody::Stage {
            job: record.job.clone(),
            name: record.name.clone(),
            user: record.user.clone(),
            stage,
            outcome: record.outcome.filter(|_| stage >= Stage::Finished),
            time,
        });
    }

    /// Emits the event that a command began or ended.
    pub(crate) fn emit_command_event(&mut self, job: &Job, key: &str, node: u32, result: &str) {
        self.emit_event(ClusterEventBody::Command {
            job: job.record.job.clone(),
            user: job.record.user.clone(),
            command: Arc::from(key),
            node,
            result: Arc::from(result),
        });
    }

    /// Emits the event of a new revision.
    pub(crate) fn emit_revision_event(&mut self, revision: u64, record: &JobRecord) {
        self.effects.push(RaftApplyEffect::Revision(revision));
        self.emit_event(ClusterEventBody::Config {
            revision,
            scope: crate::config::diff::common_ancestor(&record.change).into(),
            job: record.job.clone(),
            user: record.user.clone(),
        });
    }

    /// Wakes the master's job scheduler and the node's command agent, because new work may be due.
    pub(crate) fn wake_scheduler_and_agent(&mut self) {
        self.effects.push(RaftApplyEffect::Due);
    }
}

impl State {
    /// Applies the entry at `index`; `proposal` is `None` for an entry without content (a new
    /// leader's first). Panics if the entry is not the next one.
    pub fn apply(
        &mut self,
        index: u64,
        term: u64,
        proposal: Option<&Proposal>,
    ) -> (ApplyResult, Vec<RaftApplyEffect>) {
        let Some(proposal) = proposal else {
            self.advance_applied_index(index, term);
            return (ApplyResult::Done, vec![RaftApplyEffect::Due]);
        };
        let mut entry = self.begin_applying_entry(index, term, proposal.header);
        let result = self.apply_proposal_body(&mut entry, &proposal.body);
        self.archive_events(&mut entry);
        self.prune_expired_secrets();
        self.add_read_job_prune_checkpoint();
        (result, entry.effects)
    }

    fn advance_applied_index(&mut self, index: u64, term: u64) {
        assert_eq!(index, self.applied + 1, "entries are applied in order");
        assert!(term >= self.term, "terms never go down");
        self.applied = index;
        self.term = term;
    }

    fn begin_applying_entry(
        &mut self,
        index: u64,
        term: u64,
        header: RaftProposalHeader,
    ) -> ApplyContext {
        self.advance_applied_index(index, term);
        self.clock_us = self.clock_us.saturating_add(header.elapsed_us);
        self.evict_kept_secrets();
        self.wall = header.wall;
        let is_noted = self.is_audit_trail_enabled();
        ApplyContext {
            index,
            term,
            header,
            records_index: is_noted,
            effects: Vec::new(),
            events: 0,
        }
    }

    fn apply_proposal_body(&mut self, entry: &mut ApplyContext, body: &Body) -> ApplyResult {
        match body {
            Body::Submit(submission) => self.apply_submit(entry, submission),
            Body::RunOnce(run) => self.apply_single_entry_job(entry, run),
            Body::Schedule(schedule) => self.apply_start_waiting_job(entry, schedule),
            Body::Intent(intent) => self.apply_command_intent(entry, intent),
            Body::CommandEnded(ended) => self.apply_command_ended(entry, ended),
            Body::Finish(finish) => self.apply_job_finish(entry, finish),
            Body::Committed(committed) => self.apply_jobs_committed(entry, committed),
            Body::Cancel(cancel) => self.apply_cancel(entry, cancel),
            Body::Audit(facts) => self.apply_audit_records(entry, facts),
            Body::Revoke(revoke) => self.apply_revoke_token(entry, revoke),
            Body::Rehash(rehash) => self.apply_password_rehash(rehash),
            Body::Cut(cut) => self.apply_truncate_history(cut),
            Body::Recorded(recorded) => self.apply_memoized_job_value(recorded),
            Body::Member(step) => self.apply_member_status(entry, step),
            Body::Skipped(skipped) => self.apply_skipped_entry(entry, skipped),
            Body::Raise(raise) => self.apply_raise_feature_level(entry, raise),
            Body::Key(step) => self.apply_key_rotation(entry, step),
            Body::Ca(proposal) => self.apply_ca_rotation(proposal),
            Body::Notice(notice) => self.apply_clock_or_edit_notice(entry, notice),
            Body::Told(told) => self.apply_node_audit_events(entry, told),
            Body::Expire(expire) => self.apply_device_request_expiry(entry, expire),
            Body::Acquire(acquire) => self.apply_acquire_lock(acquire),
            Body::Enqueue(enqueue) => self.apply_enqueue_deferred(entry, enqueue),
            Body::Fed(fed) => self.apply_advance_feed_cursor(fed),
            Body::Database(step) => self.apply_database_failover_step(entry, step),
            Body::Checkpoint(signed) => self.apply_checkpoint(entry, signed),
            Body::Lease(proposal) => self.apply_lease(entry, proposal),
            Body::Code(attempt) => {
                self.apply_code_attempt(attempt);
                ApplyResult::Done
            }
            Body::TokenUsed(used) => {
                self.set_api_token_last_used(&used.id);
                ApplyResult::Done
            }
            Body::RewindSchedules(_) => {
                self.rewind_future_schedule_cursors();
                ApplyResult::Done
            }
        }
    }

    /// Appends a record to the hash chain, and emits the effect that writes it to the history.
    fn archive_record<T: Serialize>(
        &mut self,
        entry: &mut ApplyContext,
        record: &T,
        job: Option<Arc<JobRecord>>,
    ) {
        let canonical = canonical::of_sorted(record);
        if self.feature_level >= crate::feature_level::LARGE_CONFIG
            && job.as_ref().is_some_and(|it| it.result.result_revision.is_some())
        {
            self.tree_copies.record_bytes += canonical.len();
        }
        let previous = self.chain.head;
        let this = chain::hash(&previous, &canonical);
        self.chain.index += 1;
        self.chain.head = this;
        self.extend_digest_chain(&previous, &canonical);
        let link = ChainLink {
            index: self.chain.index,
            previous: chain::to_text(&previous),
            this: chain::to_text(&this),
        };
        let archived = Archived { link, canonical: canonical.into() };
        entry.effects.push(RaftApplyEffect::Archive(archived, job));
    }

    /// Archives a job that has reached its last stage. The job must have left `jobs` already.
    fn archive_job(
        &mut self,
        entry: &mut ApplyContext,
        mut record: Arc<JobRecord>,
    ) -> Arc<JobRecord> {
        assert!(record.outcome.is_some(), "only a job that ended is archived");
        // Make the job's result erasable, because it may quote command output, which can be erased
        // from the history. Only a field with a salt can be erased: such a field is hashed
        // separately, so removing it does not change the record's digest. The result reuses the
        // salt of the first command that has one. Commands have a salt from feature level 3 on.
        if let Some(salt) = record.commands.iter().find_map(|command| command.salt.clone()) {
            Arc::make_mut(&mut record).result.salt = Some(salt);
        }
        let has_values = record.kind == Kind::Modify || record.name.starts_with("config_");
        if has_values && self.feature_level >= crate::feature_level::NUMBER_TYPES {
            tiebeam_proto::whole_floats::mark_record(&mut record);
        }
        self.archive_record(entry, &*record, Some(record.clone()));
        if record.kind == Kind::Read {
            self.chain.reads += 1;
        }
        if record.mode == Mode::Scheduled {
            self.record_scheduled_run_outcome(&record);
        }
        record
    }

    /// Removes three kinds of expired data: token revocations, join tokens, and the inputs from
    /// which a secret in a job's output can be recomputed. At most four of each kind are removed,
    /// to bound the work per log entry.
    fn prune_expired_secrets(&mut self) {
        let clock = self.clock_us;
        let ended = self.revoked.iter().take(4).filter(|(_, end)| **end < clock);
        for token in ended.map(|(token, _)| token.clone()).collect::<Vec<_>>() {
            self.revoked.remove(&token);
        }
        let ended = self.join_tokens.iter().filter(|(_, token)| token.expires_us < clock).take(4);
        for token in ended.map(|(token, _)| token.clone()).collect::<Vec<_>>() {
            self.join_tokens.remove(&token);
        }
        let ended = self.derived.iter().take(4).filter(|(_, (end, _))| *end < clock);
        for job in ended.map(|(job, _)| *job).collect::<Vec<_>>() {
            self.derived.remove(&job);
        }
    }
}
