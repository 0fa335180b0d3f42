//! The invariants, each a function with a name. A number is for scripts and
//! reports, and never gets another meaning.
//!
//! `entries` checks every applied entry, `nodes` the behaviour of single nodes, and `ends` the
//! whole run. They read the ledger and the simulated disks, and modify only the ledger. These
//! invariants are checked partly or entirely elsewhere:
//!
//! | number | held here by | and by |
//! |---|---|---|
//! | 14 | `nobody_does_what_they_may_not`: apply's decision is made again | the security table |
//! | 15 | `callers_are_told_of_their_own`: answers | the security table, `visibility`: the rest |
//! | 16 | `secrets_are_nowhere`: the disks | the canary suite: output, metrics, journal |
//! | 17 | `no_assertion_fails`, and events per run are bounded | the fuzz and flood suites |

pub(super) mod ends;
pub(super) mod entries;
pub(super) mod nodes;
mod queue;
#[cfg(test)]
mod tests;

pub(super) use ends::{
    check_node_at_end, check_run_at_end, check_running, registers_are_linearizable,
};
pub(super) use entries::{Applied, after_entry};
pub(super) use nodes::*;

use super::ledger::Ledger;
use std::fmt;
use tiebeam_core::State;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::JobRecord;

/// An invariant that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its number.
    pub number: u32,
    /// Its name.
    pub invariant: &'static str,
    /// Details of the violation.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "invariant {} ({}): {}", self.number, self.invariant, self.detail)
    }
}

type CheckResult = Result<(), Violation>;

fn require(
    holds: bool,
    (number, invariant): (u32, &'static str),
    detail: impl FnOnce() -> String,
) -> CheckResult {
    if holds { Ok(()) } else { Err(Violation { number, invariant, detail: detail() }) }
}

/// A job's id, how it ended, its revision and its warnings.
type JobEnd = (String, Option<Outcome>, Option<u64>, Vec<String>);

/// The result of a run, without wall-clock times.
#[derive(Clone, Debug, PartialEq)]
pub struct RunFingerprint {
    revisions: Vec<[u8; 32]>,
    jobs: Vec<JobEnd>,
    clock_us: u64,
}

impl RunFingerprint {
    pub(super) fn new(ledger: &Ledger, state: &State) -> RunFingerprint {
        let records = job_records(ledger.records.iter().map(|record| &*record.canonical));
        let job = |record: JobRecord| {
            let result = record.result;
            let job = record.job.to_string();
            (job, record.outcome, result.result_revision, result.result_warnings)
        };
        RunFingerprint {
            revisions: ledger.revisions.values().copied().collect(),
            jobs: records.into_iter().map(job).collect(),
            clock_us: state.clock_us,
        }
    }
}

/// Check 19: a run has the same result with and without wall-clock jumps.
pub(super) fn wall_clocks_change_nothing(
    with: &RunFingerprint,
    without: &RunFingerprint,
) -> CheckResult {
    require(with == without, (19, "wall_clocks_change_nothing"), || {
        let differ = with.jobs.iter().zip(&without.jobs).find(|(one, other)| one != other);
        format!("first difference in jobs: {differ:?}")
    })
}

fn job_records<'a>(stored: impl Iterator<Item = &'a [u8]>) -> Vec<JobRecord> {
    stored.filter_map(|canonical| serde_json::from_slice(canonical).ok()).collect()
}
