//! Limits the calls that wait for jobs, per user and per node.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tiebeam_proto::limits::{WAITING_PER_NODE_MAX, WAITING_PER_USER_MAX};
use tiebeam_proto::{ErrorCode, RpcError};

/// Counts the waiting calls, per user and in total.
#[derive(Default)]
pub struct JobWaiterLimiter {
    inner: Mutex<JobWaiterCounts>,
}

#[derive(Default)]
struct JobWaiterCounts {
    all: usize,
    by_user: HashMap<String, usize>,
}

/// Counts one waiting call until it is dropped.
pub struct JobWaiterPermit {
    waiting: Arc<JobWaiterLimiter>,
    user: String,
}

impl JobWaiterLimiter {
    /// Acquires a permit for one more waiting call of `user`.
    ///
    /// # Errors
    /// `too_busy` if the user's or the node's limit is reached.
    pub fn acquire(self: &Arc<JobWaiterLimiter>, user: &str) -> Result<JobWaiterPermit, RpcError> {
        let mut counts = self.inner.lock();
        let of_user = counts.by_user.get(user).copied().unwrap_or(0);
        if of_user >= WAITING_PER_USER_MAX || counts.all >= WAITING_PER_NODE_MAX {
            let text = match of_user >= WAITING_PER_USER_MAX {
                true => format!("{of_user} of your calls are waiting already"),
                false => "too many calls are waiting on this node".to_owned(),
            };
            return Err(RpcError::new(ErrorCode::TooBusy, text)
                .hint("start jobs with job_start and ask for their results later"));
        }
        counts.all += 1;
        *counts.by_user.entry(user.to_owned()).or_default() += 1;
        Ok(JobWaiterPermit { waiting: self.clone(), user: user.to_owned() })
    }

    /// The number of waiting calls.
    pub fn waiting_call_count(&self) -> usize {
        self.inner.lock().all
    }
}

impl Drop for JobWaiterPermit {
    fn drop(&mut self) {
        let mut counts = self.waiting.inner.lock();
        counts.all -= 1;
        if let Some(count) = counts.by_user.get_mut(&self.user) {
            *count -= 1;
            if *count == 0 {
                counts.by_user.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_the_limit_that_was_reached() {
        let waiting = Arc::new(JobWaiterLimiter::default());
        let refused = |user: &str| waiting.acquire(user).map(drop).map_err(|error| error.message);
        let begin = |user: String| (0..WAITING_PER_USER_MAX).map(move |_| user.clone());
        let users = WAITING_PER_NODE_MAX / WAITING_PER_USER_MAX;
        let calls: Vec<JobWaiterPermit> = (0..users)
            .flat_map(|nth| begin(format!("user{nth}")))
            .map(|user| waiting.acquire(&user).expect("there is room"))
            .collect();
        assert_eq!(refused("user0"), Err("1000 of your calls are waiting already".to_owned()));
        assert_eq!(refused("late"), Err("too many calls are waiting on this node".to_owned()));
        drop(calls);
        assert_eq!((waiting.waiting_call_count(), refused("late")), (0, Ok(())));
    }
}
