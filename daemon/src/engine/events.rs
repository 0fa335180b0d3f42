//! Queues the events that this node observes for the history.

use super::Engine;
use tiebeam_core::node_audit_events::{NodeAuditEvent, NodeObservedClusterEvent};

/// Spools an event that this node observes now, and wakes the sender.
pub fn spool_event(engine: &Engine, event: NodeObservedClusterEvent) {
    spool_event_after_index(engine, engine.applied.state().applied, event);
}

/// Queues an event for the history, ordered after the raft log index `after`. Events stay in the
/// spool file until all members run a version that can store them (feature level 3).
pub fn spool_event_after_index(engine: &Engine, after: u64, event: NodeObservedClusterEvent) {
    drop(engine.observations.append_observations(after, vec![NodeAuditEvent::Event(event)]));
}
