//! What the master owes without a call: the start of deferred jobs, the return of held machines,
//! the end of expired snapshots. All of it follows from State, so a new master goes on.

use crate::engine::Engine;
use crate::pipeline::submit;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::job::parse_job_id;
use tiebeam_core::proposal::Body;
use tiebeam_proto::Outcome;
use tiebeam_proto::time::Time;
use tokio_util::task::AbortOnDropHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The first and the longest pause after a failure.
const RETRY: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(3600));

/// A job that the master has to bring about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum DueJob {
    Return { device: String, job: String },
    Expiry { snapshot: String, time: Time },
}

/// Looks until the node stops.
pub async fn reconcile(engine: Arc<Engine>) {
    let (mut due_jobs, mut read_at) = (BTreeSet::new(), [None; 2]);
    let mut tasks: BTreeMap<DueJob, AbortOnDropHandle<()>> = BTreeMap::new();
    while engine.sleep_unless_stopped(POLL_INTERVAL).await {
        let state = engine.applied.state();
        if !engine.is_master() {
            tasks.clear();
            continue;
        }
        let now =
            engine.cluster.clocks.own_off_us(&state).is_none().then(|| engine.proposer.wall());
        for enqueue in now.into_iter().flat_map(|now| state.due_deferred(now)) {
            // The next look finds a job again whose entry was lost.
            let _ = engine.proposer.propose(Body::Enqueue(enqueue)).await;
        }
        let revisions = ["devices", "firmware"]
            .map(|name| state.config.at(&[name]).map(|node| node.revision()));
        if std::mem::replace(&mut read_at, revisions) != revisions {
            due_jobs = due_jobs_of(&state);
        }
        // A task ends only by a panic, and is started again below.
        tasks.retain(|due_job, task: &mut AbortOnDropHandle<()>| {
            due_jobs.contains(due_job) && !task.is_finished()
        });
        let is_due = |due_job: &&DueJob| match due_job {
            DueJob::Return { job, .. } => state.live_job(job).is_none_or(|job| job.has_ended()),
            DueJob::Expiry { time, .. } => now >= Some(*time),
        };
        for due_job in due_jobs.iter().filter(is_due) {
            let begin = || {
                AbortOnDropHandle::new(tokio::spawn(retry_until_done(
                    engine.clone(),
                    due_job.clone(),
                )))
            };
            tasks.entry(due_job.clone()).or_insert_with(begin);
        }
    }
}

fn due_jobs_of(state: &State) -> BTreeSet<DueJob> {
    let below = |path: &[&str]| {
        state.config.at(path).and_then(|node| node.as_map()).into_iter().flat_map(|map| map.iter())
    };
    let returns = below(&["devices"]).filter_map(|(device, entry)| {
        let job = entry.as_map()?.get("held")?.text("job")?.to_owned();
        Some(DueJob::Return { device: device.to_string(), job })
    });
    let expiries = below(&["firmware", "snapshots"]).filter_map(|(snapshot, entry)| {
        Some(DueJob::Expiry {
            snapshot: snapshot.to_string(),
            time: Time::parse(entry.text("expires")?)?,
        })
    });
    returns.chain(expiries).collect()
}

/// Tries until State has the debt no more, which ends this task.
async fn retry_until_done(engine: Arc<Engine>, due_job: DueJob) {
    let (name, params, reason) = match &due_job {
        DueJob::Return { device, job } => {
            ("device_return", json!({"device": device, "after": job}), format!("owed by {job}"))
        }
        DueJob::Expiry { snapshot, .. } => {
            ("firmware_snapshot_delete", json!({"name": snapshot}), "expired".to_owned())
        }
    };
    let (mut pause, mut retry_error) = (RETRY.0, None);
    loop {
        if let (Err(why), DueJob::Return { device, .. }) =
            (run(&engine, name, &params, &reason).await, &due_job)
        {
            retry_error
                .get_or_insert_with(|| engine.retry_errors.open("held", device.clone()))
                .note(why);
        }
        tokio::time::sleep(pause).await;
        pause = RETRY.1.min(2 * pause);
    }
}

/// Runs a job as root, or waits for the one that the last master began.
async fn run(engine: &Arc<Engine>, name: &str, params: &Value, reason: &str) -> Result<(), String> {
    let params = params.as_object().cloned().unwrap_or_default();
    let id = loop {
        let state = engine.applied.state();
        let mut live =
            state.running.iter().chain(&state.waiting).map(|job| &state.jobs[job].record);
        if let Some(record) =
            live.find(|record| &*record.name == name && *record.parameters == params)
        {
            break record.job.to_string();
        }
        match submit::start_as_root(engine, name, params.clone(), reason).await {
            Err(error)
                if crate::pipeline::child_job::is_passing(&error) && engine.space.is_enough() =>
            {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            started => break started.map_err(|error| error.message)?.id,
        }
    };
    let _ = engine.applied.job_end(parse_job_id(&id).map_or(0, |(_, sequence)| sequence)).await;
    let (record, _) = engine.job(&id).ok().flatten().ok_or_else(|| format!("see job {id}"))?;
    let why = record.result.result_desc.as_deref().unwrap_or_default();
    if record.outcome == Some(Outcome::Ok) { Ok(()) } else { Err(format!("{why} ({name} {id})")) }
}
