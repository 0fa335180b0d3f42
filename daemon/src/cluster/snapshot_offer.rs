//! The snapshot that this node was offered and has to fetch. A newer offer replaces an older one.

use super::lock;
use std::sync::Mutex;
use tiebeam_replica::LogPosition;
use tokio::sync::Notify;

/// The order that stands.
#[derive(Default)]
pub struct SnapshotOffers {
    wanted: Mutex<Option<LogPosition>>,
    /// Fires with a new order.
    pub changed: Notify,
}

impl SnapshotOffers {
    /// Replaces the order.
    pub fn put(&self, position: LogPosition) {
        *lock(&self.wanted) = Some(position);
        self.changed.notify_one();
    }

    /// The order that stands.
    pub fn current(&self) -> Option<LogPosition> {
        *lock(&self.wanted)
    }

    /// It is carried out, or given up.
    pub fn clear(&self, position: LogPosition) {
        let mut wanted = lock(&self.wanted);
        if *wanted == Some(position) {
            *wanted = None;
        }
    }
}
