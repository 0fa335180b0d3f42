//! What a master runs while a member has a release before the previous one.
//!
//! Such a member could misread what today's jobs write, and that mix of versions is not tested. So
//! most jobs wait for [`FLOOR`]. Only reads and the jobs listed here check for lower levels.

use crate::engine::Engine;
use crate::engine::old_members::{obstacle, old_members};
use tiebeam_core::feature_level::{CHANGE_CONTROL, FLOOR, QUEUES};
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::{Job, State};
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_proto::{ErrorCode, Kind, RpcError};

/// The jobs that an upgrade or a running service needs.
const ESSENTIAL_JOBS: &[&str] = &[
    // The upgrade itself, which may need a second person.
    "approval_grant",
    "approval_reject",
    "approval_request",
    "lock_release",
    "master_change",
    "node_remove",
    "node_restart",
    // Databases.
    "db_backup_abort",
    "db_backup_start",
    "db_failover",
    "db_set",
    "db_switchover",
    // Changes that wait for a confirmation.
    "config_confirm",
    "config_revert",
    // Logins by single sign-on, and revocations.
    "permit_revoke",
    "token_revoke",
    "user_delete",
    "user_sync",
];

fn is_essential(name: &str, kind: Kind) -> bool {
    kind == Kind::Read || ESSENTIAL_JOBS.contains(&name)
}

/// Whether a stored job may neither start nor go on until the level has risen.
pub fn is_paused(state: &State, job: &Job) -> bool {
    state.feature_level < FLOOR && !is_essential(&job.record.name, job.record.kind)
}

/// The level from which every master understands these options.
fn level_of_options(options: &CallOptions) -> u32 {
    let CallOptions { dry_run, plan, confirm_within_s, not_before, start_within_s, .. } = options;
    if start_within_s.is_some() && not_before.is_none() {
        QUEUES
    } else if *dry_run || plan.is_some() || confirm_within_s.is_some() || not_before.is_some() {
        CHANGE_CONTROL
    } else {
        0
    }
}

/// A dead node must not block the cluster for ever. But a removal changes the cluster key, which
/// an old member that is online would have to take.
fn removes_only_the_dead(engine: &Engine, state: &State, call: &AdmittedJobCall) -> bool {
    let caller = super::submit::calling_user_and_time(engine, &call.user);
    // The job itself explains a wrong name.
    let removed = (call.declaration.targets)(state, caller, &call.params).unwrap_or_default().nodes;
    !removed.into_iter().chain(old_members(engine, state)).any(|node| engine.is_online(node))
}

/// Refuses a new job that must wait for the floor.
pub(super) fn check(
    engine: &Engine,
    state: &State,
    call: &AdmittedJobCall,
) -> Result<(), RpcError> {
    let job = call.declaration;
    if state.feature_level >= FLOOR
        || (is_essential(job.name, job.kind)
            && state.feature_level >= level_of_options(&call.kwargs)
            && (job.name != "node_remove" || removes_only_the_dead(engine, state, call)))
    {
        return Ok(());
    }
    let rising = || "the cluster is raising its feature level; call again".to_owned();
    Err(RpcError::new(ErrorCode::TooBusy, obstacle(engine, state).unwrap_or_else(rising)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_essential_job_exists() {
        for name in ESSENTIAL_JOBS {
            assert!(tiebeam_jobs::find_public_or_internal_job(name).is_some(), "{name}");
        }
    }

    #[test]
    fn an_option_needs_the_level_that_has_brought_it() {
        let plain = CallOptions::default;
        let not_before = Some(tiebeam_proto::time::Time(1));
        for (options, level) in [
            (plain(), 0),
            (CallOptions { dry_run: true, ..plain() }, CHANGE_CONTROL),
            (CallOptions { not_before, start_within_s: Some(1), ..plain() }, CHANGE_CONTROL),
            (CallOptions { start_within_s: Some(1), ..plain() }, QUEUES),
        ] {
            assert_eq!(level_of_options(&options), level);
        }
    }
}
