//! Watches a standby's WAL replay: whether it runs, lags, or is blocked by a client.

use super::observations_and_actions::{
    PostgresAgentAction, PostgresAgentObservation, PostgresServerState,
};

/// Replay is late when received WAL has waited this long. The end of the WAL can be part of a
/// record for up to 15 s, until the primary logs its running transactions.
pub const LATE_AFTER_MS: u64 = 20_000;
/// A server that does not answer counts as replaying for this long after it began a WAL segment.
const SEGMENT_TIME_MS: u64 = 10_000;
/// A standby is restarted if its clients' sessions have not ended within this time.
const UNBLOCK_TIMEOUT_MS: u64 = 5_000;

/// Each timer is a value of replay's progress, and the time at which it was first seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    /// A received position that replay has not reached.
    awaited: Option<(u64, u64)>,
    /// The progress of a server that does not answer.
    progress: Option<(u64, u64)>,
    /// The position at which replay waits for a client.
    blocked: Option<(u64, u64)>,
}

/// Returns the timer with its old time if it has this value, and else restarts it.
fn keep_or_restart(timer: Option<(u64, u64)>, value: u64, now_ms: u64) -> (u64, u64) {
    timer.filter(|(known, _)| *known == value).unwrap_or((value, now_ms))
}

impl Timers {
    pub(super) fn update(&mut self, seen: &PostgresAgentObservation) {
        let behind = seen.last_poll_result();
        let behind =
            behind.filter(|poll| poll.is_streaming && poll.position.lsn < poll.received_lsn);
        self.awaited = behind.map(|poll| {
            let unreached = self.awaited.filter(|(lsn, _)| poll.position.lsn < *lsn);
            unreached.unwrap_or((poll.received_lsn, seen.now_ms))
        });
        self.progress = match seen.server {
            PostgresServerState::Unavailable { progress: progress @ 1.. } => {
                Some(keep_or_restart(self.progress, progress, seen.now_ms))
            }
            _ => None,
        };
        if !seen.last_poll_result().is_some_and(|poll| poll.is_replay_blocked) {
            self.blocked = None;
        }
    }

    pub(super) fn is_late(&self, seen: &PostgresAgentObservation) -> bool {
        self.awaited.is_some_and(|(_, since_ms)| seen.now_ms - since_ms >= LATE_AFTER_MS)
    }

    /// Whether an instance without a primary still has WAL to replay.
    pub(super) fn is_under_way(&self, seen: &PostgresAgentObservation) -> bool {
        let is_replaying = match seen.last_poll_result() {
            Some(poll) => poll.in_recovery && !poll.is_replay_idle,
            None => self.progress.is_some_and(|(_, at_ms)| seen.now_ms - at_ms < SEGMENT_TIME_MS),
        };
        is_replaying && seen.settings.upstream.is_none()
    }

    /// Whether a server without a primary has run out of WAL before it could accept sessions.
    pub(super) fn has_ended_closed(&self, seen: &PostgresAgentObservation) -> bool {
        self.progress.is_some() && seen.settings.upstream.is_none() && !self.is_under_way(seen)
    }

    /// The action that lets replay go on, if it waits for a client. A lower
    /// `max_standby_streaming_delay` would not do, because a waiting replay loads no settings.
    pub(super) fn unblock(
        &mut self,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        let poll = seen.last_poll_result().filter(|poll| poll.is_replay_blocked)?;
        let (lsn, since_ms) = keep_or_restart(self.blocked, poll.position.lsn, seen.now_ms);
        self.blocked = Some((lsn, since_ms));
        match seen.now_ms - since_ms < UNBLOCK_TIMEOUT_MS {
            true => Some(PostgresAgentAction::EndClientSessions),
            false => Some(PostgresAgentAction::StopImmediately),
        }
    }
}
