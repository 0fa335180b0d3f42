//! Marks the lines of a definition's diff that replace a value which was set by hand since its last
//! apply. Otherwise such a line looks like a part of the commit under review.

use crate::shared::config_path_permits::permitted_paths;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::DEFINITIONS;

/// Each takes a read of the history.
const REVISIONS_MAX: usize = 100;

/// Adds `set_by` to such changes, with what `config_log` would tell the caller.
pub(super) fn add_authors(
    run: &Run,
    name: Option<&str>,
    changes: &mut Value,
) -> Result<(), JobError> {
    let (state, viewer) = (run.state(), run.caller_job_visibility());
    let logged = permitted_paths(run, "config_log");
    let is_logged = |at: &ConfigPath| logged.as_ref().is_none_or(|own| at.is_within(own));
    // Only a name tells when a definition was applied.
    let applied =
        name.map_or(Some(0), |name| state.config.revision_at(&path(&[DEFINITIONS, name])));
    let Some(applied) = applied else { return Ok(()) };
    let mut records = BTreeMap::new();
    for change in changes.as_array_mut().into_iter().flatten() {
        let at = ConfigPath::from_unchecked(change["path"].as_str().unwrap_or_default());
        let revision = state.config.revision_at(&at).unwrap_or(0);
        if at.section() != "app" || revision <= applied {
            continue;
        }
        if !records.contains_key(&revision) && records.len() < REVISIONS_MAX {
            records.insert(revision, run.history().record_of_revision(revision)?);
        }
        let Some(Some(record)) = records.get(&revision) else { continue };
        let sees_job = viewer.can_see(record);
        if &*record.name == "cluster_apply" || !sees_job && !is_logged(&at) {
            continue;
        }
        let mut paths = record.change.iter().map(|it| ConfigPath::from_unchecked(&it.path));
        let reason = record.reason.as_ref().filter(|_| sees_job || paths.all(|at| is_logged(&at)));
        change["set_by"] = json!({"user": record.user, "job": record.job, "reason": reason});
    }
    Ok(())
}
