//! A plug-in's run: its folder, sandbox, limits and result.

pub(crate) mod resource_limits;
pub(crate) mod result_validation;
pub mod run_folder;
pub(crate) mod run_monitor;
pub mod sandbox;
