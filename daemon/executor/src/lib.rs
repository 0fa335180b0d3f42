//! The decisions of job execution: scheduling, proposals, commands on a node, and timeouts. The
//! crate does no I/O, so the daemon and the simulation share it.
//!
//! Every module is a state machine or a plain function over [`State`] and its driver's inputs,
//! without clocks, threads, files or randomness. The two drivers are the daemon and the simulation.
//! A driver performs the requested actions and reports their results, but makes no decisions.
//!
//! On the master, [`job_call_admission`] admits a call, [`scheduler`] starts due jobs,
//! [`job_function_driver`] drives one job function, [`node_command_next_step`] handles that job
//! function's commands, and [`change_propagation_wait`] waits for the nodes to apply a change. On
//! each node, [`command_agent`] runs the commands, [`command_journal`] records their progress, and
//! [`command_result`] describes their results. [`fault_injection`] lets a test skip a step.

pub mod change_propagation_wait;
pub mod command_agent;
pub mod command_journal;
pub mod command_result;
pub mod command_slots;
pub mod crash_loop;
pub mod device_request_expiry;
pub mod fault_injection;
pub mod fault_tolerance;
pub mod job_call_admission;
pub mod job_function_driver;
pub mod lease_timers;
pub mod lock_queue;
pub mod node_command_next_step;
#[cfg(test)]
mod queue_property;
pub mod refused_scheduled_run;
pub mod saved_plan_params;
pub mod scheduler;

use tiebeam_core::State;

/// A node's leadership, as raft last reported it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalLeadershipStatus {
    /// Whether this node is the raft leader.
    pub is_leader: bool,
    /// The newest term that this node knows.
    pub term: u64,
}

impl LocalLeadershipStatus {
    /// Whether this node is the leader and has applied the first entry of its term. Only then has
    /// it applied everything that earlier masters committed.
    pub fn is_master(&self, state: &State) -> bool {
        self.is_leader && state.term == self.term
    }

    /// Whether this node still leads in `term`.
    pub fn is_leader_in(&self, term: u64) -> bool {
        self.is_leader && self.term == term
    }
}
