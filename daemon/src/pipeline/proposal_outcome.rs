//! Translates the result of a proposal into the executor's type.

use crate::state::proposer::{ProposalResult, ProposeError};
use tiebeam_executor::run::ProposalOutcome;

/// What the log said, in the executor's words.
pub fn proposal_outcome(answer: &ProposalResult) -> ProposalOutcome<'_> {
    match answer {
        Ok(answer) => ProposalOutcome::Answered(answer),
        // What is too long comes to its end by its deadline; meanwhile it is not hurried.
        Err(ProposeError::TooBusy | ProposeError::TooLong) => ProposalOutcome::TooBusy,
        Err(ProposeError::NotMaster) => ProposalOutcome::NotMaster,
        Err(ProposeError::Unknown) => ProposalOutcome::Unknown,
    }
}
