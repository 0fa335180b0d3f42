//! Rollouts and previews of templates, and the scan for files that somebody has changed.

pub(crate) mod command;
pub mod drift;
pub mod preview;
mod problems;
pub(crate) mod rollout;
pub(crate) mod servers;
pub(crate) mod turns;

use super::{AddProblem, DueJobs, Feature, Task};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_jobs::templates::due_rollouts::AutoRolloutTemplateCache;

pub struct Templates;

impl Feature for Templates {
    fn tasks(&self, engine: &Arc<Engine>) -> Vec<Task> {
        vec![
            ("drift-scan", Box::pin(drift::run_drift_scan(engine.clone()))),
            ("server-survey", Box::pin(servers::run_surveys(engine.clone()))),
            ("server-news", Box::pin(turns::run_news(engine.clone()))),
            ("server-turns", Box::pin(turns::run_turns(engine.clone()))),
        ]
    }

    fn problems(&self, _: &Engine, state: &State, add: AddProblem<'_>) {
        problems::rollout_problems(state).into_iter().chain(servers::problems()).for_each(add);
    }

    fn is_problem_hidden(&self, _: &Engine, state: &State, id: &str) -> bool {
        let name = id.strip_prefix("rollout/").and_then(|it| it.strip_suffix("#revert"));
        name.is_some_and(|name| state.retractions.contains_key(name))
    }

    fn local_problems(&self, _: &Engine, add: AddProblem<'_>) {
        problems::template_drift_problems().into_iter().for_each(add);
    }

    fn metrics(&self, _: &Engine, state: &State, gauges: &mut Gauges) {
        let failed = state.rollouts.values().filter(|last| last.has_failed()).count();
        gauges.count("rollouts_failed", "Templates whose last rollout did not end ok", failed);
        let drifted = drift::drifted_files().values().map(Vec::len).sum();
        let help = "Managed files of this node that somebody has changed";
        gauges.count("managed_files_drifted", help, drifted);
        servers::metrics(gauges);
    }

    fn due_jobs(&self) -> Option<DueJobs> {
        let mut templates = AutoRolloutTemplateCache::default();
        Some(Box::new(move |engine, state, _| {
            templates.refresh(state);
            let due = rollout::due_rollouts(engine, state, &templates);
            due.iter().map(|due| rollout::to_template_apply_job(engine, state, due)).collect()
        }))
    }
}
