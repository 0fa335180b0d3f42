//! Wakes the calls that wait for a change of the lock keys with some prefix.

use parking_lot::Mutex;
use std::collections::HashMap;
use tiebeam_core::leases::Leases;
use tokio::sync::watch;

#[derive(Default)]
pub struct LockKeyWatchers(Mutex<HashMap<String, watch::Sender<()>>>);

pub struct LockKeyWatch<'a> {
    watchers: &'a LockKeyWatchers,
    prefix: &'a str,
    changes: watch::Receiver<()>,
}

impl LockKeyWatchers {
    /// Call it before State is read, so that no change is missed.
    pub fn watch<'a>(&'a self, prefix: &'a str) -> LockKeyWatch<'a> {
        let changes = self.0.lock().entry(prefix.to_owned()).or_default().subscribe();
        LockKeyWatch { watchers: self, prefix, changes }
    }

    pub(super) fn wake(&self, old: &Leases, new: &Leases) {
        if old.counter == new.counter {
            return;
        }
        let by_prefix = self.0.lock();
        if old.pause != new.pause {
            return by_prefix.values().for_each(|watchers| watchers.send_replace(()));
        }
        for key in old.changed_keys(new).take_while(|_| !by_prefix.is_empty()) {
            let prefixes = (1..=key.len()).filter_map(|end| key.get(..end));
            prefixes.filter_map(|it| by_prefix.get(it)).for_each(|it| it.send_replace(()));
        }
    }
}

impl LockKeyWatch<'_> {
    pub async fn changed(&mut self) {
        // It cannot fail, because the sender stays while it has a receiver.
        let _ = self.changes.changed().await;
    }
}

impl Drop for LockKeyWatch<'_> {
    fn drop(&mut self) {
        let mut by_prefix = self.watchers.0.lock();
        // Two watches that end together must not each count the other.
        self.changes = watch::channel(()).1;
        if by_prefix.get(self.prefix).is_some_and(|it| it.receiver_count() == 0) {
            by_prefix.remove(self.prefix);
        }
    }
}
