//! The parts of the configuration that a job's record names as its dependencies.

use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::{ConfigPath, State, plugins};

/// Lists only what the parameters do not show, and what the job's caller may know. A device's
/// credentials are therefore absent: the holder of a permit reads the record.
pub fn of_call(state: &State, job: &Declaration, params: &Params) -> Vec<(String, String)> {
    if let Some(job) = job.plugin {
        let entry = format!("{}/{}", plugins::SECTION, job.plugin.name);
        return vec![(entry, format!("version {}", job.plugin.version))];
    }
    let with_revision = |at: ConfigPath| {
        let revision = state.config.revision_at(&at).map(|it| format!("revision {it}"));
        (at.as_str().to_owned(), revision.unwrap_or_else(|| "absent".to_owned()))
    };
    (job.uses)(state, params).into_iter().map(with_revision).collect()
}
