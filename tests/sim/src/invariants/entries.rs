//! Per-entry invariants, checked when an entry is first applied on any node, and again on every
//! other node and replay.

use super::super::clients::REGISTERS;
use super::super::ledger::{Ledger, StateFingerprint};
use super::super::linearizability::AppliedWrite;
use super::queue::jobs_wait_only_for_their_locks;
use super::{CheckResult, require};
use std::collections::BTreeSet;
use std::sync::LazyLock;
use tiebeam_core::apply_effects::{ApplyResult, ClusterEventBody, RaftApplyEffect};
use tiebeam_core::config::path::path;
use tiebeam_core::raft_proposal::{Body, JobSubmission, Proposal};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::record::Archived;
use tiebeam_proto::{Outcome, chain};
use tiebeam_replica::RaftLogEntry;

/// The registers, and where they are.
static REGISTER_PATHS: LazyLock<Vec<(&str, ConfigPath)>> = LazyLock::new(|| {
    let at = |name: &&'static str| Some((*name, ConfigPath::parse(name).ok()?));
    REGISTERS.iter().filter_map(at).collect()
});

/// An entry and what it did.
pub(in super::super) struct Applied<'a> {
    pub(in super::super) entry: &'a RaftLogEntry,
    pub(in super::super) proposal: Option<&'a Proposal>,
    pub(in super::super) before: &'a State,
    pub(in super::super) after: &'a State,
    pub(in super::super) answer: &'a ApplyResult,
    pub(in super::super) effects: &'a [RaftApplyEffect],
}

impl Applied<'_> {
    fn archived(&self) -> impl Iterator<Item = &Archived> {
        self.effects.iter().filter_map(|effect| match effect {
            RaftApplyEffect::Archive(archived, _) => Some(archived),
            _ => None,
        })
    }

    fn submission(&self) -> Option<&JobSubmission> {
        match &self.proposal?.body {
            Body::Submit(submission) => Some(submission),
            Body::RunOnce(run) => Some(&run.submission),
            _ => None,
        }
    }
}

/// Checks an applied entry. It may be new, or already applied by another node or before a restart.
pub(in super::super) fn after_entry(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    let place = Ledger::position(applied.entry.index);
    if place < ledger.entries.len() {
        return nodes_are_the_same(ledger, applied);
    }
    require(place == ledger.entries.len(), (18, "nodes_are_the_same"), || {
        format!("entry {} was applied before the ones below it", applied.entry.index)
    })?;
    revisions_increase_and_keep_their_hash(ledger, applied)?;
    job_ids_are_unique(ledger, applied)?;
    stages_never_go_back(ledger, applied)?;
    effects_happen_once(ledger, applied)?;
    cancels_are_definite(ledger, applied)?;
    records_follow_each_other(ledger, applied)?;
    nobody_does_what_they_may_not(applied)?;
    rollbacks_bring_no_login_back(applied)?;
    members_change_one_by_one(ledger, applied)?;
    no_job_waits_for_removed_node(applied)?;
    jobs_wait_only_for_their_locks(applied.after)?;
    record_intent(ledger, applied);
    record_writes(ledger, applied);
    ledger.entries.push(applied.entry.clone());
    ledger.prints.push(StateFingerprint::new(applied.after));
    Ok(())
}

/// Notes a command that may start from now on.
fn record_intent(ledger: &mut Ledger, applied: &Applied) {
    if let Some(Body::Intent(intent)) = applied.proposal.map(|proposal| &proposal.body)
        && matches!(applied.answer, ApplyResult::Done)
    {
        let name = (intent.job, intent.key.clone(), intent.node);
        ledger.intents.entry(name).or_insert(applied.entry.term);
    }
}

/// Notes what a new revision did to the registers.
fn record_writes(ledger: &mut Ledger, applied: &Applied) {
    let before = &applied.before.config;
    let after = &applied.after.config;
    if !ledger.watched || before.hash() == after.hash() {
        return;
    }
    for (name, at) in REGISTER_PATHS.iter() {
        if before.revision_at(at) == after.revision_at(at) {
            continue;
        }
        let revision = applied.after.revision;
        let value = after.redacted_value(at).and_then(|value| value["n"].as_u64());
        let written = AppliedWrite { value, revision };
        ledger.registers.entry(name).or_default().record_write(written);
    }
}

/// Check 3: revisions increase by one, and a revision's hash never changes.
fn revisions_increase_and_keep_their_hash(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    let before = applied.before;
    let after = applied.after;
    let name = (3, "revisions_increase_and_keep_their_hash");
    let hash = after.config.hash();
    let changed = hash != before.config.hash();
    let step = after.revision - before.revision;
    require(step == u64::from(step == 1) && (step == 1 || !changed), name, || {
        format!("entry {} went from {} to {}", after.applied, before.revision, after.revision)
    })?;
    let known = *ledger.revisions.entry(after.revision).or_insert(hash);
    require(known == hash, name, || format!("revision {} has two hashes", after.revision))
}

/// 4: no job id is given twice.
fn job_ids_are_unique(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    let (Some(_), ApplyResult::Job { id, .. }) = (applied.submission(), applied.answer) else {
        return Ok(());
    };
    let new = ledger.jobs.insert(id.clone());
    require(new, (4, "job_ids_are_unique"), || format!("{id} was given twice"))
}

/// 5: a job's stages go up, and nothing follows its last one.
fn stages_never_go_back(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    for effect in applied.effects {
        let RaftApplyEffect::Event(event) = effect else { continue };
        let ClusterEventBody::Stage { job, stage, .. } = &event.body else { continue };
        let known = ledger.stages.insert(job.to_string(), *stage);
        require(known.is_none_or(|known| known < *stage), (5, "stages_never_go_back"), || {
            format!("{job} went from {known:?} to {stage:?}")
        })?;
    }
    Ok(())
}

/// 6: one call, repeated under its request id or not, makes one job.
fn effects_happen_once(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    let (Some(submission), ApplyResult::Job { id, .. }) = (applied.submission(), applied.answer)
    else {
        return Ok(());
    };
    let Some(request) = &submission.request.request_id else { return Ok(()) };
    let whose = (submission.user.clone(), request.clone());
    let first = ledger.requests.insert(whose, id.clone());
    require(first.is_none(), (6, "effects_happen_once"), || {
        format!("request {request} made {id} after {first:?}")
    })
}

/// Check 10: the response to a cancel matches what happened to the job.
fn cancels_are_definite(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    let name = (10, "cancels_are_definite");
    if let (Some(Body::Cancel(cancel)), ApplyResult::Cancel(result)) =
        (applied.proposal.map(|proposal| &proposal.body), applied.answer)
    {
        if cancel.late {
            // No user requested this cancel. The job waited past its deadline, or has started
            // since.
            return require(*result == "too_late", name, || {
                format!("job {} was {result}", cancel.job)
            });
        }
        ledger.cancels.entry(cancel.job).or_insert(result);
        let runs = applied.before.running.contains(&cancel.job);
        let waits = applied.before.waiting.contains(&cancel.job);
        let right = match *result {
            "cancelled" => waits,
            "stopping" => runs,
            _ => !runs && !waits,
        };
        require(right, name, || format!("job {} was told {result}", cancel.job))?;
        if *result == "stopping" {
            ledger.stopped.entry(cancel.job).or_insert(applied.entry.index);
        }
        if *result == "cancelled" {
            let gone = !applied.after.jobs.contains_key(&cancel.job);
            let quiet = applied.after.revision == applied.before.revision;
            require(gone && quiet, name, || format!("job {} goes on", cancel.job))?;
        }
    }
    Ok(())
}

/// 11: records come in the order of the chain.
fn records_follow_each_other(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    for archived in applied.archived() {
        let previous = ledger.records.last().map(|last| last.link.this.clone());
        let previous = previous.unwrap_or_else(|| chain::to_text(&chain::GENESIS));
        let follows = archived.link.index == ledger.records.len() as u64 + 1
            && archived.link.previous == previous
            && chain::holds(&archived.link, &archived.canonical);
        require(follows, (11, "records_are_archived_once"), || {
            format!("record {} does not follow", archived.link.index)
        })?;
        ledger.records.push(archived.clone());
    }
    Ok(())
}

/// Check 14: a job that took effect was authorized for its user in the preceding State.
fn nobody_does_what_they_may_not(applied: &Applied) -> CheckResult {
    let Some(submission) = applied.submission() else { return Ok(()) };
    let ApplyResult::Job { record: Some(record), id } = applied.answer else { return Ok(()) };
    let may = applied.before.authorize(&submission.user, &submission.needs).is_ok();
    let declined = record.outcome == Some(Outcome::Declined);
    require(may || declined, (14, "nobody_does_what_they_may_not"), || {
        format!("{} did {id} ({})", submission.user, submission.name)
    })
}

/// 18: an entry that is applied on another node, or again, is the same entry, and leads to the same
/// State and records.
fn nodes_are_the_same(ledger: &Ledger, applied: &Applied) -> CheckResult {
    let index = applied.entry.index;
    let name = (18, "nodes_are_the_same");
    let first = &ledger.entries[Ledger::position(index)];
    require(first == applied.entry, name, || format!("entry {index} is another one now"))?;
    require(ledger.fingerprint(index) == Some(StateFingerprint::new(applied.after)), name, || {
        format!("entry {index} led to another State")
    })?;
    for archived in applied.archived() {
        let first = ledger.records.get(archived.link.index as usize - 1);
        require(first == Some(archived), name, || {
            format!("record {} is another one now", archived.link.index)
        })?;
    }
    Ok(())
}

/// Invariants 23 and 24: only members propose, membership changes by one member at a time, and at
/// least one voter remains.
fn members_change_one_by_one(ledger: &mut Ledger, applied: &Applied) -> CheckResult {
    let before = applied.before;
    let after = applied.after;
    if let Some(proposal) = applied.proposal {
        let node = proposal.header.proposer;
        require(before.members.contains_key(&node), (23, "removed_is_out"), || {
            format!("entry {} was proposed by node {node}, no member", applied.entry.index)
        })?;
    }
    if before.members.ptr_eq(&after.members) {
        return Ok(());
    }
    let roles = |state: &State| -> BTreeSet<(u64, bool)> {
        state.members.values().map(|member| (member.raft_id, member.voter)).collect()
    };
    let old = roles(before);
    let new = roles(after);
    let moved: BTreeSet<u64> = old.symmetric_difference(&new).map(|(raft, _)| *raft).collect();
    let votes = new.iter().any(|(_, votes)| *votes);
    require(moved.len() <= 1 && votes, (24, "quorum_is_not_given_away"), || {
        format!("entry {} made {old:?} {new:?}", applied.entry.index)
    })?;
    let seated = new.iter().filter(|(raft, votes)| *votes && !old.contains(&(*raft, true)));
    ledger.seated.extend(seated.map(|(raft, _)| (*raft, applied.entry.index)));
    Ok(())
}

/// Check 8: no job waits for a command on a removed node. Such a command has ended, possibly
/// with an unknown result.
fn no_job_waits_for_removed_node(applied: &Applied) -> CheckResult {
    let after = applied.after;
    for job in after.running.iter().filter_map(|sequence| after.jobs.get(sequence)) {
        let gone = job.unfinished_commands().find(|open| !after.members.contains_key(&open.node));
        require(gone.is_none(), (8, "commands_start_once"), || {
            let id = &job.record.job;
            let node = gone.map(|open| open.node);
            format!("{id} waits for a command on node {node:?}, which is no member")
        })?;
    }
    Ok(())
}

/// Check 22: a rollback never re-enables a user or restores a password.
fn rollbacks_bring_no_login_back(applied: &Applied) -> CheckResult {
    let name = (22, "rollbacks_bring_no_login_back");
    if applied.submission().is_none_or(|submission| &*submission.name != "config_rollback") {
        return Ok(());
    }
    for user in users(applied.after) {
        let back = applied.after.is_user_enabled(&user) && !applied.before.is_user_enabled(&user);
        require(!back, name, || format!("{user} can log in again"))?;
    }
    for (user, credential) in &applied.after.credentials {
        let same = applied.before.credentials.get(user) == Some(credential);
        require(same, name, || format!("{user} has another password"))?;
    }
    Ok(())
}

fn users(state: &State) -> Vec<String> {
    let at: ConfigPath = path(&["users"]);
    let users = state.config.redacted_value(&at);
    let names = users.as_ref().and_then(|users| users.as_object());
    names.into_iter().flatten().map(|(name, _)| name.clone()).collect()
}
