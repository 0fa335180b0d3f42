//! What a dry run says that its job would delete, replace or stop. A diff shows only the
//! configuration, so without these sentences the deletion of a file would look harmless.

use super::error::list_some;
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::bucket_files::BucketFileChange;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::raft_proposal::{JobFunctionResult, PlannedStateWrite};
use tiebeam_core::saved_plans::PlanMark;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::locks;

const NAMED_MAX: usize = 10;

/// Adds the job's own `effect` to the plan of its dry run.
pub(super) fn add_declared(plan: &mut JobFunctionResult, job: &Declaration, params: &Params) {
    let Some(preview) = plan.dry_run.as_mut().filter(|_| !job.effect.is_empty()) else { return };
    let effect = params.iter().fold(job.effect.to_owned(), |text, (name, value)| {
        let items = one_or_many(value);
        let words = Vec::from_iter(items.iter().filter_map(Value::as_str));
        text.replace(&format!("{{{name}}}"), &list_some(&words, NAMED_MAX))
    });
    match preview["effects"].as_array_mut() {
        Some(effects) => effects.push(effect.into()),
        None => preview["effects"] = vec![effect].into(),
    }
}

/// What a write takes away that no diff shows.
pub(super) fn of_write(state: &State, write: &PlannedStateWrite) -> Option<String> {
    let file = |verb: &str, path: &str| {
        let old = state.files.get(path)?;
        Some(format!("{verb} the file {path} ({} bytes, job {}) for good", old.bytes, old.job))
    };
    Some(match write {
        PlannedStateWrite::File { change } => match change {
            BucketFileChange::Put { path, .. } => {
                file("replaces", path).unwrap_or_else(|| format!("adds the file {path}"))
            }
            BucketFileChange::Delete { path } => file("deletes", path)?,
            BucketFileChange::DeleteAll { bucket } => {
                let count = state.bucket_file_count(bucket);
                format!("deletes all files of the bucket {bucket} for good: {count}")
            }
        },
        PlannedStateWrite::ApiTokenRevoke { id } => {
            let token = state.api_tokens.get(id.as_str())?;
            format!("revokes the API token {}/{}", token.user, token.name)
        }
        PlannedStateWrite::CancelTokenJobs { user, name } => {
            format!("cancels the waiting jobs of the API token {user}/{name}")
        }
        PlannedStateWrite::PermitRevoke { id } => {
            format!("revokes the permit {id} of {}", state.permits.issued.get(id)?.to)
        }
        PlannedStateWrite::Credential { user, .. } => {
            state.user_entry_revision(user)?;
            format!("replaces the password of {user}, and ends their sessions")
        }
        PlannedStateWrite::Factor { user, sealed: None } => {
            format!("removes the second factor of {user} for good, and ends their sessions")
        }
        PlannedStateWrite::BreakSessions { ids, .. } => {
            let sessions = ids.iter().filter_map(|id| state.leases.sessions.get(id.as_str()));
            let keys = BTreeSet::from_iter(sessions.flat_map(|it| &it.keys));
            let names = Vec::from_iter(keys.into_iter().map(|key| locks::name_of(key)));
            format!("takes these locks from their holders: {}", list_some(&names, NAMED_MAX))
        }
        PlannedStateWrite::LockRelease { job } => format!("releases the locks of job {job}"),
        PlannedStateWrite::MarkPlan { plan, mark: PlanMark::Rejection(_) } => {
            format!("ends the plan {plan}")
        }
        PlannedStateWrite::ForgetSecrets { path } => {
            format!("deletes the old secrets of {path} for good")
        }
        _ => return None,
    })
}
