//! Registry of the API calls that other nodes forwarded and that are waiting on the master. When a
//! forwarding node shuts down, it cancels its calls here, as a local shutdown would.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use tiebeam_proto::limits::WAITING_PER_NODE_MAX;
use tokio_util::sync::CancellationToken;

/// Running forwarded calls, keyed by the sender's raft id and call number.
#[derive(Default)]
pub struct ForwardedCalls {
    running: Mutex<BTreeMap<(u64, u64), CancellationToken>>,
}

/// Keeps a running call registered, and thus cancellable, until dropped.
pub struct ForwardedCallGuard<'a> {
    calls: &'a ForwardedCalls,
    key: (u64, u64),
}

impl ForwardedCalls {
    /// Registers a call, so that the forwarding member can cancel it. Returns `None` if
    /// `WAITING_PER_NODE_MAX` calls are already registered, or if the member sent no call number or
    /// one that is in use. An unregistered call runs until the member abandons it.
    pub fn register(
        &self,
        member: u64,
        number: u64,
        stop: &CancellationToken,
    ) -> Option<ForwardedCallGuard<'_>> {
        let mut running = self.running.lock();
        let key = (member, number);
        if number == 0 || running.len() >= WAITING_PER_NODE_MAX || running.contains_key(&key) {
            return None;
        }
        running.insert(key, stop.clone());
        Some(ForwardedCallGuard { calls: self, key })
    }

    /// Makes a call that `member` forwarded stop waiting and return at once. Returns false if the
    /// call has already ended or is not registered yet.
    pub fn cancel_call(&self, member: u64, number: u64) -> bool {
        let found = self.running.lock().get(&(member, number)).cloned();
        // Cancel outside the lock, because it wakes the waiting task.
        found.inspect(CancellationToken::cancel).is_some()
    }
}

impl Drop for ForwardedCallGuard<'_> {
    fn drop(&mut self) {
        self.calls.running.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_stopped_by_its_member_while_it_runs() {
        let calls = ForwardedCalls::default();
        let stop = CancellationToken::new();
        assert!(!calls.cancel_call(1, 7), "the stop may overtake the call");
        let running = calls.register(1, 7, &stop);
        assert!(running.is_some() && calls.register(1, 7, &stop).is_none());
        assert!(!calls.cancel_call(2, 7) && !stop.is_cancelled(), "another member's call");
        assert!(calls.cancel_call(1, 7) && stop.is_cancelled());
        drop(running);
        assert!(!calls.cancel_call(1, 7) && calls.running.lock().is_empty());
    }

    #[test]
    fn calls_over_the_limit_or_without_a_number_are_not_registered() {
        let calls = ForwardedCalls::default();
        let stop = CancellationToken::new();
        assert!(calls.register(1, 0, &stop).is_none());
        let most = WAITING_PER_NODE_MAX as u64;
        let all: Vec<_> = (1..=most).map(|number| calls.register(1, number, &stop)).collect();
        assert!(all.iter().all(Option::is_some) && calls.register(1, most + 1, &stop).is_none());
    }
}
