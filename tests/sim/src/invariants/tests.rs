//! Tests each invariant against a State or history that violates it and one that does not.

use super::super::ledger::{Acknowledged, Ledger, StateFingerprint};
use super::super::linearizability::{AppliedWrite, ObservedCall, RegisterOp, RegisterResult};
use super::entries::{Applied, after_entry};
use super::*;
use serde_json::json;
use std::sync::Arc;
use tiebeam_core::apply_effects::{ApplyResult, ClusterEvent, ClusterEventBody, RaftApplyEffect};
use tiebeam_core::config::path::path;
use tiebeam_core::fixture::{self, single_node_state};
use tiebeam_core::job::live::NodeCommand;
use tiebeam_core::raft_proposal::{
    Body, CancelJobProposal, JobFunctionResult, JobSubmission, PlannedStateWrite, Proposal,
    RaftProposalHeader, RequiredJobRights, SingleEntryJobProposal,
};
use tiebeam_proto::chain::{self, Head};
use tiebeam_proto::record::{Archived, CommandRecord, RequestFacts, Stages};
use tiebeam_proto::{Stage, time::Time};
use tiebeam_replica::compaction::DurableJobHistoryRange;
use tiebeam_replica::io_traits::memory_disk::MemDisk;
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_node::RaftHaltReason;
use tiebeam_replica::{RaftLogEntry, RaftLogEntryKind};

fn submission(state: &State, name: &str) -> JobSubmission {
    let request =
        Arc::new(RequestFacts { request_id: Some("r1".into()), ..RequestFacts::default() });
    JobSubmission { name: name.into(), request, ..fixture::config_set_submission(state) }
}

/// A job that writes `value` to `app/x`, which is no register.
fn change(state: &State, name: &str, value: u64) -> Body {
    let write = PlannedStateWrite::Set { path: "app/x".into(), value: json!(value) };
    let ended = JobFunctionResult::unsuccessful(state.revision, Outcome::Ok, "");
    let plan = JobFunctionResult { error: None, writes: vec![write], ..ended };
    let submission = submission(state, name);
    Body::RunOnce(Box::new(SingleEntryJobProposal { submission, plan, times: Stages::default() }))
}

/// The result of applying a body, which a test corrupts before the check.
struct Step {
    entry: RaftLogEntry,
    proposal: Proposal,
    before: State,
    after: State,
    answer: ApplyResult,
    effects: Vec<RaftApplyEffect>,
}

fn step(before: &State, body: Body) -> Step {
    let header = RaftProposalHeader { wall: Time(7), elapsed_us: 1, proposer: 11 };
    let proposal = Proposal { header, body };
    let mut after = before.clone();
    let (answer, effects) = after.apply(before.applied + 1, 1, Some(&proposal));
    let entry = RaftLogEntry {
        index: after.applied,
        term: 1,
        kind: RaftLogEntryKind::Normal,
        payload: proposal.encode().into(),
    };
    Step { entry, proposal, before: before.clone(), after, answer, effects }
}

impl Step {
    fn check(&self, ledger: &mut Ledger) -> CheckResult {
        let applied = Applied {
            entry: &self.entry,
            proposal: Some(&self.proposal),
            before: &self.before,
            after: &self.after,
            answer: &self.answer,
            effects: &self.effects,
        };
        after_entry(ledger, &applied)
    }
}

/// Returns a ledger with one change, and the State after that change.
fn seeded_ledger() -> (Ledger, State) {
    let first = step(&single_node_state(), change(&single_node_state(), "config_set", 1));
    let mut ledger = Ledger::new(single_node_state());
    first.check(&mut ledger).unwrap();
    (ledger, first.after)
}

fn violation_number(checked: CheckResult) -> u32 {
    checked.map_or_else(|violation| violation.number, |()| 0)
}

fn record(job: &str, outcome: Outcome) -> JobRecord {
    let made = step(&single_node_state(), change(&single_node_state(), "config_set", 1));
    let ApplyResult::Job { record: Some(record), .. } = made.answer else { panic!("it ended") };
    JobRecord { job: job.into(), outcome: Some(outcome), ..(*record).clone() }
}

#[test]
fn invariant_1_an_acknowledged_change_that_is_gone_is_found() {
    let (mut ledger, state) = seeded_ledger();
    ledger.acknowledged_index = 2;
    assert_eq!(violation_number(acknowledged_entries_are_there(&ledger, 2)), 0);
    assert_eq!(violation_number(acknowledged_entries_are_there(&ledger, 1)), 1);
    assert_eq!(violation_number(durable_entries_survive(7, 7)), 0);
    assert_eq!(violation_number(durable_entries_survive(7, 6)), 1);
    let lost = RaftHaltReason::LogLost { acknowledged: 9, last: 3 };
    assert_eq!(
        (
            violation_number(no_log_is_lost(&lost, true)),
            violation_number(no_log_is_lost(&lost, false))
        ),
        (0, 1)
    );
    let hash = ledger.revisions.get(&2).copied();
    let ack = Acknowledged { job: "11.1".into(), outcome: Outcome::Ok, revision: Some(2), hash };
    ledger.acknowledged.push(ack);
    let stored = record("11.1", Outcome::Ok);
    let survive = |ledger: &Ledger, records: &[JobRecord]| {
        violation_number(ends::acknowledged_changes_survive(ledger, records, &state))
    };
    assert_eq!(survive(&ledger, std::slice::from_ref(&stored)), 0);
    assert_eq!(survive(&ledger, &[]), 1, "no record");
    assert_eq!(survive(&ledger, &[record("11.1", Outcome::Failed)]), 1, "another end");
    ledger.acknowledged[0].hash = Some([9; 32]);
    assert_eq!(survive(&ledger, &[stored]), 1, "another content");
}

#[test]
fn invariant_2_a_stale_read_is_found() {
    let (mut ledger, _) = seeded_ledger();
    let act = RegisterOp::Set { value: 1, expect: None };
    let write = ObservedCall {
        client: 0,
        called: 1,
        returned: 4,
        act,
        seen: RegisterResult::Done(Some(2)),
    };
    let read = |value| ObservedCall {
        act: RegisterOp::Read,
        seen: RegisterResult::Value(value),
        ..write.clone()
    };
    let history = ledger.registers.entry("app/a").or_default();
    history.begin_call();
    history.record_write(AppliedWrite { value: Some(1), revision: 2 });
    let check = |ledger: &mut Ledger, call: ObservedCall| {
        violation_number(registers_are_linearizable(ledger, "app/a", Some(call)))
    };
    assert_eq!(check(&mut ledger, write.clone()), 0);
    assert_eq!(check(&mut ledger, ObservedCall { called: 5, returned: 6, ..read(Some(1)) }), 0);
    assert_eq!(check(&mut ledger, ObservedCall { called: 7, returned: 8, ..read(None) }), 2);
    let history = ledger.registers.entry("app/b").or_default();
    history.record_write(AppliedWrite { value: Some(9), revision: 3 });
    assert_eq!(
        violation_number(check_run_at_end(&mut ledger, &seeded_ledger().1)),
        2,
        "nobody wrote it"
    );
}

#[test]
fn invariant_3_a_revision_used_twice_and_a_second_leader_are_found() {
    let (mut ledger, state) = seeded_ledger();
    let mut next = step(&state, change(&state, "config_get", 2));
    next.after.revision = state.revision;
    assert_eq!(violation_number(next.check(&mut ledger)), 3, "a change without a revision");
    let mut ledger = seeded_ledger().0;
    assert_eq!(violation_number(one_leads_in_a_term(&mut ledger, 4, 11)), 0);
    assert_eq!(violation_number(one_leads_in_a_term(&mut ledger, 4, 11)), 0);
    assert_eq!(violation_number(one_leads_in_a_term(&mut ledger, 4, 12)), 3);
}

#[test]
fn invariants_4_5_and_6_a_job_that_comes_twice_is_found() {
    let (ledger, state) = seeded_ledger();
    let sound = step(&state, change(&state, "config_set", 2));
    let corrupt = |spoil: fn(&mut Step, &mut Ledger)| {
        let mut ledger = seeded_ledger().0;
        let mut next = step(&state, change(&state, "config_set", 2));
        spoil(&mut next, &mut ledger);
        violation_number(next.check(&mut ledger))
    };
    assert_eq!(ledger.requests.len(), 1);
    assert_eq!(
        violation_number(sound.check(&mut seeded_ledger().0)),
        6,
        "one request id, two jobs"
    );
    let again = corrupt(|next, _| {
        if let ApplyResult::Job { id, .. } = &mut next.answer {
            *id = "11.1".into();
        }
    });
    assert_eq!(again, 4);
    let back = corrupt(|next, ledger| {
        ledger.requests.clear();
        let what = ClusterEventBody::Stage {
            job: Arc::from("11.1"),
            name: Arc::from("config_set"),
            user: Arc::from("admin"),
            stage: Stage::Submitted,
            outcome: None,
            time: Time(0),
        };
        next.effects.push(RaftApplyEffect::Event(ClusterEvent { cursor: (1, 1), body: what }));
    });
    assert_eq!(back, 5);
}

#[test]
fn invariant_6_detects_failed_job_with_revision_and_unfounded_indeterminate() {
    let mut ledger = seeded_ledger().0;
    let check = |ledger: &Ledger, record: JobRecord| {
        violation_number(ends::failures_change_nothing(ledger, &[record]))
    };
    assert_eq!(check(&ledger, record("11.1", Outcome::Ok)), 0);
    assert_eq!(check(&ledger, record("11.1", Outcome::Failed)), 6);
    let mut doubt = record("11.1", Outcome::Indeterminate);
    doubt.result.result_revision = None;
    assert_eq!(check(&ledger, doubt), 6);
    let mut ran = record("11.1", Outcome::Ok);
    let command = CommandRecord { name: "run".into(), node: 11, ..CommandRecord::default() };
    ran.commands.push(CommandRecord { result: "ok".into(), ..command }.into());
    assert_eq!(check(&ledger, ran.clone()), 6, "it is said to have run");
    ledger.started.insert((1, "run".into(), 11));
    assert_eq!(check(&ledger, ran.clone()), 6, "nobody knows how it ended");
    ledger.ended.insert((1, "run".into(), 11), "cancelled");
    assert_eq!(check(&ledger, ran.clone()), 6, "it ended otherwise");
    ledger.ended.insert((1, "run".into(), 11), "ok");
    assert_eq!(check(&ledger, ran), 0);
}

#[test]
fn invariant_7_a_job_that_does_not_end_is_found() {
    let before = single_node_state();
    let submitted = step(&before, Body::Submit(Box::new(submission(&before, "config_set"))));
    assert_eq!(violation_number(jobs_end_in_time(std::iter::once(&before), 1)), 0);
    assert_eq!(violation_number(jobs_end_in_time(std::iter::once(&submitted.after), 1)), 7);
    assert_eq!(violation_number(the_cluster_comes_back(&[], 1)), 7, "nobody leads");
}

#[test]
fn invariant_8_a_second_start_and_one_after_the_fence_are_found() {
    let name = (1, "run".to_owned());
    let command = |epoch| NodeCommand {
        sealed_result: None,
        key: "run".into(),
        node: 11,
        digest: String::new(),
        spec: String::new(),
        deadline_us: 0,
        epoch,
        ended: false,
        lost: false,
        terms: Default::default(),
    };
    let ledger = || {
        let mut ledger = seeded_ledger().0;
        ledger.intents.insert((1, "run".into(), 11), 4);
        ledger
    };
    let mut sound = ledger();
    assert_eq!(violation_number(commands_start_once(&mut sound, &name, (11, 0), &command(4))), 0);
    assert_eq!(
        violation_number(commands_start_once(&mut sound, &name, (11, 0), &command(4))),
        8,
        "twice"
    );
    assert_eq!(
        violation_number(commands_are_fenced(&mut sound, &name, 11)),
        8,
        "fenced after its start"
    );
    let mut fenced = ledger();
    assert_eq!(violation_number(commands_are_fenced(&mut fenced, &name, 11)), 0);
    assert_eq!(violation_number(commands_start_once(&mut fenced, &name, (11, 0), &command(4))), 8);
    assert_eq!(
        violation_number(commands_start_once(&mut ledger(), &name, (11, 0), &command(3))),
        8,
        "old epoch"
    );
}

#[test]
fn invariants_8_and_10_detect_an_ignored_cancel() {
    let name = (1, "run".to_owned());
    let command = NodeCommand {
        sealed_result: None,
        key: "run".into(),
        node: 11,
        digest: String::new(),
        spec: String::new(),
        deadline_us: 0,
        epoch: 4,
        ended: false,
        lost: false,
        terms: Default::default(),
    };
    let mut ledger = seeded_ledger().0;
    ledger.intents.insert((1, "run".into(), 11), 4);
    ledger.stopped = [(1, 9)].into();
    let mut starts =
        |at| violation_number(commands_start_once(&mut ledger, &name, (11, at), &command));
    assert_eq!(starts(8), 0, "not known yet");
    assert_eq!(starts(9), 10);
    let result = |result: &'static str, outcome: Outcome| {
        let mut ledger = seeded_ledger().0;
        ledger.cancels.insert(1, result);
        let ended = JobRecord { commands: Vec::new(), ..record("11.1", outcome) };
        violation_number(ends::cancels_match_outcomes(&ledger, &[ended]))
    };
    assert_eq!(
        (result("cancelled", Outcome::Cancelled), result("cancelled", Outcome::Ok)),
        (0, 10)
    );
    assert_eq!((result("stopping", Outcome::Ok), result("too_late", Outcome::Ok)), (0, 0));
    let ledger = seeded_ledger().0;
    let unasked = record("11.1", Outcome::Cancelled);
    assert_eq!(violation_number(ends::cancels_match_outcomes(&ledger, &[unasked])), 10);
}

#[test]
fn invariants_9_and_10_an_old_read_and_a_false_cancel_are_found() {
    let (mut ledger, state) = seeded_ledger();
    assert_eq!(violation_number(reads_see_what_was_committed(&state, 2)), 0);
    assert_eq!(violation_number(reads_see_what_was_committed(&state, 3)), 9);
    let cancel = CancelJobProposal { job: 1, user: "admin".into(), time: Time(0), late: false };
    let mut cancel_step = step(&state, Body::Cancel(cancel));
    assert_eq!(
        violation_number(cancel_step.check(&mut seeded_ledger().0)),
        0,
        "too late, and said so"
    );
    cancel_step.answer = ApplyResult::Cancel("cancelled");
    assert_eq!(violation_number(cancel_step.check(&mut ledger)), 10);
}

#[test]
fn invariant_11_a_record_that_does_not_follow_is_found() {
    let (mut ledger, _) = seeded_ledger();
    let mut head = Head::EMPTY;
    let canonical: Arc<[u8]> = Arc::from(&b"{}"[..]);
    let link = head.extend(&canonical);
    ledger.records.push(Archived { link, canonical: canonical.clone() });
    assert_eq!(violation_number(check_running(&mut ledger, std::iter::empty())), 0);
    let mut link = head.extend(&canonical);
    link.previous = chain::to_text(&[7; 32]);
    ledger.records.push(Archived { link, canonical });
    assert_eq!(violation_number(check_running(&mut ledger, std::iter::empty())), 11);
    let mut lost = seeded_ledger().0;
    assert_eq!(
        violation_number(check_run_at_end(&mut lost, &seeded_ledger().1)),
        11,
        "a job has no record"
    );
    let (mut wrong, state) = seeded_ledger();
    assert_eq!(violation_number(check_node_at_end(&mut wrong, &MemDisk::new(), &state)), 0);
    let mut ahead = state.clone();
    ahead.chain.index = 5;
    assert_eq!(violation_number(check_node_at_end(&mut wrong, &MemDisk::new(), &ahead)), 11);
}

#[test]
fn invariants_12_13_and_17_a_failed_and_a_damaged_disk_are_found() {
    let (ledger, state) = seeded_ledger();
    assert_eq!(violation_number(a_failed_disk_is_silent(true, 3)), 0);
    assert_eq!(violation_number(a_failed_disk_is_silent(false, 3)), 12);
    assert_eq!(violation_number(damage_is_detected(&ledger, &state, "a bit")), 0);
    let mut other = state.clone();
    other.revision += 1;
    assert_eq!(violation_number(damage_is_detected(&ledger, &other, "a bit")), 13);
    assert_eq!(
        (
            violation_number(a_damaged_log_is_refused(true)),
            violation_number(a_damaged_log_is_refused(false))
        ),
        (0, 13)
    );
    let acknowledged = Ledger { acknowledged_index: 3, ..ledger };
    assert_eq!(violation_number(damage_hides_nothing(&acknowledged, &state, "a bit")), 13);
    assert_eq!(a_stopped_node_starts::<()>(Err("x".into())).unwrap_err().number, 13);
    assert_eq!(no_assertion_fails("a panic".into()).number, 17);
}

#[test]
fn invariants_14_and_16_a_forbidden_job_and_a_secret_are_found() {
    let (mut ledger, state) = seeded_ledger();
    ledger.requests.clear();
    let mut next = step(&state, change(&state, "config_set", 2));
    let Body::RunOnce(run) = &mut next.proposal.body else { panic!("made above") };
    run.submission.needs =
        Arc::new(RequiredJobRights { groups: vec!["root".into()], ..RequiredJobRights::default() });
    assert_eq!(violation_number(next.check(&mut ledger)), 14);
    let mut ledger = seeded_ledger().0;
    let disk = MemDisk::new();
    ledger.secrets.insert("canary-1".into());
    disk.put_file("log/seg", b"....canary-1....");
    assert_eq!(violation_number(check_running(&mut ledger, std::iter::once(&MemDisk::new()))), 0);
    assert_eq!(violation_number(check_running(&mut ledger, std::iter::once(&disk))), 16);
}

#[test]
fn invariant_15_detects_a_response_with_another_users_job() {
    let record = record("11.1", Outcome::Ok);
    assert_eq!(violation_number(callers_are_told_of_their_own(&record.user, &record)), 0);
    assert_eq!(violation_number(callers_are_told_of_their_own("u0", &record)), 15);
}

#[test]
fn invariants_18_and_19_nodes_and_runs_that_differ_are_found() {
    let (mut ledger, state) = seeded_ledger();
    let before = super::tests::single_node_state();
    let again = step(&before, change(&before, "config_set", 1));
    assert_eq!(violation_number(again.check(&mut ledger)), 0, "another node applies it too");
    let mut other = step(&before, change(&before, "config_set", 1));
    other.entry.term = 9;
    assert_eq!(violation_number(other.check(&mut ledger)), 18, "another entry");
    let mut other = step(&before, change(&before, "config_set", 1));
    other.after.clock_us += 1;
    assert_eq!(violation_number(other.check(&mut ledger)), 18, "another State");
    let later = step(&again.after, change(&again.after, "config_set", 2));
    let gap = step(&later.after, change(&later.after, "config_set", 3));
    assert_eq!(violation_number(gap.check(&mut ledger)), 18, "an entry too early");
    assert_eq!(violation_number(installed_states_are_known(&ledger, &state)), 0);
    let mut foreign = state.clone();
    foreign.config = foreign.config.set(&path(&["app", "n"]), &json!(5), 2).unwrap();
    assert_ne!(StateFingerprint::new(&foreign), StateFingerprint::new(&state));
    assert_eq!(violation_number(installed_states_are_known(&ledger, &foreign)), 18);
    let one = RunFingerprint::new(&ledger, &state);
    let mut two = RunFingerprint::new(&ledger, &state);
    assert_eq!(violation_number(wall_clocks_change_nothing(&one, &two)), 0);
    two.clock_us += 1;
    assert_eq!(violation_number(wall_clocks_change_nothing(&one, &two)), 19);
}

#[test]
fn invariants_20_to_22_detect_history_gaps_double_replies_and_restored_logins() {
    assert_eq!(violation_number(history_is_complete(11, None)), 0);
    assert_eq!(violation_number(history_is_complete(11, Some(5))), 20);
    let voters = [1, 2, 3].into();
    let held = |of_2: (u64, u64)| {
        let mut ledger = Ledger::new(single_node_state());
        let all = [(1, (1, 9)), (2, of_2), (3, (1, 8)), (4, (1, 9))];
        ledger.held = all.map(|(id, (from, to))| (id, DurableJobHistoryRange { from, to })).into();
        violation_number(what_is_dropped_is_in_histories(&ledger, 1, &voters, 9))
    };
    assert_eq!(held((1, 9)), 0);
    assert_eq!(held((1, 8)), 20, "member 4 does not vote");
    assert_eq!(held((2, 9)), 20, "one has a gap");
    let mut ledger = seeded_ledger().0;
    assert_eq!(violation_number(requests_are_answered_once(&mut ledger, 4)), 0);
    assert_eq!(violation_number(requests_are_answered_once(&mut ledger, 4)), 21, "two answers");
    assert_eq!(
        (
            violation_number(requests_are_answered(0, 1)),
            violation_number(requests_are_answered(1, 1))
        ),
        (0, 21)
    );
    let (mut ledger, state) = seeded_ledger();
    ledger.requests.clear();
    let mut back = step(&state, change(&state, "config_rollback", 2));
    assert_eq!(violation_number(back.check(&mut ledger_without_requests())), 0);
    let root = path(&["users", "ghost"]);
    let entry = tiebeam_core::initial_state::user_config_entry(7, "exausers", &[]);
    back.after.config = back.after.config.set(&root, &entry, back.after.revision).unwrap();
    assert_eq!(violation_number(back.check(&mut ledger)), 22);
}

#[test]
fn invariants_23_and_24_detect_invalid_membership() {
    let (mut ledger, state) = seeded_ledger();
    ledger.requests.clear();
    let mut stranger = step(&state, change(&state, "config_set", 2));
    stranger.proposal.header.proposer = 12;
    assert_eq!(violation_number(stranger.check(&mut ledger)), 23, "proposed by no member");
    let (mut ledger, state) = seeded_ledger();
    ledger.requests.clear();
    let mut two = step(&state, change(&state, "config_set", 2));
    two.after.members.remove(&11);
    assert_eq!(violation_number(two.check(&mut ledger)), 24, "nobody votes");
    assert_eq!(violation_number(removed_node_is_silent(4, None)), 0);
    assert_eq!(violation_number(removed_node_is_silent(4, Some(5))), 0);
    assert_eq!(violation_number(removed_node_is_silent(5, Some(5))), 23);
    let group = |raft_id| RaftMembership::from_voters([raft_id]);
    assert_eq!(violation_number(membership_matches_state(&state, &group(11 << 16 | 1))), 0);
    assert_eq!(violation_number(membership_matches_state(&state, &group(12 << 16 | 1))), 23);
    assert_eq!(violation_number(new_voter_is_caught_up(1, 900, Some(800))), 0);
    assert_eq!(violation_number(new_voter_is_caught_up(1, 900, Some(3))), 24);
    assert_eq!(violation_number(new_voter_is_caught_up(1, 9, None)), 24, "it has no disk");
}

#[test]
fn invariant_8_detects_an_open_command_on_a_non_member() {
    let before = single_node_state();
    let mut call = submission(&before, "command_run");
    call.inputs = Some("sealed".into());
    let submitted = step(&before, Body::Submit(Box::new(call))).after;
    let schedule = tiebeam_core::raft_proposal::StartWaitingJobProposal { job: 1, time: Time(1) };
    let running = step(&submitted, Body::Schedule(schedule)).after;
    let intent = tiebeam_core::raft_proposal::NodeCommandIntentProposal {
        terms: Default::default(),
        job: 1,
        key: "run".into(),
        node: 11,
        digest: String::new(),
        spec: String::new(),
        deadline_us: 1,
        time: Time(2),
    };
    let mut open = step(&running, Body::Intent(intent));
    let index = open.entry.index;
    let check = |open: &Step| {
        let mut ledger = Ledger::new(running.clone());
        ledger.entries = vec![open.entry.clone(); index as usize - 2];
        ledger.prints = vec![StateFingerprint::new(&running); index as usize - 2];
        violation_number(open.check(&mut ledger))
    };
    assert_eq!(check(&open), 0);
    let job = open.after.jobs.get_mut(&1).map(Arc::make_mut).unwrap();
    job.commands[0].node = 12;
    assert_eq!(check(&open), 8);
}

fn ledger_without_requests() -> Ledger {
    let mut ledger = seeded_ledger().0;
    ledger.requests.clear();
    ledger
}
