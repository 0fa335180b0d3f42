//! Applies a change of sessions or lock keys, and records each new or lost holder.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::leases::{Draft, LeaseProposal};
use crate::replicated_state::State;
use tiebeam_proto::record::AuditRecord;

impl State {
    pub(super) fn apply_lease(
        &mut self,
        entry: &mut ApplyContext,
        proposal: &LeaseProposal,
    ) -> ApplyResult {
        let (draft, result) = self.draft_lease(proposal, self.last_entry_time());
        self.commit_leases(entry, draft);
        ApplyResult::Lease(result)
    }

    pub(super) fn commit_leases(&mut self, entry: &mut ApplyContext, draft: Draft) {
        self.leases = draft.leases;
        for record in draft.records {
            let (by, log) = (Some(entry.header.proposer), Some(entry.index));
            self.archive_record(entry, &AuditRecord { by, log, ..record }, None);
        }
    }
}
