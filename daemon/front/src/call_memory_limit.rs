//! Limits the memory held by large RPC calls in progress, and by their responses until they are
//! sent.
//!
//! A call may wait for minutes, a short batch can request a hundred large responses, and a client
//! need not read them. The bytes of calls and responses are therefore counted per user. A user over
//! the limit cannot start another call, and gets an error in place of a large response to a
//! read-only call. A call that changes something always gets its response, because it cannot safely
//! be repeated.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tiebeam_proto::limits::{OPEN_CALLS_BYTES_MAX, SMALL_CALL_BYTES};
use tiebeam_proto::{ErrorCode, RpcError};

/// The memory that each user's open calls and unsent responses occupy, in bytes.
#[derive(Debug, Default)]
pub struct RpcMemoryQuotaTracker {
    total: AtomicUsize,
    by_user: Mutex<HashMap<String, usize>>,
}

/// A guard that counts bytes against a user's limit until it is dropped.
#[derive(Debug)]
pub struct RpcMemoryQuotaGuard {
    calls: Arc<RpcMemoryQuotaTracker>,
    user: String,
    bytes: usize,
}

impl RpcMemoryQuotaTracker {
    /// Checks that the memory limits allow a user to start another call. The check always passes if
    /// no memory is currently charged to the user.
    ///
    /// # Errors
    /// Returns `too_busy` if the user's limit or the limit for all users is reached.
    pub fn check_user_limit(&self, user: &str) -> Result<(), RpcError> {
        let (user_max, all_max) = OPEN_CALLS_BYTES_MAX;
        let all = self.total.load(Relaxed);
        if all < user_max {
            return Ok(());
        }
        let (whose, limit) = match self.by_user.lock().get(user) {
            Some(own) if *own >= user_max => ("your", user_max),
            Some(_) if all >= all_max => ("all", all_max),
            _ => return Ok(()),
        };
        let text = format!("{whose} open calls and their answers have {} MiB", limit >> 20);
        Err(RpcError::new(ErrorCode::TooBusy, text)
            .hint("this call changed nothing; ask for fewer large answers at once"))
    }

    /// Counts the bytes of a call or response against the user. Returns `None` for small ones,
    /// which are not counted.
    pub fn track_bytes(self: &Arc<Self>, user: &str, bytes: usize) -> Option<RpcMemoryQuotaGuard> {
        if bytes <= SMALL_CALL_BYTES {
            return None;
        }
        *self.by_user.lock().entry(user.to_owned()).or_default() += bytes;
        self.total.fetch_add(bytes, Relaxed);
        Some(RpcMemoryQuotaGuard { calls: Arc::clone(self), user: user.to_owned(), bytes })
    }
}

impl Drop for RpcMemoryQuotaGuard {
    fn drop(&mut self) {
        self.calls.total.fetch_sub(self.bytes, Relaxed);
        let mut by_user = self.calls.by_user.lock();
        if let Some(own) = by_user.get_mut(&self.user) {
            *own -= self.bytes;
            if *own == 0 {
                by_user.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_users_over_the_limit_are_refused() {
        let (user_max, all_max) = OPEN_CALLS_BYTES_MAX;
        let calls = Arc::new(RpcMemoryQuotaTracker::default());
        let large = calls.track_bytes("eve", user_max);
        assert!(calls.check_user_limit("eve").is_err());
        assert!(calls.check_user_limit("bob").is_ok());
        drop(large);
        assert!(calls.check_user_limit("eve").is_ok());

        let _held =
            [calls.track_bytes("eve", all_max), calls.track_bytes("bob", SMALL_CALL_BYTES + 1)];
        assert!(calls.check_user_limit("bob").is_err());
        assert!(calls.check_user_limit("carol").is_ok());
        assert!(calls.track_bytes("carol", SMALL_CALL_BYTES).is_none());
    }
}
