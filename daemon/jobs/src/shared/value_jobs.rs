//! What follows for a job from the values that it touches: its permits, locks and redaction.

use super::app_config_writes::{may_record, secret_paths, setting};
use super::config_path_permits::value_permits;
use super::secret_answers;
use std::collections::BTreeSet;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigTree, State};

/// The parameters of a job that writes only values below `app`.
pub(crate) trait WritesValues {
    /// A path that is absent or malformed gives the root, which no permit or free path covers.
    fn access<'a>(config: &ConfigTree, params: &'a Params) -> ValueAccess<'a>;
}

/// The defaults for such a job's declaration.
pub(crate) const fn declaration<A: WritesValues>() -> Declaration {
    Declaration {
        group: "configuration",
        values: Some(A::access),
        scope: Some(|state, caller, params| {
            value_permits(state, caller, &A::access(&state.config, params))
        }),
        locks: |state, params| locks(state, params, &A::access(&state.config, params)),
        state_check: |state, _, params| {
            secret_answers::check_values(state, params, &A::access(&state.config, params))
        },
        extra_secrets: |state, params| {
            let access = A::access(&state.config, params);
            Vec::from_iter(may_be_secret(state, params, &access).then_some(access.param))
        },
        suspect_params: |state, params| {
            let access = A::access(&state.config, params);
            Vec::from_iter(is_suspect(&state.config, &access).then_some(access.param))
        },
        has_volatile_preview: true,
        ..Declaration::MODIFY
    }
}

pub(crate) fn locks(state: &State, params: &Params, access: &ValueAccess<'_>) -> Vec<PathLock> {
    let written = BTreeSet::from_iter(access.written().cloned());
    let read = access.read.iter().filter(|path| !path.is_within(&written));
    let read = read.map(|path| PathLock::read(path.as_str()));
    let writes = written.iter().map(|path| PathLock::write(path.as_str()));
    writes.chain(read).chain(secret_answers::lock(state, params, access)).collect()
}

/// Whether a part of the given values is a secret, or may be one when the job runs.
fn may_be_secret(state: &State, params: &Params, access: &ValueAccess<'_>) -> bool {
    // A job that changes a schema may mark a part of the value while this one waits for it.
    // Redacting it then would be too late, because the record gets the parameters at submission.
    let may_await_schema = || {
        state.has_lock_conflict(&[PathLock::read("schemas")])
            && state.has_lock_conflict(&locks(state, params, access))
    };
    let values = access.given();
    !values.is_empty()
        && (secret_answers::has_secrets(params)
            || values.iter().any(|(at, value)| !secret_paths(&state.config, at, value).is_empty())
            || may_await_schema())
}

fn is_suspect(config: &ConfigTree, access: &ValueAccess<'_>) -> bool {
    let given = setting(access.given());
    let deleted = access.delete.iter().map(|path| (path.clone(), None));
    !given.is_empty() && !may_record(config, &deleted.chain(given).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_history_knows_each_job_that_declares_its_values() {
        for job in crate::JOBS.iter().map(|it| &it.declaration) {
            let is_known = tiebeam_history::search_filter::is_value_job(job.name);
            assert_eq!(is_known, job.values.is_some(), "{}", job.name);
        }
    }
}
