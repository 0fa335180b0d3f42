//! The snapshot that this node was offered and has to fetch. A newer offer replaces an older one.

use parking_lot::Mutex;
use tiebeam_replica::RaftLogPosition;
use tokio::sync::Notify;

/// Holds the pending snapshot offer.
#[derive(Default)]
pub struct SnapshotOfferSlot {
    wanted: Mutex<Option<RaftLogPosition>>,
    /// Notified when a new offer arrives.
    pub changed: Notify,
}

impl SnapshotOfferSlot {
    /// Replaces the pending offer.
    pub fn replace_offer(&self, position: RaftLogPosition) {
        *self.wanted.lock() = Some(position);
        self.changed.notify_one();
    }

    /// The pending offer, if any.
    pub fn current(&self) -> Option<RaftLogPosition> {
        *self.wanted.lock()
    }

    /// Clears an offer that was fetched or abandoned, unless a newer one has replaced it.
    pub fn clear(&self, position: RaftLogPosition) {
        let mut wanted = self.wanted.lock();
        if *wanted == Some(position) {
            *wanted = None;
        }
    }
}
