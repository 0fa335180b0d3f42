//! Applies audit records, logouts and upgraded password hashes.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::raft_proposal::{PasswordRehashProposal, REVOKED_MAX, RevokeBearerTokenProposal};
use crate::replicated_state::State;
use std::sync::Arc;
use tiebeam_proto::record::AuditRecord;

impl State {
    pub(super) fn apply_audit_records(
        &mut self,
        entry: &mut ApplyContext,
        facts: &[AuditRecord],
    ) -> ApplyResult {
        for fact in facts {
            // This older kind of entry has never stored these two.
            let record = AuditRecord { path: None, token: None, ..fact.clone() };
            self.archive_record(entry, &record, None);
        }
        ApplyResult::Done
    }

    pub(super) fn apply_revoke_token(
        &mut self,
        entry: &mut ApplyContext,
        revoke: &RevokeBearerTokenProposal,
    ) -> ApplyResult {
        // Wake the tasks that watch the replicated state, so that connections that logged in with
        // the revoked token are closed now. They would otherwise stay open until the next state
        // change.
        entry.wake_scheduler_and_agent();
        if self.revoked.len() < REVOKED_MAX {
            self.revoked.insert(Arc::from(revoke.token.as_str()), revoke.expires_us);
        }
        ApplyResult::Done
    }

    pub(super) fn apply_password_rehash(&mut self, rehash: &PasswordRehashProposal) -> ApplyResult {
        if let Some(credential) = self.credentials.get_mut(rehash.user.as_str())
            && credential.hash.as_deref() == Some(rehash.old.as_str())
        {
            credential.hash = Some(rehash.new.clone());
        }
        ApplyResult::Done
    }
}
