//! The table of in-flight locks ([`tiebeam_executor::submit::InflightLocks`]) that this node's
//! calls share. A guard releases a call's locks however the call ends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tiebeam_core::State;
use tiebeam_core::path_lock::Lock;
use tiebeam_executor::job_admission::{self, AdmittedCall};

/// A shared handle to the table of in-flight locks.
#[derive(Clone, Default)]
pub struct SharedInflightLocks {
    table: Arc<Mutex<job_admission::InflightLocks>>,
}

/// Holds in-flight locks, and releases them when dropped.
pub struct InflightGuard {
    inflight_locks: SharedInflightLocks,
    locks: Arc<[Lock]>,
}

impl SharedInflightLocks {
    fn table(&self) -> MutexGuard<'_, job_admission::InflightLocks> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves a job's locks if the job can complete in a single log entry.
    pub fn try_reserve_locks(
        &self,
        state: &State,
        admitted: &AdmittedCall,
    ) -> Option<InflightGuard> {
        let reserved = admitted.try_reserve_single_entry(state, &mut self.table());
        reserved
            .then(|| InflightGuard { inflight_locks: self.clone(), locks: admitted.locks.clone() })
    }
}

impl Drop for InflightGuard {
    fn drop(&mut self) {
        self.inflight_locks.table().release(&self.locks);
    }
}
