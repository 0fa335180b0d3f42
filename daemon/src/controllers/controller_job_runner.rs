//! Runs a job as the user root on behalf of a controller. The job is repeated until the replicated
//! state shows that it is no longer needed.

use super::POLL_INTERVAL;
use crate::engine::Engine;
use crate::features::DueJob;
use crate::pipeline::submit;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::Mode;

const FIRST_RETRY: Duration = Duration::from_secs(60);
const LONGEST_RETRY: Duration = Duration::from_secs(3600);

/// Runs the job repeatedly, with exponential backoff, and never returns. The controller aborts this
/// task once the job has had its effect.
pub(super) async fn repeat_job_until_aborted(engine: Arc<Engine>, job: DueJob) {
    let mut pause = FIRST_RETRY;
    let mut retry_error = None;
    loop {
        let ended = run_job_as_root(&engine, &job).await;
        if let (Err(why), Some((kind, subject))) = (ended, &job.problem) {
            let open = || engine.background_task_errors.register_task(*kind, subject.clone());
            retry_error.get_or_insert_with(open).set_error(why);
        }
        tokio::time::sleep(pause).await;
        pause = LONGEST_RETRY.min(2 * pause);
    }
}

/// Runs a job as root, or waits for an identical live job, which the previous master may have
/// started.
pub(super) async fn run_job_as_root(engine: &Arc<Engine>, job: &DueJob) -> Result<(), String> {
    let name = job.name;
    let params = job.params.as_object().cloned().unwrap_or_default();
    let id = loop {
        let state = engine.applied.state();
        let mut live =
            state.running.iter().chain(&state.waiting).map(|job| &state.jobs[job].record);
        if let Some(record) = live.find(|record| {
            &*record.name == name && *record.parameters == params && record.mode != Mode::DryRun
        }) {
            break record.job.to_string();
        }
        match submit::start_as_root(engine, job).await {
            Err(error)
                if crate::pipeline::child_job::is_transient_error(&error)
                    && engine.space.has_enough_space() =>
            {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            started => break started.map_err(|error| error.message)?.id,
        }
    };
    let _ = engine
        .applied
        .wait_for_job_end(parse_job_id(&id).map_or(0, |(_, sequence)| sequence))
        .await;
    let (record, _) =
        engine.job_record(&id).ok().flatten().ok_or_else(|| format!("see job {id}"))?;
    let why = record.result.result_desc.as_deref().unwrap_or_default();
    if record.outcome == Some(Outcome::Ok) { Ok(()) } else { Err(format!("{why} ({name} {id})")) }
}
