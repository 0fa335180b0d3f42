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
    pub told: Notify,
}

impl SnapshotOffers {
    /// Replaces the order.
    pub fn put(&self, mark: LogPosition) {
        *lock(&self.wanted) = Some(mark);
        self.told.notify_one();
    }

    /// The order that stands.
    pub fn current(&self) -> Option<LogPosition> {
        *lock(&self.wanted)
    }

    /// It is carried out, or given up.
    pub fn done(&self, mark: LogPosition) {
        let mut wanted = lock(&self.wanted);
        if *wanted == Some(mark) {
            *wanted = None;
        }
    }
}
