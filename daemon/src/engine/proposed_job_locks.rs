//! The locks of jobs that this node has proposed but not yet applied
//! ([`tiebeam_executor::job_call_admission::ProposedJobLockReservations`]). All calls on this node
//! share the table. A guard releases a call's locks however the call ends.

use parking_lot::Mutex;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_executor::job_call_admission::{self, AdmittedJobCall};

/// A shared handle to the table of in-flight locks.
#[derive(Clone, Default)]
pub struct InflightJobLockTable {
    table: Arc<Mutex<job_call_admission::ProposedJobLockReservations>>,
}

/// Holds in-flight locks, and releases them when dropped.
pub struct InflightLockGuard {
    inflight_locks: InflightJobLockTable,
    locks: Arc<[PathLock]>,
}

impl InflightJobLockTable {
    /// Reserves the locks of a job that is to be submitted and completed by a single raft log entry
    /// (the fast path). Returns `None` if the job cannot be completed that way.
    pub fn try_reserve_locks(
        &self,
        state: &State,
        admitted: &AdmittedJobCall,
    ) -> Option<InflightLockGuard> {
        let reserved = admitted.try_reserve_single_entry_locks(state, &mut self.table.lock());
        reserved.then(|| InflightLockGuard {
            inflight_locks: self.clone(),
            locks: admitted.locks.clone(),
        })
    }
}

impl Drop for InflightLockGuard {
    fn drop(&mut self) {
        self.inflight_locks.table.lock().release(&self.locks);
    }
}
