//! Converts the result of a raft proposal into the executor crate's `ProposalOutcome`.

use crate::state::proposer::{ProposalResult, ProposeError};
use tiebeam_executor::job_function_driver::ProposalOutcome;

/// Converts the result of a raft proposal into the executor crate's `ProposalOutcome`.
pub fn to_proposal_outcome(answer: &ProposalResult) -> ProposalOutcome<'_> {
    match answer {
        Ok(answer) => ProposalOutcome::Applied(answer),
        // A caller whose proposal can be too long handles that error before it gets here.
        Err(ProposeError::TooBusy | ProposeError::TooLong) => ProposalOutcome::TooBusy,
        Err(ProposeError::NotMaster) => ProposalOutcome::NotMaster,
        Err(ProposeError::Unknown) => ProposalOutcome::Unknown,
    }
}
