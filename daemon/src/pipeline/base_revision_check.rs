//! Enforces a call's optional `base_revision`, the config revision against which the user previewed
//! a change. The call is refused if the affected part of the configuration has changed since that
//! revision.

use super::environment::{DaemonJobEnvironment, JobExecutionIdentity};
use crate::engine::Engine;
use std::sync::Arc;
use tiebeam_core::{ConfigPath, State};
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_jobs::framework::environment::History;
use tiebeam_proto::{ErrorCode, RpcError};

fn stale_revision_error(why: String) -> RpcError {
    RpcError::new(ErrorCode::Conflict, why).field("base_revision").hint("make a new preview")
}

/// Refuses a call if a config path that the call locks has changed since the call's base revision,
/// or if another job is about to change such a path.
pub(super) fn check_base_revision(
    engine: &Arc<Engine>,
    call: &AdmittedJobCall,
    state: &State,
    has_conflict: bool,
) -> Result<(), RpcError> {
    let Some(base) = call.kwargs.base_revision else { return Ok(()) };
    if has_conflict {
        return Err(stale_revision_error("another job is changing the same place".to_owned()));
    }
    let environment = DaemonJobEnvironment::new(engine.clone(), JobExecutionIdentity::default());
    let base_tree = environment
        .config_at_revision(base)
        .map_err(|error| stale_revision_error(error.to_string()))?;
    let locks = if call.kwargs.dry_run {
        super::call_locks::of_real_run(engine, call.declaration, &call.user, &call.params).into()
    } else {
        call.locks.clone()
    };
    let mut paths = locks.iter().filter_map(|lock| ConfigPath::parse(&lock.path).ok());
    let changed = paths.find(|path| {
        let [then, now] = [&base_tree, &state.config].map(|it| it.redacted_value(path));
        if state.has_number_types_at(base) {
            return then != now;
        }
        !tiebeam_proto::whole_floats::are_equivalent(then.as_ref(), now.as_ref())
    });
    changed.map_or(Ok(()), |place| {
        Err(stale_revision_error(format!("{place} has changed since revision {base}")))
    })
}
