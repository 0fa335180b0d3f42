//! The locks that a call holds in memory, from its plan until its entry is applied.

use super::{Call, Step};
use crate::simulation::Simulation;

impl Simulation {
    /// The one-entry path if it can be taken; else the long one.
    pub(super) fn reserve(&mut self, at: usize, number: u64, call: &mut Call) {
        let Some(process) = &mut self.machines[at].process else { return };
        // A wait in memory is the same as a later arrival, so a call here never waits.
        let locks = call.overwrite_lock.as_ref().unwrap_or(&call.admitted.locks).clone();
        if !call.admitted.fits_single_entry(&call.view)
            || !process.inflight_locks.try_acquire(&locks)
        {
            call.overwrite_lock = None;
            return self.queue(at, number, call);
        }
        call.reserved = Some(locks);
        call.step = Step::Plan;
        self.step_soon(at, number);
    }

    pub(super) fn reserve_whole_path(&mut self, at: usize, number: u64, call: &mut Call) {
        self.release_locks(at, call);
        call.overwrite_lock = None;
        call.step = Step::Reserve;
        self.step_soon(at, number);
    }

    pub(super) fn release_locks(&mut self, at: usize, call: &mut Call) {
        if let Some(process) = &mut self.machines[at].process
            && let Some(locks) = call.reserved.take()
        {
            process.inflight_locks.leave(&locks, None);
        }
    }
}
