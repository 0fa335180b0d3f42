//! Finds the paths and locks of a call, with the history at hand.

use super::environment::{DaemonJobEnvironment, JobExecutionIdentity};
use crate::engine::Engine;
use std::sync::Arc;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_jobs::Run;
use tiebeam_proto::RpcError;

fn run_before_admission(engine: &Arc<Engine>, user: &str, params: &Params) -> Run {
    let environment = DaemonJobEnvironment::new(engine.clone(), JobExecutionIdentity::default());
    Run::new(user.to_owned(), params.clone(), engine.applied.state(), Arc::new(environment))
}

/// Adds to the parameters of a promotion the paths that it may write.
pub(super) fn resolve_paths(
    engine: &Arc<Engine>,
    job: &Declaration,
    user: &str,
    params: &mut Params,
) -> Result<(), RpcError> {
    if job.name == "config_promote" {
        *params = tiebeam_jobs::resolve_promotion(&run_before_admission(engine, user, params))?;
    }
    Ok(())
}

pub(super) fn narrow(engine: &Arc<Engine>, call: &mut AdmittedJobCall) {
    let is_deferred = call.kwargs.not_before.is_some();
    if !call.kwargs.dry_run
        && let Some(locks) =
            narrowed(engine, call.declaration, &call.user, &call.params, is_deferred)
    {
        call.locks = locks.into();
    }
}

/// Returns `None` if the declared locks apply.
fn narrowed(
    engine: &Arc<Engine>,
    job: &Declaration,
    user: &str,
    params: &Params,
    is_deferred: bool,
) -> Option<Vec<PathLock>> {
    let lookup = tiebeam_jobs::locks::lookup_for(job)?;
    lookup(&run_before_admission(engine, user, params), is_deferred)
}

/// The locks that a dry run's call would take if it were real.
pub(super) fn of_real_run(
    engine: &Arc<Engine>,
    job: &Declaration,
    user: &str,
    params: &Params,
) -> Vec<PathLock> {
    narrowed(engine, job, user, params, false)
        .unwrap_or_else(|| job.required_locks(&engine.applied.state(), params))
}
