//! `firmware_image_delete`: deletes a stored firmware image.

use super::{image_and_plan_lookup, shared_job_params};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;

params! { struct Args<'a> {
    /// the name of a stored image
    image: &'a str = mandatory(Line);
    /// delete the image even if a firmware snapshot needs it (default: false)
    force: Option<bool> = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_image_delete",
        summary: "Delete a firmware image",
        description: "The job is declined while an unfinished job or a firmware snapshot needs \
            the image. Nodes remove the file two hours after the image is deleted.",
        params: Args::PARAMS,
        examples: &[r#"{"image": "r750-bios-1.13.2"}"#],
        locks: |_, _| vec![PathLock::write("firmware/images")],
        state_check: |state, _, params| image_and_plan_lookup::find_image(state, params).map(drop),
        runs_on_full_disk: true,
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(firmware_image_delete(run)),
};

async fn firmware_image_delete(run: Run) -> Result<Value, JobError> {
    let name = Args::read(run.params()).image;
    run.depend_on(&path(&["firmware"]));
    image_and_plan_lookup::find_image(&run.state(), run.params())?;
    image_and_plan_lookup::check_image_unused_by_jobs(&run, name)?;
    image_and_plan_lookup::check_unused_by_snapshots(&run, name)?;
    run.remove_config(&path(&["firmware", "images", name]))?;
    Ok(Value::Null)
}
