//! Deadlines of the requests that jobs send to devices through a node. A node never sends an
//! expired request. Once the deadline has passed, a job can therefore end and release its locks
//! even if the node never reported a result, without the risk that the request reaches the device
//! later.
//!
//! A request by ssh expires after 15 s, one to a BMC after 60 s, and a power cycle after 100 s plus
//! `down_s`. If its node is silent, the master ends it as `expired` 10 s later.

use crate::job_function_driver::should_stop_commands;
use tiebeam_core::State;
use tiebeam_core::job::live::NodeCommand;

/// The time left for a node to send a request to a device, in microseconds. The caller must pass
/// the master's state and clock. The sending node's own state may be out of date: while it catches
/// up after a partition, old log entries make an expired request look new.
pub fn remaining_send_time_us(state: &State, (job, key): (u64, &str), clock_us: u64) -> u64 {
    let open =
        state.jobs.get(&job).and_then(|job| job.unfinished_commands().find(|one| one.key == key));
    let wanted =
        open.filter(|one| one.terms.restores || !should_stop_commands(state, job, clock_us));
    wanted.map_or(0, |command| command.deadline_us.saturating_sub(clock_us))
}

/// The cluster time at which a request expires; `None` if its result is known or it does not exist.
pub fn request_expiry_us(state: &State, (job, key): (u64, &str)) -> Option<u64> {
    let job = state.jobs.get(&job).filter(|job| !job.has_ended())?;
    let (_, request) = job.unresolved_device_requests().find(|(_, one)| one.key == key)?;
    Some(request.expiry_us())
}

/// Whether a job that is being stopped still waits for a device request, for a command that undoes
/// a step, or for a child job that acts on a device.
pub fn has_pending_device_requests(state: &State, job: u64) -> bool {
    let Some(job) = state.jobs.get(&job) else { return false };
    let mut running = state.running.iter().map(|part| &state.jobs[part]);
    let is_restoring = |one: &NodeCommand| one.terms.restores && state.clock_us < one.deadline_us;
    job.unresolved_device_requests().next().is_some()
        || job.unfinished_commands().any(is_restoring)
        || running.any(|part| {
            part.direct_device_action().is_some() && part.child_key_under_parent(job).is_some()
        })
}
