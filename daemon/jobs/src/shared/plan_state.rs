//! What has become of a saved plan, for `job_info`, `what_happened` and errors.

use serde::Deserialize;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::record::{Change, JobRecord};

pub fn is_plan(record: &JobRecord) -> bool {
    record.result.result_plan.as_ref().is_some_and(|plan| plan["plan"] == *record.job)
}

/// A word for programs, and the end of a sentence that begins with "The plan".
pub fn describe(state: &State, id: &str) -> (&'static str, String) {
    let Some(plan) = state.saved_plan(id) else {
        return ("ended", "is used or has expired".to_owned());
    };
    let approval = plan.approved_by.as_ref().map(|user| format!("was approved by {user}, and "));
    let (word, rest) = match (&plan.used_by, &plan.rejection) {
        (Some(job), _) => ("applied", format!("was used by job {job}")),
        (_, Some(rejection)) => ("rejected", rejection.to_string()),
        _ if !state.is_plan_open(plan) => ("expired", "has expired unused".to_owned()),
        _ if approval.is_some() => ("approved", format!("waits for {} to apply it", plan.user)),
        _ if plan.is_requested => ("waiting", "waits for an approval".to_owned()),
        _ => ("open", "has not been applied".to_owned()),
    };
    (word, approval.unwrap_or_default() + &rest)
}

/// A path that has changed since the plan, so that its apply will probably end in conflict.
pub fn stale_path(state: &State, record: &JobRecord) -> Option<String> {
    let plan = record.result.result_plan.as_ref()?;
    let revision = |path: &str| state.config.revision_at(&ConfigPath::from_unchecked(path));
    let has_moved = |change: &Change| {
        let at = ConfigPath::from_unchecked(&change.path);
        ![DEFINITIONS, "permits"].contains(&at.section())
            && revision(&change.path).is_none_or(|it| Some(it) > plan["base_revision"].as_u64())
            && state.config.redacted_value(&at) != change.old
    };
    let mut uses = plan["targets"]["uses"].as_object().into_iter().flatten();
    let used =
        uses.find(|(path, then)| revision(path) != then.as_u64()).map(|(path, _)| path.clone());
    let changes = Vec::<Change>::deserialize(&plan["diff"]).unwrap_or_default();
    used.or(changes.into_iter().find(has_moved).map(|change| change.path))
}
