//! The decisions of job execution: scheduling, proposals, commands on a node, and timeouts. The
//! crate does no I/O, so the daemon and the simulation share it.
//!
//! Every module is a state machine or a plain function over [`State`] and the
//! words of its driver: no clock, no thread, no file, nothing random. There are two drivers, the
//! daemon and the simulation; a driver carries out what it is told, says what came of it, and
//! decides nothing. [`scheduler`] is a master's look at State, [`job_runner`] the function of one job on
//! it, [`command`] what that function asks the nodes for; [`agent`] is the node's side of a
//! command, [`journal`] what it writes down of one
//! and [`command_result`] how one ends; [`submit`] is a call's way into the log and
//! [`commit_wait`] the wait for the members. [`fault_injection`] lets a test leave a step out.

pub mod agent;
pub mod command;
pub mod command_result;
pub mod commit_wait;
pub mod expiry;
pub mod fault_injection;
pub mod job_runner;
pub mod journal;
pub mod scheduler;
pub mod submit;

use tiebeam_core::State;

/// A node's leadership, as raft last reported it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Whether it leads.
    pub is_leader: bool,
    /// The newest term it knows.
    pub term: u64,
}

impl Leadership {
    /// Whether this node is the master: it leads, and shows the first entry of its term, so that it
    /// has applied all that was committed before.
    pub fn is_master(&self, state: &State) -> bool {
        self.is_leader && state.term == self.term
    }

    /// Whether this node still leads in `term`.
    pub fn is_leader_in(&self, term: u64) -> bool {
        self.is_leader && self.term == term
    }
}
