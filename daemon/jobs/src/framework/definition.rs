//! Defines `Job`, which pairs a job's declaration with its job function.

use super::context::Run;
use super::error::JobError;
use futures_util::future::BoxFuture;
use serde_json::Value;
use tiebeam_core::job::declaration::Declaration;

/// A job's function. It returns the output (null for none) or an error.
pub type JobFn = fn(Run) -> BoxFuture<'static, Result<Value, JobError>>;

/// A built-in job: its declaration and its function.
#[derive(Clone, Copy)]
pub struct Job {
    pub declaration: Declaration,
    pub run: JobFn,
}
