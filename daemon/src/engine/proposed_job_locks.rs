//! The locks of jobs that this node has proposed but not yet applied. All calls on this node share
//! one [`LockQueue`]. A guard releases a call's locks however the call ends.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_executor::lock_queue::LockQueue;
use tiebeam_proto::json::weight_of_members;
use tokio::sync::{Semaphore, oneshot};

/// A call that waits in memory has no job id yet, so nobody can see or cancel it.
const WAIT_MAX_S: u64 = 5;
/// The waiting calls may have this many bytes of parameters together.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Each call counts with at least this size, so at most 1,024 wait.
const CALL_BYTES_MIN: usize = 16 << 10;

pub struct InflightJobLockTable {
    queue: Mutex<LockQueue<oneshot::Sender<()>>>,
    room: Semaphore,
}

impl Default for InflightJobLockTable {
    fn default() -> InflightJobLockTable {
        InflightJobLockTable { queue: Mutex::default(), room: Semaphore::new(WAITING_BYTES_MAX) }
    }
}

/// Holds in-flight locks, and releases them when dropped.
pub struct InflightLockGuard<'a> {
    table: &'a InflightJobLockTable,
    locks: &'a [PathLock],
    ticket: Option<u64>,
}

impl InflightJobLockTable {
    /// Waits for the call's turn. Returns `None` if the call must wait in State's queue instead.
    pub async fn acquire<'a>(
        &'a self,
        call: &AdmittedJobCall,
        locks: &'a Arc<[PathLock]>,
    ) -> Option<InflightLockGuard<'a>> {
        let guard = |ticket| InflightLockGuard { table: self, locks, ticket };
        let (_room, waiter, turn) = {
            let mut queue = self.queue.lock();
            if queue.try_acquire(locks) {
                return Some(guard(None));
            }
            let bytes = weight_of_members(&call.params).max(CALL_BYTES_MIN);
            let room = self.room.try_acquire_many(u32::try_from(bytes).ok()?).ok()?;
            let (wake, turn) = oneshot::channel();
            (room, guard(Some(queue.enqueue(locks.clone(), wake))), turn)
        };
        let limits = [call.kwargs.deadline_s, call.kwargs.start_within_s];
        let wait_s = limits.into_iter().flatten().fold(WAIT_MAX_S, u64::min);
        tokio::time::timeout(Duration::from_secs(wait_s), turn).await.is_ok().then_some(waiter)
    }
}

impl Drop for InflightLockGuard<'_> {
    fn drop(&mut self) {
        let granted = self.table.queue.lock().leave(self.locks, self.ticket);
        for wake in granted {
            // A call that has just stopped waiting releases the locks by its own guard.
            let _ = wake.send(());
        }
    }
}
