//! `firmware_image_add`: an internal child job that stores the good images of a load which fails,
//! because a job that fails loses its own changes. `job_list` omits this job.

use super::shared_job_params;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Declaration, Params, no_locks};

params! { struct Args<'a> {
    /// the fields of each new image, by its name
    images: Option<&'a Params> = mandatory(Dict);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_image_add",
        params: Args::PARAMS,
        // Its parent holds the lock of the images.
        locks: no_locks,
        since_level: feature_level::PARTIAL_LOADS,
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(firmware_image_add(run)),
};

async fn firmware_image_add(run: Run) -> Result<Value, JobError> {
    for (name, fields) in Args::read(run.params()).images.into_iter().flatten() {
        let at = path(&["firmware", "images", name]);
        run.depend_on(&at);
        if run.state().config.get(&at).is_some() {
            return Err(JobError::Failed(format!("another image has the name {name} now")));
        }
        run.set_config(&at, fields.clone())?;
    }
    Ok(Value::Null)
}
