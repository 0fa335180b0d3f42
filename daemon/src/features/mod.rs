//! The daemon's part of each feature: its loops, problems, metrics and due jobs. A new feature
//! implements [`Feature`], and gets a row in [`ALL`].

pub(crate) mod confirmations;
pub mod databases;
pub mod devices;
pub mod feeds;
pub mod files;
mod freezes;
mod leases;
pub mod plugins;
mod schedules;
mod sign_on;
pub mod templates;

use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use futures_util::future::BoxFuture;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_history::cause::Trigger;
use tiebeam_history::timeline::Problem;
use tiebeam_jobs::framework::environment::TaskKind;
use tiebeam_proto::time::Time;

/// Problems are reported in this order.
pub const ALL: &[&dyn Feature] = &[
    &databases::Databases,
    &files::Files,
    &devices::Devices,
    &feeds::Feeds,
    &confirmations::Confirmations,
    &freezes::Freezes,
    &schedules::Schedules,
    &templates::Templates,
    &sign_on::SignOn,
    &leases::Leases,
];

/// A named loop that runs until the node stops.
pub type Task = (&'static str, BoxFuture<'static, ()>);
pub type AddProblem<'a> = &'a mut dyn FnMut(Problem);
/// Lists the jobs that are due now, and may keep a cache. The time is `None` while the master's
/// clock is suspect.
pub type DueJobs = Box<dyn FnMut(&Engine, &State, Option<Time>) -> Vec<DueJob> + Send>;

pub trait Feature: Sync {
    fn tasks(&self, _: &Arc<Engine>) -> Vec<Task> {
        Vec::new()
    }

    /// The problems of the whole cluster.
    fn problems(&self, _: &Engine, _: &State, _: AddProblem<'_>) {}

    /// Whether the cluster's problem with this id may still last, although `problems` lacks it.
    fn is_problem_hidden(&self, _: &Engine, _: &State, _id: &str) -> bool {
        false
    }

    /// The problems of this node.
    fn local_problems(&self, _: &Engine, _: AddProblem<'_>) {}

    fn metrics(&self, _: &Engine, _: &State, _: &mut Gauges) {}

    /// The master calls the returned function four times a second.
    fn due_jobs(&self) -> Option<DueJobs> {
        None
    }
}

/// A job that the master runs as root, again and again, for as long as it is due.
#[derive(Clone)]
pub struct DueJob {
    pub name: &'static str,
    /// Among the jobs of one name, a new key starts at once, and a known one keeps its pauses.
    pub key: String,
    pub params: Value,
    pub reason: String,
    pub triggers: Vec<Trigger>,
    /// The key under which a failed attempt is reported as a health problem: a kind such as
    /// `revert`, and the affected job or device. With `None`, failures are not reported.
    pub problem: Option<(TaskKind, String)>,
}

/// The reason why a feature cannot prepare its command on this node.
pub enum SetupError {
    /// The node's settings or its kernel forbid the run.
    Refused(String),
    Failed(String),
}
