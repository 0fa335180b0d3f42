//! The table of locks in flight ([`tiebeam_executor::submit::InflightLocks`]), shared by the calls
//! of this node; a call's locks are given back however it ends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tiebeam_core::State;
use tiebeam_core::lock::Lock;
use tiebeam_executor::submit::{self, AdmittedCall};

/// The table.
#[derive(Clone, Default)]
pub struct SharedInflightLocks {
    table: Arc<Mutex<submit::InflightLocks>>,
}

/// Locks in flight; given back when this is dropped.
pub struct InflightGuard {
    inflight_locks: SharedInflightLocks,
    locks: Arc<[Lock]>,
}

impl SharedInflightLocks {
    fn table(&self) -> MutexGuard<'_, submit::InflightLocks> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves the locks of a job that may be done in one entry.
    pub fn reserve(&self, state: &State, admitted: &AdmittedCall) -> Option<InflightGuard> {
        let reserved = admitted.try_reserve_once(state, &mut self.table());
        reserved
            .then(|| InflightGuard { inflight_locks: self.clone(), locks: admitted.locks.clone() })
    }
}

impl Drop for InflightGuard {
    fn drop(&mut self) {
        self.inflight_locks.table().release(&self.locks);
    }
}
