//! What still goes on. A job has no record before its end, so the answer comes from State.

use crate::Run;
use tiebeam_core::Job;
use tiebeam_proto::Kind;
use tiebeam_proto::record::Mode;
use tiebeam_proto::time::Time;

/// Jobs that the answer names.
const NAMED_MAX: usize = 3;

/// One line about the running jobs that fit and began by `until`, the oldest first.
pub(super) fn answer(run: &Run, until: Time, fits: impl Fn(&Job) -> bool) -> Option<String> {
    let state = run.state();
    let counts = |job: &&Job| {
        let record = &job.record;
        record.kind != Kind::Read
            && record.mode != Mode::DryRun
            && record.stages.submitted <= Some(until)
            && (state.sees_every_job(run.caller()) || *record.user == *run.caller())
            && fits(job)
    };
    let jobs = Vec::from_iter(state.running.iter().map(|job| &*state.jobs[job]).filter(counts));
    let told = jobs.iter().take(NAMED_MAX).map(|Job { record, .. }| {
        let since = record.stages.scheduled.or(record.stages.submitted).unwrap_or_default();
        let reason = record.reason.as_ref().map(|why| format!(", {why}")).unwrap_or_default();
        format!("{} {} since {since} ({}{reason})", record.name, record.job, record.user)
    });
    let more = (jobs.len() > NAMED_MAX).then(|| format!("{} more", jobs.len() - NAMED_MAX));
    let told = Vec::from_iter(told.chain(more));
    (!told.is_empty()).then(|| format!("Still running: {}.", told.join("; ")))
}
