//! Answers a simulated client's call once its job has finished.

use super::*;

impl Simulation {
    /// Returns the reply once the job has ended and its change, if any, is committed.
    pub(super) fn poll_job_reply(
        &mut self,
        at: usize,
        number: u64,
        call: &mut Call,
        id: &str,
    ) -> Option<Reply> {
        let now_us = self.clock_us(at);
        let process = self.machines[at].process.as_ref()?;
        let record = match process.applied_state.live_job(id) {
            Some(job) if !job.has_ended() => return None,
            Some(job) => job.record.clone(),
            None => process.archive.jobs.get(id)?.clone(),
        };
        let Some(index) = change_index_awaiting_members(&process.applied_state, id) else {
            return Some(Reply::Done(record));
        };
        let wait = MemberApplyWaitTracker::begin(
            &process.applied_state,
            process.leadership(),
            index,
            now_us,
        );
        if let Some(may) = self.poll_commit_wait(at, &wait) {
            return Some(commit_reply(record, may));
        }
        let left_us = wait.deadline_us().saturating_sub(now_us);
        call.step = Step::Commit(record, wait);
        // Add a margin, because a slow clock reaches the deadline later.
        self.schedule_local(at, left_us + left_us / 1_000 + 1, Event::Call(number));
        None
    }
}
