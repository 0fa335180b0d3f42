//! A job's result that the caller must look at.

use std::ops::Deref;
use tiebeam_proto::ResultObject;

/// What [`Client::exec`](crate::Client::exec) returns, also for a job that has failed. It
/// dereferences to the [`ResultObject`].
///
/// The compiler reports a caller who drops it, because `?` alone would miss the failure:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// fn restart(client: &tiebeam::blocking::Client) -> Result<(), tiebeam::Error> {
///     client.exec("service_restart", serde_json::json!({}), &Default::default())?;
///     Ok(())
/// }
/// ```
///
/// ```
/// #![deny(unused_must_use)]
/// fn restart(client: &tiebeam::blocking::Client) -> Result<(), tiebeam::Error> {
///     client.run("service_restart", serde_json::json!({}), &Default::default())?;
///     Ok(())
/// }
/// ```
#[derive(Debug, Clone)]
#[must_use = "the job may have failed: look at `result_code`, or call `run`"]
pub struct ExecResult(pub ResultObject);

impl Deref for ExecResult {
    type Target = ResultObject;

    fn deref(&self) -> &ResultObject {
        &self.0
    }
}
