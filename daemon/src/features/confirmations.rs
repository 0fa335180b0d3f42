//! Reverts a configuration change that was not confirmed before its deadline, or with which a
//! template's rollout or a server has failed.

use super::templates::turns;
use super::{AddProblem, DueJobs, Feature};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use crate::features::DueJob;
use serde_json::json;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_history::cause::Trigger;
use tiebeam_history::timeline::{Problem, kinds};
use tiebeam_jobs::framework::environment::TaskKind;
use tiebeam_jobs::framework::servers::{Report, Watcher};
use tiebeam_jobs::templates::due_rollouts::AutoRolloutTemplateCache;
use tiebeam_proto::limits::REASON_BYTES_MAX;

pub(super) struct DueRevert {
    job: Arc<str>,
    failed_rollout: Option<Arc<str>>,
    failed_server: Option<Arc<Watcher>>,
}

pub(super) fn changes_to_revert(
    state: &State,
    now: Now,
    templates: &AutoRolloutTemplateCache,
) -> impl Iterator<Item = DueRevert> {
    state.unconfirmed.values().filter_map(move |change| {
        let failed_rollout = templates.failed_rollout_for_change(state, change);
        let failed_server = turns::failure_of(&change.job).map(|it| it.server.watcher);
        let is_due =
            failed_rollout.is_some() || failed_server.is_some() || change.remaining_us(now) == 0;
        is_due.then(|| DueRevert { job: change.job.clone(), failed_rollout, failed_server })
    })
}

impl DueRevert {
    fn reason(&self) -> String {
        let job = &self.job;
        match (&self.failed_rollout, &self.failed_server) {
            (Some(rollout), _) => format!("the rollout {rollout} of job {job} has failed"),
            (None, Some(server)) => {
                let Report { host, error, .. } = &server.report;
                let error = error.as_deref().unwrap_or("it has died in its turn");
                let text = format!("{host:.63} has failed with job {job}: {error}");
                text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
            }
            (None, None) => format!("job {job} was not confirmed in time"),
        }
    }

    pub fn to_revert_job(&self) -> DueJob {
        DueJob {
            name: "config_revert",
            key: format!("{} {:?}", self.job, self.failed_rollout),
            params: json!({"job_id": self.job}),
            reason: self.reason(),
            triggers: [&self.job]
                .into_iter()
                .chain(&self.failed_rollout)
                .map(|job| Trigger::Job(job.to_string()))
                .collect(),
            problem: Some((TaskKind::Revert, self.job.to_string())),
        }
    }
}

pub struct Confirmations;

impl Feature for Confirmations {
    fn problems(&self, engine: &Engine, _: &State, add: AddProblem<'_>) {
        for job in engine.background_task_errors.errors_of_kind(TaskKind::Revert).keys() {
            let remedy =
                "`tiebeam history` has the reason; remove the cause, or confirm the change";
            add(Problem::new(
                "revert",
                format!("the revert of job {job} has failed and is retried: {remedy}"),
            )
            .about(&kinds::JOB, job));
        }
    }

    fn metrics(&self, _: &Engine, state: &State, gauges: &mut Gauges) {
        gauges.count(
            "unconfirmed_changes",
            "Changes that wait for a confirmation",
            state.unconfirmed.len(),
        );
    }

    fn due_jobs(&self) -> Option<DueJobs> {
        let mut templates = AutoRolloutTemplateCache::default();
        Some(Box::new(move |engine, state, _| {
            if state.unconfirmed.is_empty() {
                return Vec::new();
            }
            templates.refresh(state);
            let due = changes_to_revert(state, engine.now_for_expiry(), &templates);
            due.map(|change| change.to_revert_job()).collect()
        }))
    }
}
