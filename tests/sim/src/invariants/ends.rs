//! Global invariants, checked periodically during a run and on every node at its end.

use super::super::apply::apply_entry;
use super::super::history::{self, HashedRecord};
use super::super::ledger::Ledger;
use super::super::linearizability::ObservedCall;
use super::{CheckResult, job_records, require};
use memchr::memmem;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::{State, state_snapshot as state_bytes};
use tiebeam_proto::chain::Head;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{Outcome, Stage};
use tiebeam_replica::io_traits::memory_disk::MemDisk;

/// All secrets of the simulation begin like this.
const SECRET: &[u8] = b"canary";

/// Checks the invariants that can be checked while the nodes run.
pub(in super::super) fn check_running<'a>(
    ledger: &mut Ledger,
    disks: impl Iterator<Item = &'a MemDisk>,
) -> CheckResult {
    for disk in disks {
        no_secret_in_new_writes(ledger, disk)?;
    }
    chain_is_intact(ledger)
}

/// Final check of one node, which must be healed, fully applied and have its history synced.
pub(in super::super) fn check_node_at_end(
    ledger: &mut Ledger,
    disk: &MemDisk,
    state: &State,
) -> CheckResult {
    secrets_are_nowhere(ledger, disk)?;
    let (stored, head) = history::read_all(disk);
    records_are_archived_once(ledger, &stored, head, state)?;
    let digest = state.state_digest();
    let first = *ledger.digest.get_or_insert(digest);
    require(first == digest, (18, "nodes_are_the_same"), || {
        format!("two nodes differ at entry {}", state.applied)
    })
}

/// Final check of the run, after all nodes were found equal.
pub(in super::super) fn check_run_at_end(ledger: &mut Ledger, state: &State) -> CheckResult {
    check_running(ledger, std::iter::empty())?;
    for (path, history) in &mut ledger.registers {
        require_linearizable(path, history.check_window())?;
    }
    let records = job_records(ledger.records.iter().map(|record| &*record.canonical));
    every_job_has_one_record(ledger, &records)?;
    acknowledged_changes_survive(ledger, &records, state)?;
    failures_change_nothing(ledger, &records)?;
    cancels_match_outcomes(ledger, &records)?;
    replay_matches_state(ledger, state)?;
    let unfinished = ledger.stages.iter().find(|(_, stage)| **stage < Stage::Finished);
    require(unfinished.is_none(), (7, "jobs_end_in_time"), || format!("{unfinished:?}"))
}

/// Check 1: every acknowledged change is in the history with the same job, revision and hash.
pub(super) fn acknowledged_changes_survive(
    ledger: &Ledger,
    records: &[JobRecord],
    state: &State,
) -> CheckResult {
    let name = (1, "acknowledged_changes_survive");
    let by_job: BTreeMap<&str, &JobRecord> =
        records.iter().map(|record| (&*record.job, record)).collect();
    for ack in &ledger.acknowledged {
        let record = by_job.get(ack.job.as_str());
        let same = record.is_some_and(|record| {
            record.outcome == Some(ack.outcome) && record.result.result_revision == ack.revision
        });
        require(same, name, || format!("told {ack:?}, kept {record:?}"))?;
        let Some(revision) = ack.revision else { continue };
        let stored = ledger.revisions.get(&revision).copied();
        require(ack.hash == stored && revision <= state.revision, name, || {
            format!("revision {revision} of {} is not what was acknowledged", ack.job)
        })?;
    }
    Ok(())
}

/// Check 2: the calls on a register are linearizable. Checked whenever a call on it ends and no
/// other is in flight.
pub(in super::super) fn registers_are_linearizable(
    ledger: &mut Ledger,
    path: &'static str,
    ended: Option<ObservedCall>,
) -> CheckResult {
    require_linearizable(path, ledger.registers.entry(path).or_default().end_call(ended))
}

fn require_linearizable(path: &str, judged: Result<(), String>) -> CheckResult {
    let name = (2, "registers_are_linearizable");
    judged.or_else(|why| require(false, name, || format!("{path}: {why}")))
}

/// Check 6: an unsuccessful job changed nothing. A job may be indeterminate only if it ran
/// commands and the result of one was unknown.
pub(super) fn failures_change_nothing(ledger: &Ledger, records: &[JobRecord]) -> CheckResult {
    let name = (6, "effects_happen_once");
    for record in records {
        let doubt = record.outcome == Some(Outcome::Indeterminate);
        // The last command may have ended between the decision and its entry.
        let evidence = record.commands.iter().any(|command| command.name != "config_change");
        // Only scripted scenarios change a job's code.
        let text = record.result.result_desc.as_deref().unwrap_or_default();
        let same = !ledger.watched || !text.contains("code changed");
        require((!doubt || evidence) && same, name, || {
            format!("{} is in doubt: {text}", record.job)
        })?;
        let quiet = record.outcome == Some(Outcome::Ok) || record.result.result_revision.is_none();
        require(quiet, name, || format!("{} failed and changed", record.job))?;
        for command in record.commands.iter().filter(|command| command.result == "ok") {
            let sequence =
                tiebeam_core::job::live::parse_job_id(&record.job).map_or(0, |(_, at)| at);
            let key = (sequence, command.name.clone(), command.node);
            let ran = command.name == "config_change" || ledger.started.contains(&key);
            require(ran, name, || format!("{key:?} is said to have run and has not"))?;
        }
        for command in record.commands.iter().filter(|command| command.is_definite()) {
            let sequence =
                tiebeam_core::job::live::parse_job_id(&record.job).map_or(0, |(_, at)| at);
            let key = (sequence, command.name.clone(), command.node);
            let known = ledger.ended.get(&key).copied();
            let so = !ledger.started.contains(&key) || known == Some(command.result.as_str());
            require(so, name, || {
                format!("{key:?} is said to be {}, it ended {known:?}", command.result)
            })?;
        }
    }
    Ok(())
}

/// Check 10: a job reported as `cancelled` ended so and ran nothing, a job reported as
/// `stopping` has an outcome, and no job is cancelled without a request.
pub(super) fn cancels_match_outcomes(ledger: &Ledger, records: &[JobRecord]) -> CheckResult {
    let name = (10, "cancels_are_definite");
    let sequence =
        |record: &JobRecord| tiebeam_core::job::live::parse_job_id(&record.job).map(|id| id.1);
    let ended: BTreeMap<u64, &JobRecord> =
        records.iter().filter_map(|record| Some((sequence(record)?, record))).collect();
    for (job, result) in &ledger.cancels {
        let record = ended.get(job);
        let cancelled = |record: &&&JobRecord| record.outcome == Some(Outcome::Cancelled);
        let right = match *result {
            "cancelled" => {
                record.filter(cancelled).is_some_and(|record| record.commands.is_empty())
            }
            "stopping" => record.is_some_and(|record| record.outcome.is_some()),
            _ => true,
        };
        require(right, name, || format!("job {job} was told {result:?} and ended as {record:?}"))?;
    }
    for (job, record) in &ended {
        let asked = record.outcome != Some(Outcome::Cancelled) || ledger.cancels.contains_key(job);
        let known = record.outcome != Some(Outcome::Cancelled)
            || record.commands.iter().all(|command| command.result != "indeterminate");
        require(asked && known, name, || format!("{} ended as {record:?}", record.job))?;
    }
    Ok(())
}

/// Check 11: applied records form a chain. Checks only the records added since the last call.
fn chain_is_intact(ledger: &mut Ledger) -> CheckResult {
    for record in &ledger.records[ledger.verified.index as usize..] {
        let follows = ledger.verified.extend(&record.canonical) == record.link;
        require(follows, (11, "records_are_archived_once"), || "the chain is broken".to_owned())?;
    }
    Ok(())
}

/// 11: the history on a disk is the chain that apply made.
fn records_are_archived_once(
    ledger: &Ledger,
    stored: &[HashedRecord],
    head: Head,
    state: &State,
) -> CheckResult {
    let name = (11, "records_are_archived_once");
    require(head.index == state.chain.index && head.hash == state.chain.head, name, || {
        format!("the history ends at {}, State says {}", head.index, state.chain.index)
    })?;
    let made = ledger.records.iter().map(|record| &*record.canonical);
    let same = made.eq(stored.iter().map(|(_, record)| &**record));
    require(same, name, || "the history is not what apply archived".to_owned())
}

/// Check 11: every job whose id was issued is in the history exactly once.
fn every_job_has_one_record(ledger: &Ledger, records: &[JobRecord]) -> CheckResult {
    let name = (11, "records_are_archived_once");
    let ids: BTreeSet<&str> = records.iter().map(|record| &*record.job).collect();
    let jobs = records.iter().filter(|record| !record.job.is_empty()).count();
    require(ids.len() == jobs, name, || "a job has two records".to_owned())?;
    let lost = ledger.jobs.iter().find(|job| !ids.contains(job.as_str()));
    require(lost.is_none(), name, || format!("{lost:?} has no record"))
}

/// 16: no secret is anywhere on the disk.
fn secrets_are_nowhere(ledger: &Ledger, disk: &MemDisk) -> CheckResult {
    if ledger.secrets.is_empty() {
        return Ok(());
    }
    no_secret(disk.find_file_by_content(|bytes| memmem::find(bytes, SECRET).is_some()))
}

/// Check 16, for data written since the last check.
fn no_secret_in_new_writes(ledger: &Ledger, disk: &MemDisk) -> CheckResult {
    if ledger.secrets.is_empty() {
        return Ok(());
    }
    no_secret(
        disk.find_in_changed_data(SECRET.len() - 1, |bytes| memmem::find(bytes, SECRET).is_some()),
    )
}

fn no_secret(found: Option<String>) -> CheckResult {
    require(found.is_none(), (16, "secrets_are_nowhere"), || format!("a secret is in {found:?}"))
}

/// Check 18: replaying the full log yields the same State, byte for byte.
fn replay_matches_state(ledger: &Ledger, state: &State) -> CheckResult {
    let mut again = ledger.genesis.clone();
    for entry in &ledger.entries {
        apply_entry(&mut again, entry).map_err(super::no_assertion_fails)?;
    }
    let name = (18, "nodes_are_the_same");
    require(again.state_digest() == state.state_digest(), name, || {
        "the whole log leads elsewhere".to_owned()
    })?;
    let bytes = state_bytes::encode(state);
    let read = state_bytes::decode(&bytes).map(|read| state_bytes::encode(&read));
    require(read.is_ok_and(|read| read == bytes), name, || "a snapshot is not its State".to_owned())
}
