//! The agent's rules for a server that somebody has promoted, replaced or reconfigured by hand.
//!
//! The agent trusts no marker of its own, and compares the server's files and catalogs with what it
//! set. A timeline's number proves a history only for data that never left recovery by hand.

use super::PostgresAgentStateMachine;
use super::observations_and_actions::PostgresAgentObservation;

/// A server is restarted if a repair of its files has not ended an override within this time. The
/// override is then on its command line.
const OVERRIDE_TIMEOUT_MS: u64 = 5_000;

impl PostgresAgentStateMachine {
    pub(super) fn detect_tampering(&mut self, seen: &PostgresAgentObservation) {
        let poll = seen.last_poll_result();
        let is_overridden = poll.is_some_and(|poll| poll.is_overridden);
        let since_ms = self.overridden_since_ms.unwrap_or(seen.now_ms);
        self.overridden_since_ms = is_overridden.then_some(since_ms);
        if is_overridden {
            self.record_override();
        }
        match poll {
            _ if self.metadata.is_promoted => {}
            Some(poll) if poll.in_recovery => self.metadata.is_standby = true,
            Some(_) => self.mark_as_diverged(),
            None => {}
        }
    }

    pub(super) fn stays_overridden(&self, seen: &PostgresAgentObservation) -> bool {
        self.overridden_since_ms.is_some_and(|since| seen.now_ms - since >= OVERRIDE_TIMEOUT_MS)
    }

    pub(super) fn mark_as_diverged(&mut self) {
        self.metadata.is_diverged = true;
        self.metadata.is_standby = false;
    }

    /// Records that the server may have run with other settings than the agent's. A primary must
    /// then confirm its standbys again, after a checkpoint that the caller has not started yet.
    pub fn record_override(&mut self) {
        self.metadata.has_unprotected_commits |= self.metadata.is_promoted;
        self.in_epoch.effective_generation = None;
        self.in_epoch.confirmed = None;
    }

    /// Compares the stopped data with what the agent left, and returns whether it may start. The
    /// data can have changed while no agent was running.
    pub fn admit_data(&mut self, is_standby: bool, system_id: Option<u64>) -> bool {
        let known_id = std::mem::replace(&mut self.metadata.system_id, system_id);
        let was_replaced = known_id.is_some() && known_id != system_id;
        let has_left_recovery = self.metadata.is_standby && !is_standby;
        if was_replaced || has_left_recovery {
            self.mark_as_diverged();
            self.expects_server = false;
            return false;
        }
        true
    }
}
