//! Check 27: a waiting job is due unless a lock is in its way, and otherwise it names a cause.

use super::{CheckResult, require};
use tiebeam_core::State;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::path_lock::PathLock;

pub(super) fn jobs_wait_only_for_their_locks(state: &State) -> CheckResult {
    if state.waiting.is_empty() {
        return Ok(());
    }
    let (due, root) = (state.due_jobs().schedule, Visibility::new(state, "root", 0));
    let held = state.running.iter().flat_map(|job| state.jobs[job].locks.iter());
    let in_doubt = state.doubts.values().flat_map(|doubt| doubt.locks.iter());
    let mut taken: Vec<&PathLock> = held.chain(in_doubt).collect();
    for job in state.waiting.iter().map(|job| &state.jobs[job]) {
        let is_free = !job.locks.iter().any(|lock| taken.iter().any(|it| it.conflicts_with(lock)));
        let (is_due, wait) = (due.contains(&job.sequence), state.wait_of(job, &root));
        let holds = is_due == is_free && wait.is_none() == is_free;
        require(holds, (27, "jobs_wait_only_for_their_locks"), || {
            format!("{}: free {is_free}, due {is_due}, waits for {wait:?}", job.record.job)
        })?;
        taken.extend(job.locks.iter());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture::{apply_next_entry, config_set_submission, single_node_state};
    use tiebeam_core::job::queue_index::QueueIndex;
    use tiebeam_core::raft_proposal::Body;

    #[test]
    fn invariant_27_a_job_that_the_scheduler_overlooks_is_found() {
        let mut state = single_node_state();
        let call = config_set_submission(&state);
        apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        assert_eq!(jobs_wait_only_for_their_locks(&state), Ok(()));
        state.queue = QueueIndex::default();
        assert_eq!(jobs_wait_only_for_their_locks(&state).unwrap_err().number, 27);
    }
}
