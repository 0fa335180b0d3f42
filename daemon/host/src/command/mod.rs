//! One command, from the policy check to its result. The crate describes the steps.

pub(crate) mod exec_policy;
pub(crate) mod journal;
pub(crate) mod launcher;
pub(crate) mod output_capture;
pub(crate) mod process_tree;
pub(crate) mod shim_supervisor;
pub(crate) mod spec;
pub(crate) mod start;
pub(crate) mod state_resolver;
pub(crate) mod stdin_writer;
