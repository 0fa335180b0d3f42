//! Limits the calls that watch paths on a node. They have their own limit, so that they never make
//! a short call fail.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tiebeam_proto::limits::{WATCHERS_MAX, WATCHERS_RESERVE};
use tiebeam_proto::{ErrorCode, RpcError};

/// A watcher that was refused calls again within this time.
const REFUSAL_LASTS: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct WatcherSlots(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    all: usize,
    by_user: HashMap<String, usize>,
    refused: Option<Instant>,
}

/// Counts one watcher until it is dropped.
pub struct Slot<'a> {
    slots: &'a WatcherSlots,
    user: &'a str,
}

impl WatcherSlots {
    /// Anybody gets one of the first [`WATCHERS_MAX`] slots. Of the reserve, each user leaves a
    /// part to those who come later.
    ///
    /// # Errors
    /// `too_busy` if the user has their share.
    pub fn admit<'a>(&'a self, user: &'a str) -> Result<Slot<'a>, RpcError> {
        let counts = &mut *self.0.lock();
        let own = counts.by_user.get(user).copied().unwrap_or(0);
        let free = WATCHERS_MAX + WATCHERS_RESERVE - counts.all;
        if own >= free * (WATCHERS_MAX / WATCHERS_RESERVE) {
            counts.refused = Some(Instant::now());
            let all = counts.all;
            let text = format!("{all} calls are watching paths on this node, and {own} are yours");
            return Err(RpcError::new(ErrorCode::TooBusy, text)
                .hint("watch several paths with one call of `values`, or use another node"));
        }
        counts.all += 1;
        counts.by_user.insert(user.to_owned(), own + 1);
        Ok(Slot { slots: self, user })
    }

    pub fn refusal_problem(&self) -> Option<String> {
        let is_recent = self.0.lock().refused.is_some_and(|at| at.elapsed() < REFUSAL_LASTS);
        is_recent.then(|| {
            format!(
                "this node refuses watchers, because it has {WATCHERS_MAX}: give the servers the \
                 addresses of all nodes, or add a learner"
            )
        })
    }

    pub fn count(&self) -> usize {
        self.0.lock().all
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let counts = &mut *self.slots.0.lock();
        counts.all -= 1;
        match counts.by_user.get_mut(self.user) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(counts.by_user.remove(self.user)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_user_leaves_a_share_to_the_next() {
        let slots = WatcherSlots::default();
        let take_all = |user| Vec::from_iter(std::iter::from_fn(|| slots.admit(user).ok()));
        let taken = ["a", "b", "c", "d"].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [WATCHERS_MAX, 834, 139, 23]);
        drop(taken);
        assert_eq!((slots.count(), take_all("d").len()), (0, WATCHERS_MAX));
        assert!(slots.0.lock().by_user.is_empty());
    }
}
