//! Translates the result of a proposal into the executor's type.

use crate::state::proposer::{ProposalResult, ProposeError};
use tiebeam_executor::job_function_driver::ProposalOutcome;

/// Translates a proposal's result into the executor's type.
pub fn to_proposal_outcome(answer: &ProposalResult) -> ProposalOutcome<'_> {
    match answer {
        Ok(answer) => ProposalOutcome::Applied(answer),
        // An oversized proposal is retried like a busy one, and its job ends by its deadline.
        Err(ProposeError::TooBusy | ProposeError::TooLong) => ProposalOutcome::TooBusy,
        Err(ProposeError::NotMaster) => ProposalOutcome::NotMaster,
        Err(ProposeError::Unknown) => ProposalOutcome::Unknown,
    }
}
