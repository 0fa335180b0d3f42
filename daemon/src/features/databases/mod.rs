//! PostgreSQL: this node's agents, and the master's failover loop.

pub mod agents;
mod archive_renewal;
pub mod certificate;
pub mod child_process;
pub mod failover;
pub(crate) mod metrics;
pub mod problems;
pub mod volume_requests;

use super::{AddProblem, DueJobs, Feature, Task};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_history::timeline::Problem;

pub struct Databases;

impl Feature for Databases {
    fn tasks(&self, engine: &Arc<Engine>) -> Vec<Task> {
        certificate::reload(engine);
        vec![
            ("database-agents", Box::pin(agents::run_database_agents(engine.clone()))),
            ("database-failover", Box::pin(failover::run_database_failover(engine.clone()))),
            ("volume-scan", Box::pin(problems::scan_volume_directories(engine.clone()))),
        ]
    }

    fn problems(&self, engine: &Engine, state: &State, add: AddProblem<'_>) {
        if engine.is_master() {
            problems::cluster_problems(engine, state).into_iter().for_each(add);
        }
    }

    fn is_problem_hidden(&self, engine: &Engine, state: &State, id: &str) -> bool {
        problems::is_hidden(engine, state, id)
    }

    fn local_problems(&self, engine: &Engine, add: AddProblem<'_>) {
        problems::local_problems(engine)
            .into_iter()
            .for_each(|text| add(Problem::new("volume", text)));
        certificate::problem(engine)
            .into_iter()
            .for_each(|text| add(Problem::new("database_certificate", text)));
    }

    fn metrics(&self, engine: &Engine, _: &State, gauges: &mut Gauges) {
        metrics::add_database_gauges(engine, gauges);
    }

    fn due_jobs(&self) -> Option<DueJobs> {
        Some(Box::new(|_, _, _| failover::DUE_JOBS.lock().clone()))
    }
}
