//! Keeps a stored job from killing one master after another.
//!
//! Each node remembers which jobs were computing when it died. A new master asks the voters for
//! that before it runs a stored job. The log could not carry it, because the next master would die
//! before the entry is committed. [`crash_loop`] has the rule.

use super::upgrade_floor;
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::Job;
use tiebeam_core::job::wait::Wait;
use tiebeam_executor::crash_loop::{self, Death, Position, Verdict};
use tiebeam_executor::job_function_driver::JobStopReason;
use tiebeam_proto::Outcome;

const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A suspect waits this long for dead voters, so that their deaths count and the cluster keeps its
/// majority at the next one.
const RESTART_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(serde::Serialize, serde::Deserialize)]
pub struct DeathsRequest;

impl PeerRequest for DeathsRequest {
    const ROUTE: Route = Route::get("deaths");
    type Response = Vec<Death>;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(engine.crashes.deaths())
    }
}

/// Returns the deaths that the voters remember, and whether all voters have answered.
async fn ask_voters(engine: &Arc<Engine>) -> (Vec<Death>, bool) {
    let voters = Vec::from_iter(engine.applied.state().voters().map(|(node, _)| node));
    let ask = |node| engine.request_if_online(node, DeathsRequest, ANSWER_TIMEOUT);
    let answers = join_all(voters.into_iter().map(ask)).await;
    let is_complete = answers.iter().all(Option::is_some);
    (answers.into_iter().flatten().flatten().collect(), is_complete)
}

/// Whether the job was submitted under an earlier master.
fn is_inherited(engine: &Engine, job: &Job) -> bool {
    job.record.scheduling.term < engine.role.borrow().term
}

/// What keeps this job from starting or going on, if the master does.
pub(super) fn pause_of(engine: &Engine, job: &Job) -> Option<Wait> {
    if engine.is_in_safe_mode() && is_inherited(engine, job) {
        return Some(Wait::SafeMode);
    }
    upgrade_floor::is_paused(&engine.applied.state(), job).then_some(Wait::Upgrade)
}

#[derive(Default)]
pub(super) struct CrashGuard {
    /// The voters' answers, and the term in which they were asked.
    known: tokio::sync::Mutex<(u64, Vec<Death>)>,
    /// Held while a suspect computes.
    suspect_turn: parking_lot::Mutex<()>,
}

pub(super) enum Clearance {
    Run {
        is_suspect: bool,
    },
    /// The job ends without a run of its function.
    End(JobStopReason),
    /// This node is no longer the master.
    Leave,
}

impl CrashGuard {
    /// Waits until it is known what becomes of a job whose function is due.
    pub async fn clear(&self, engine: &Arc<Engine>, job: &Job) -> Clearance {
        if !is_inherited(engine, job) {
            return Clearance::Run { is_suspect: false };
        }
        let term = engine.role.borrow().term;
        let position = Position::of(job);
        let mut verdict = self.first_verdict(engine, term, position).await;
        let mut has_heard_all = false;
        let begun = Instant::now();
        while engine.role.borrow().leadership().is_leader_in(term) {
            let is_suspect = verdict == Verdict::Suspect;
            if let Verdict::End { deaths } = verdict {
                tracing::error!(
                    job = &*job.record.job,
                    deaths,
                    "a job that kills masters is ended"
                );
                engine.crashes.add_ended_job(&job.record.job);
                let text = format!("{deaths} masters died while they planned this job");
                return Clearance::End(JobStopReason { outcome: Outcome::Failed, text });
            }
            if pause_of(engine, job).is_some() {
                let live = engine.applied.state().jobs.get(&job.sequence).cloned();
                if let Some(by) = live.as_ref().and_then(|job| job.cancel.as_deref()) {
                    return Clearance::End(JobStopReason::cancelled(by));
                }
            } else if !is_suspect || has_heard_all || begun.elapsed() >= RESTART_WAIT {
                return Clearance::Run { is_suspect };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            if is_suspect && !has_heard_all {
                let (deaths, is_complete) = ask_voters(engine).await;
                (verdict, has_heard_all) = (crash_loop::judge(position, &deaths), is_complete);
            }
        }
        Clearance::Leave
    }

    /// All jobs that a master inherits share one round of questions.
    async fn first_verdict(&self, engine: &Arc<Engine>, term: u64, job: Position) -> Verdict {
        let mut known = self.known.lock().await;
        if known.0 != term {
            *known = (term, ask_voters(engine).await.0);
        }
        crash_loop::judge(job, &known.1)
    }

    /// Runs a job's function, and leaves a trace for as long as it computes.
    pub async fn trace<T>(
        &self,
        engine: &Engine,
        job: &Job,
        is_suspect: bool,
        function: impl Future<Output = T>,
    ) -> T {
        let mut function = std::pin::pin!(function);
        std::future::poll_fn(|context| {
            let _turn = is_suspect.then(|| self.suspect_turn.lock());
            let state = engine.applied.state();
            let position = Position::of(state.jobs.get(&job.sequence).map_or(job, |live| live));
            engine.crashes.compute(position, || function.as_mut().poll(context))
        })
        .await
    }
}
