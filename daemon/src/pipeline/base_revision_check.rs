//! Enforces a call's optional `base_revision`, the config revision against which the user previewed
//! a change. The call is refused if the affected part of the configuration has changed since that
//! revision.

use super::environment::{DaemonJobEnvironment, JobExecutionIdentity};
use crate::engine::Engine;
use std::sync::Arc;
use tiebeam_core::config::diff::{Difference, differences};
use tiebeam_core::{ConfigPath, State};
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_jobs::framework::environment::History;
use tiebeam_proto::path::common_ancestor;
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
    let locks = if call.kwargs.dry_run {
        super::call_locks::of_real_run(engine, call.declaration, &call.user, &call.params).into()
    } else {
        call.locks.clone()
    };
    let paths = Vec::from_iter(locks.iter().filter_map(|lock| ConfigPath::parse(&lock.path).ok()));
    let above = ConfigPath::from_unchecked(common_ancestor(paths.iter().map(ConfigPath::as_str)));
    let base_tree = environment
        .path_at_revision(&above, base)
        .map_err(|error| stale_revision_error(error.to_string()))?;
    let counts = |it: &Difference| {
        state.has_number_types_at(base)
            || it
                .old
                .as_ref()
                .zip(it.new.as_ref())
                .is_none_or(|(old, new)| !old.has_same_content(new))
    };
    let changed =
        paths.iter().find(|at| differences(&base_tree, &state.config, at).iter().any(counts));
    changed.map_or(Ok(()), |place| {
        Err(stale_revision_error(format!("{place} has changed since revision {base}")))
    })
}
