//! `plugin_remove`: uninstalls a plug-in, so that its jobs can no longer be submitted.

use super::plugin_list_and_info::{self, installed_plugin, name_param, schedules_using_jobs};
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::plugins::SECTION;
use tiebeam_proto::Kind;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "plugin_remove",
        kind: Kind::Modify,
        summary: "Remove a plug-in",
        description: "It is declined while a schedule runs one of its jobs. Jobs that have begun \
            go on. The archive and the values below `app` stay.",
        locks: |_, _| vec![PathLock::write(SECTION)],
        runs_on_full_disk: true,
        ..plugin_list_and_info::READ_ONE
    },
    run: |run| Box::pin(async move { plugin_remove(&run) }),
};

fn plugin_remove(run: &Run) -> Result<Value, JobError> {
    let jobs = installed_plugin(&run.state(), run.params())?.jobs;
    let schedules = schedules_using_jobs(run, |job| jobs.contains_key(job));
    if !schedules.is_empty() {
        let names = schedules.join(", ");
        return Err(JobError::Declined(format!("remove these schedules first: {names}")));
    }
    run.remove_config(&path(&[SECTION, name_param(run.params())]))?;
    super::warn_of_doomed_jobs(run, name_param(run.params()));
    Ok(Value::Null)
}
