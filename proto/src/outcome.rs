//! A job's kind, the stages it moves through, and how it ends.
//!
//! `Stage::next` defines all transitions of the life cycle.

use serde::{Deserialize, Serialize};

/// A job's kind, which limits the effects that the job may have. The kind does not determine
/// whether the job's last stage is `Finished` or `Committed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Changes nothing.
    Read,
    /// Changes replicated state only.
    Modify,
    /// Runs actions on nodes or devices.
    Act,
}

impl Kind {
    /// The kind's name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Read => "read",
            Kind::Modify => "modify",
            Kind::Act => "act",
        }
    }
}

/// The outcome of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The job succeeded.
    Ok,
    /// The job failed and reports the reason.
    Failed,
    /// The job was rejected by the scheduler, or when its raft entry was applied.
    Declined,
    /// The job was cancelled.
    Cancelled,
    /// The job's deadline passed, and none of its commands is still running.
    Timeout,
    /// A value that the job read was changed meanwhile.
    Conflict,
    /// It is unknown whether the job took effect. The record has the evidence.
    Indeterminate,
}

impl Outcome {
    /// Every outcome.
    pub const ALL: [Outcome; 7] = [
        Outcome::Ok,
        Outcome::Failed,
        Outcome::Declined,
        Outcome::Cancelled,
        Outcome::Timeout,
        Outcome::Conflict,
        Outcome::Indeterminate,
    ];

    /// The `result_code` of this outcome. Code 5 is `UNFINISHED`, which is not an outcome.
    pub const fn code(self) -> i64 {
        match self {
            Outcome::Ok => 0,
            Outcome::Failed => 1,
            Outcome::Declined => 2,
            Outcome::Cancelled => 3,
            Outcome::Timeout => 4,
            Outcome::Conflict => 6,
            Outcome::Indeterminate => 7,
        }
    }

    /// The outcome's name in records.
    pub const fn name(self) -> &'static str {
        match self {
            Outcome::Ok => "ok",
            Outcome::Failed => "failed",
            Outcome::Declined => "declined",
            Outcome::Cancelled => "cancelled",
            Outcome::Timeout => "timeout",
            Outcome::Conflict => "conflict",
            Outcome::Indeterminate => "indeterminate",
        }
    }

    /// The `result_name` of this outcome, which is its name in upper case.
    pub fn result_name(self) -> String {
        self.name().to_uppercase()
    }
}

/// `result_code` of a job that has not reached its last stage.
pub const UNFINISHED: i64 = 5;

/// A job's stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The job has an id and is in the replicated queue.
    Submitted,
    /// The scheduler has accepted or declined the job.
    Scheduled,
    /// The job has started planning its change or running its first command.
    Executed,
    /// All of the job's commands are finished and stored.
    Finished,
    /// The job's change has a config revision, and the nodes that the job waits for have applied
    /// it.
    Committed,
}

/// An event that advances a job to another stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Move {
    /// The scheduler acquired the job's locks.
    Accept,
    /// The job was rejected by the scheduler or when its raft entry was applied, or it was
    /// cancelled before it started.
    Refuse,
    /// The job started planning its change or running its first command.
    Begin,
    /// The job ended.
    End {
        /// Whether the job created a config revision.
        revision: bool,
    },
    /// The nodes that the job waits for have applied its config revision.
    Commit,
}

/// A transition that the job life cycle does not allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a job in stage {stage:?} cannot {by:?}")]
pub struct IllegalMove {
    /// The job's stage.
    pub stage: Stage,
    /// The attempted transition.
    pub by: Move,
}

impl Stage {
    /// Every stage, in order.
    pub const ALL: [Stage; 5] =
        [Stage::Submitted, Stage::Scheduled, Stage::Executed, Stage::Finished, Stage::Committed];

    /// The stage's name in records and events.
    pub const fn name(self) -> &'static str {
        match self {
            Stage::Submitted => "submitted",
            Stage::Scheduled => "scheduled",
            Stage::Executed => "executed",
            Stage::Finished => "finished",
            Stage::Committed => "committed",
        }
    }

    /// The stage that transition `by` leads to, or an error if this stage does not allow it.
    pub const fn next(self, by: Move) -> Result<Stage, IllegalMove> {
        match (self, by) {
            (Stage::Submitted, Move::Accept) => Ok(Stage::Scheduled),
            (Stage::Scheduled, Move::Begin) => Ok(Stage::Executed),
            (Stage::Submitted | Stage::Scheduled, Move::Refuse) => Ok(Stage::Finished),
            (Stage::Scheduled | Stage::Executed, Move::End { .. }) => Ok(Stage::Finished),
            (Stage::Finished, Move::Commit) => Ok(Stage::Committed),
            (Stage::Submitted, Move::Begin | Move::End { .. } | Move::Commit)
            | (Stage::Scheduled, Move::Accept | Move::Commit)
            | (Stage::Executed, Move::Accept | Move::Refuse | Move::Begin | Move::Commit)
            | (Stage::Finished, Move::Accept | Move::Refuse | Move::Begin | Move::End { .. })
            | (
                Stage::Committed,
                Move::Accept | Move::Refuse | Move::Begin | Move::End { .. } | Move::Commit,
            ) => Err(IllegalMove { stage: self, by }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_only_advance_and_committed_is_final() {
        let moves = [
            Move::Accept,
            Move::Refuse,
            Move::Begin,
            Move::End { revision: false },
            Move::End { revision: true },
            Move::Commit,
        ];
        for stage in Stage::ALL {
            for by in moves {
                if let Ok(next) = stage.next(by) {
                    assert!(next > stage, "{stage:?} by {by:?} gave {next:?}");
                }
            }
        }
        assert!(moves.into_iter().all(|by| Stage::Committed.next(by).is_err()));
    }

    #[test]
    fn outcome_codes_match_the_wire_format() {
        let codes: Vec<i64> = Outcome::ALL.iter().map(|o| o.code()).collect();
        assert_eq!(codes, [0, 1, 2, 3, 4, 6, 7]);
    }
}
