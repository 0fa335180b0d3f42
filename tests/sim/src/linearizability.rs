//! Checks one register's history for linearizability, using the `stateright` tester with our own
//! reference register.
//!
//! A register is a configuration path: a value and the revision that wrote it, with compare-and-set
//! on the revision. This module stores the clients' calls and responses, which `clients` reports,
//! and the applied writes, which the entry invariants report. It must not depend on how either is
//! produced.
//!
//! `stateright` does not memoize its search, so the history is checked in **windows**. A window
//! ends when no call is in flight. Two things let the search finish any linearizable window without
//! backtracking. Every write has a revision, so the order of writes is known. And calls that change
//! nothing are tried first, because placing them early never blocks another call. A search that has
//! to backtrack therefore finds no order.
//!
//! A call with an unknown result stays open until a client observes its effect, because an entry
//! applied on one node does not constrain a reader on another. The last writes of a window are
//! therefore carried over to the next one if they were not acknowledged and no call in this window
//! depends on them.

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// An operation on a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterOp {
    /// Writes a value, if the last change was in the revision that is expected.
    Set {
        /// The value; no two calls write the same.
        value: u64,
        /// The revision; 0 if nothing is there.
        expect: Option<u64>,
    },
    /// Deletes the value.
    Delete,
    /// Reads.
    Read,
}

/// The result that the caller received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterResult {
    /// It was done, with this revision if it changed something.
    Done(Option<u64>),
    /// The value that was read.
    Value(Option<u64>),
    /// The last change was in another revision than the expected one.
    Conflict,
    /// No response. The call may or may not have taken effect.
    Unknown,
}

/// A call as its client observed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedCall {
    /// The calling client, which makes one call at a time.
    pub client: usize,
    /// When it was made.
    pub called: u64,
    /// When it was answered, or given up.
    pub returned: u64,
    /// The operation.
    pub act: RegisterOp,
    /// The result.
    pub seen: RegisterResult,
}

/// A write as the observer of all nodes saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedWrite {
    /// The value; `None` if it was taken away.
    pub value: Option<u64>,
    /// The revision that did it.
    pub revision: u64,
}

/// A write, with the requested operation if the write was never acknowledged.
type MatchedWrite = (AppliedWrite, Option<RegisterOp>);

/// A register's operations since the last window ended.
#[derive(Clone, Debug, Default)]
pub struct RegisterHistory {
    /// The value at the end of the last window.
    value: Option<u64>,
    revision: u64,
    /// Calls under way.
    open: usize,
    /// Calls that were answered.
    calls: Vec<ObservedCall>,
    written: Vec<AppliedWrite>,
    /// Writes from earlier windows that no client has had acknowledged or observed.
    unseen: Vec<MatchedWrite>,
    /// Calls with an unknown result that have not taken effect: the expected revision of each set,
    /// by value, and the number of deletes.
    unknown: BTreeMap<u64, Option<u64>>,
    unknown_deletes: u64,
}

impl RegisterHistory {
    /// Records the start of a call.
    pub fn begin_call(&mut self) {
        self.open += 1;
    }

    /// Records the end of a call. `call` is `None` if it certainly had no effect. Fails if this
    /// closes a window that is not linearizable.
    pub fn end_call(&mut self, call: Option<ObservedCall>) -> Result<(), String> {
        self.open = self.open.saturating_sub(1);
        match call {
            Some(ObservedCall { seen: RegisterResult::Unknown, act, .. }) => match act {
                RegisterOp::Set { value, expect } => drop(self.unknown.insert(value, expect)),
                RegisterOp::Delete => self.unknown_deletes += 1,
                RegisterOp::Read => {}
            },
            Some(call) => self.calls.push(call),
            None => {}
        }
        self.check_window()
    }

    /// The observer saw a write: an entry was applied for the first time.
    pub fn record_write(&mut self, written: AppliedWrite) {
        self.written.push(written);
    }

    /// Closes and checks the window if no call is in flight. The error explains why it is not
    /// linearizable.
    pub fn check_window(&mut self) -> Result<(), String> {
        if self.open > 0 || (self.calls.is_empty() && self.written.is_empty()) {
            return Ok(());
        }
        let calls = std::mem::take(&mut self.calls);
        let from = (self.value, self.revision);
        let describe = |why: &str, written: &[MatchedWrite]| {
            let lines: Vec<String> = calls.iter().map(|call| format!("{call:?}")).collect();
            format!("{why}; from {from:?}, {written:?}:\n  {}", lines.join("\n  "))
        };
        let mut writes = std::mem::take(&mut self.unseen);
        if let Err(why) = self.match_writes(&calls, &mut writes) {
            return Err(describe(&why, &writes));
        }
        let last_acked = writes.iter().rposition(|(_, unanswered)| unanswered.is_none());
        let least = last_acked.map_or(0, |at| at + 1);
        let visible =
            (least..=writes.len()).find(|seen| is_linearizable(from, &writes[..*seen], &calls));
        let Some(visible) = visible else { return Err(describe("there is no order", &writes)) };
        self.unseen = writes.split_off(visible);
        if let Some((last, _)) = writes.last() {
            self.value = last.value;
            self.revision = last.value.map_or(0, |_| last.revision);
        }
        Ok(())
    }

    /// Appends this window's writes to `writes`. Fails if an acknowledged write was not applied, or
    /// if an unacknowledged one was never requested.
    fn match_writes(
        &mut self,
        calls: &[ObservedCall],
        writes: &mut Vec<MatchedWrite>,
    ) -> Result<(), String> {
        let written = std::mem::take(&mut self.written);
        let mut claimed = BTreeSet::new();
        for call in calls {
            let (RegisterResult::Done(Some(revision)), value) = (&call.seen, value_of(&call.act))
            else {
                continue;
            };
            let is_written = written.contains(&AppliedWrite { value, revision: *revision });
            if !claimed.insert(*revision) || !is_written {
                writes.extend(written.into_iter().map(|write| (write, None)));
                return Err(format!("revision {revision} was not written by who was told so"));
            }
        }
        for write in written {
            if claimed.contains(&write.revision) {
                writes.push((write, None));
                continue;
            }
            let act = match write.value {
                Some(value) => {
                    let asked = self.unknown.remove(&value);
                    asked.map(|expect| RegisterOp::Set { value, expect })
                }
                None => {
                    let left = self.unknown_deletes.checked_sub(1);
                    left.map(|left| self.unknown_deletes = left).map(|()| RegisterOp::Delete)
                }
            };
            if act.is_none() {
                return Err(format!("nobody asked for {write:?}"));
            }
            writes.push((write, act));
        }
        Ok(())
    }
}

/// The register's value after a write.
fn value_of(act: &RegisterOp) -> Option<u64> {
    match act {
        RegisterOp::Set { value, .. } => Some(*value),
        RegisterOp::Delete | RegisterOp::Read => None,
    }
}

/// The sequential reference model of a register.
#[derive(Clone, Debug)]
struct Register {
    value: Option<u64>,
    revision: u64,
    /// Revisions of the window's writes in their order, and how many were made.
    revisions: Rc<[u64]>,
    made: usize,
    /// Steps that the search may still take.
    steps: Rc<Cell<usize>>,
}

impl Register {
    /// Makes the write of this revision, if it is the next one.
    fn try_write(&mut self, value: Option<u64>, revision: u64) -> bool {
        let next = self.revisions.get(self.made) == Some(&revision);
        if next {
            (self.value, self.revision) = (value, value.map_or(0, |_| revision));
            self.made += 1;
        }
        next
    }
}

impl SequentialSpec for Register {
    type Op = RegisterOp;
    type Ret = RegisterResult;

    /// Never called, because no call is in flight when a window is checked.
    fn invoke(&mut self, _: &RegisterOp) -> RegisterResult {
        RegisterResult::Unknown
    }

    fn is_valid_step(&mut self, act: &RegisterOp, result: &RegisterResult) -> bool {
        let Some(left) = self.steps.get().checked_sub(1) else { return false };
        self.steps.set(left);
        match (act, result) {
            (RegisterOp::Set { value, expect }, RegisterResult::Done(Some(revision))) => {
                let expected = expect.is_none_or(|expect| expect == self.revision);
                expected && self.try_write(Some(*value), *revision)
            }
            (RegisterOp::Set { expect: Some(expect), .. }, RegisterResult::Conflict) => {
                self.revision != *expect
            }
            (RegisterOp::Delete, RegisterResult::Done(Some(revision))) => {
                self.value.is_some() && self.try_write(None, *revision)
            }
            (RegisterOp::Delete, RegisterResult::Done(None)) => self.value.is_none(),
            (RegisterOp::Read, RegisterResult::Value(value)) => self.value == *value,
            _ => false,
        }
    }
}

/// A tester thread: whether the call writes, its client, and the revision if it was unacknowledged.
/// The tester tries threads in this sort order.
type Thread = (bool, usize, u64);

fn thread_of(call: &ObservedCall) -> Thread {
    match call.seen {
        RegisterResult::Done(Some(revision)) if call.client == usize::MAX => {
            (true, call.client, revision)
        }
        RegisterResult::Done(Some(_)) => (true, call.client, 0),
        _ => (false, call.client, 0),
    }
}

/// Whether some order of the calls, each within its time, makes these writes and explains what
/// every caller saw.
fn is_linearizable(
    (value, revision): (Option<u64>, u64),
    writes: &[MatchedWrite],
    calls: &[ObservedCall],
) -> bool {
    let unanswered = writes.iter().filter_map(|(write, unanswered)| {
        let act = unanswered.clone()?;
        let seen = RegisterResult::Done(Some(write.revision));
        Some(ObservedCall { client: usize::MAX, called: 0, returned: u64::MAX, act, seen })
    });
    let unanswered: Vec<ObservedCall> = unanswered.collect();
    let calls = || calls.iter().chain(&unanswered);
    let threads = calls().map(thread_of).collect::<BTreeSet<Thread>>().len();
    // Budget for a search without backtracking: one try of every thread per call.
    let steps = Rc::new(Cell::new(threads * calls().count()));
    let revisions = writes.iter().map(|(write, _)| write.revision).collect();
    let begins = calls().map(|call| (call.called, false, call));
    let returns = calls().map(|call| (call.returned, true, call));
    let mut moments: Vec<_> = begins.chain(returns).collect();
    moments.sort_by_key(|(moment, returns, _)| (*moment, *returns));
    let register = Register { value, revision, revisions, made: 0, steps };
    let mut tester = LinearizabilityTester::new(register);
    for (_, returns, call) in moments {
        let thread = thread_of(call);
        let taken = match returns {
            false => tester.on_invoke(thread, call.act.clone()).map(drop),
            true => tester.on_return(thread, call.seen.clone()).map(drop),
        };
        if taken.is_err() {
            return false;
        }
    }
    tester.is_consistent()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Client 0 sets, 1 and 2 do what they do; writes are seen when they are answered.
    fn call(
        client: usize,
        times: (u64, u64),
        act: RegisterOp,
        seen: RegisterResult,
    ) -> ObservedCall {
        ObservedCall { client, called: times.0, returned: times.1, act, seen }
    }

    fn set(value: u64, expect: Option<u64>) -> RegisterOp {
        RegisterOp::Set { value, expect }
    }

    /// Checks the calls as one window. `late` are unacknowledged writes.
    fn check_calls(calls: &[ObservedCall], late: &[AppliedWrite]) -> bool {
        let mut history = RegisterHistory::default();
        let acked = calls.iter().filter_map(|call| match call.seen {
            RegisterResult::Done(Some(revision)) => {
                Some(AppliedWrite { value: value_of(&call.act), revision })
            }
            _ => None,
        });
        let mut written: Vec<AppliedWrite> = acked.chain(late.iter().copied()).collect();
        written.sort_by_key(|write| write.revision);
        calls.iter().for_each(|_| history.begin_call());
        written.into_iter().for_each(|write| history.record_write(write));
        calls.iter().map(|call| history.end_call(Some(call.clone()))).all(|ended| ended.is_ok())
    }

    #[test]
    fn a_read_sees_the_last_write_or_a_concurrent_one() {
        let write = call(0, (1, 4), set(7, None), RegisterResult::Done(Some(2)));
        for (times, value, expected) in [
            ((2, 3), None, true),
            ((2, 3), Some(7), true),
            ((5, 6), Some(7), true),
            ((5, 6), None, false),
            ((5, 6), Some(8), false),
        ] {
            let read = call(1, times, RegisterOp::Read, RegisterResult::Value(value));
            assert_eq!(check_calls(&[write.clone(), read], &[]), expected, "{times:?} {value:?}");
        }
    }

    #[test]
    fn of_two_compare_and_sets_on_one_revision_one_wins() {
        let first_of_all = call(0, (1, 2), set(1, None), RegisterResult::Done(Some(2)));
        let first = call(0, (3, 9), set(2, Some(2)), RegisterResult::Done(Some(3)));
        let second = call(1, (4, 8), set(3, Some(2)), RegisterResult::Done(Some(4)));
        let refused = call(1, (4, 8), set(3, Some(2)), RegisterResult::Conflict);
        assert!(!check_calls(&[first_of_all.clone(), first.clone(), second], &[]));
        assert!(check_calls(&[first_of_all, first, refused], &[]));
    }

    #[test]
    fn an_unanswered_write_happens_once_or_never() {
        let lost = call(0, (5, 30), set(1, None), RegisterResult::Unknown);
        let read =
            |at: u64, value| call(1, (at, at + 1), RegisterOp::Read, RegisterResult::Value(value));
        let done = [AppliedWrite { value: Some(1), revision: 2 }];
        assert!(check_calls(&[lost.clone(), read(10, None), read(20, Some(1))], &done));
        assert!(check_calls(&[lost.clone(), read(10, None), read(20, None)], &[]));
        assert!(
            check_calls(&[lost.clone(), read(10, None), read(20, None)], &done),
            "not seen yet"
        );
        assert!(!check_calls(&[lost.clone(), read(10, Some(1)), read(20, None)], &done), "gone");
        assert!(!check_calls(&[read(10, Some(1))], &done), "nobody asked for it");
    }

    #[test]
    fn an_unanswered_write_stays_pending_until_observed() {
        let mut history = RegisterHistory::default();
        let record = |history: &mut RegisterHistory, call: ObservedCall| {
            history.begin_call();
            history.end_call(Some(call))
        };
        let read =
            |at: u64, value| call(1, (at, at + 1), RegisterOp::Read, RegisterResult::Value(value));
        history.record_write(AppliedWrite { value: Some(7), revision: 2 });
        assert_eq!(
            record(&mut history, call(0, (1, 5), set(7, None), RegisterResult::Unknown)),
            Ok(())
        );
        assert_eq!(record(&mut history, read(6, None)), Ok(()), "applied elsewhere, and unseen");
        let refused = call(1, (8, 9), set(8, Some(0)), RegisterResult::Conflict);
        let mut observed = history.clone();
        assert_eq!(record(&mut observed, refused), Ok(()));
        assert!(record(&mut observed, read(10, None)).is_err(), "a refusal saw it");
        history.record_write(AppliedWrite { value: Some(9), revision: 3 });
        let next = call(1, (8, 9), set(9, Some(2)), RegisterResult::Done(Some(3)));
        assert_eq!(record(&mut history, next), Ok(()));
        assert!(record(&mut history, read(10, Some(7))).is_err(), "the next write ended it");
    }

    #[test]
    fn acknowledged_revisions_are_unique_and_increasing() {
        let first = call(0, (1, 2), set(1, None), RegisterResult::Done(Some(9)));
        let second = call(0, (3, 4), set(2, None), RegisterResult::Done(Some(5)));
        assert!(!check_calls(&[first.clone(), second], &[]));
        let other = call(1, (3, 4), set(2, None), RegisterResult::Done(Some(9)));
        assert!(!check_calls(&[first, other], &[]), "told of another's revision");
    }

    #[test]
    fn a_delete_of_nothing_makes_no_revision() {
        let nothing = call(0, (1, 2), RegisterOp::Delete, RegisterResult::Done(None));
        let written = call(0, (3, 4), set(1, None), RegisterResult::Done(Some(2)));
        let gone = call(0, (5, 6), RegisterOp::Delete, RegisterResult::Done(Some(3)));
        assert!(check_calls(&[nothing.clone(), written.clone(), gone.clone()], &[]));
        let late = ObservedCall { called: 7, returned: 8, ..nothing };
        assert!(check_calls(&[written.clone(), gone, late.clone()], &[]));
        assert!(!check_calls(&[written, late], &[]));
    }

    #[test]
    fn a_long_window_is_checked_without_backtracking() {
        let rounds = 60;
        let mut calls = vec![call(9, (0, 10_000), set(1, Some(5)), RegisterResult::Conflict)];
        for round in 0..rounds {
            let at = 20 * round + 1;
            let value = 100 + round;
            calls.push(call(
                0,
                (at, at + 12),
                set(value, None),
                RegisterResult::Done(Some(10 + round)),
            ));
            for client in 1..5 {
                let old = Some(99 + round).filter(|_| round > 0);
                calls.push(call(
                    client,
                    (at + 1, at + 5),
                    RegisterOp::Read,
                    RegisterResult::Value(old),
                ));
                let new = RegisterResult::Value(Some(value));
                calls.push(call(client, (at + 6, at + 14), RegisterOp::Read, new));
            }
        }
        assert!(check_calls(&calls, &[]));
        let stale = 20 * rounds + 1;
        calls.push(call(1, (stale, stale + 1), RegisterOp::Read, RegisterResult::Value(Some(100))));
        assert!(!check_calls(&calls, &[]));
    }
}
