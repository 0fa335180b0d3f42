//! `firmware_image_set`: changes an image's metadata.

use super::{image_and_plan_lookup, shared_job_params};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::config::tree::merge_patch;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_devices::firmware::image::{FirmwareImageMetadata, STRING_FIELDS};
use tiebeam_devices::firmware::image_description_parser::normalise_list_fields;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the name of a stored image
    image: &'a str = mandatory(Line);
    /// the fields to change: {component, fits, version, order, tags, needs, …}
    fields: &'a Value = mandatory(Dict).with_string_only_pointers(&STRING_FIELDS);
    /// change the image even if a firmware snapshot needs this version (default: false)
    force: Option<bool> = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_image_set",
        summary: "Change the fields of a firmware image",
        description: "Maps are merged, lists are replaced, and a null removes a field. The job is \
            declined while an unfinished job needs the image.",
        params: Args::PARAMS,
        examples: &[r#"{"image": "r750-bios-1.15.2", "fields": {"tags": ["tested"]}}"#],
        locks: |_, _| vec![PathLock::write("firmware/images")],
        state_check: |state, _, params| merge_image_fields(state, params).map(drop),
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(firmware_image_set(run)),
};

fn merge_image_fields(state: &State, params: &Params) -> Result<Value, RpcError> {
    let before = image_and_plan_lookup::find_image(state, params)?;
    let old = state.config.redacted_value(&path(&["firmware", "images", Args::read(params).image]));
    let mut fields = merge_patch(old, Args::read(params).fields);
    normalise_list_fields(&mut fields);
    match FirmwareImageMetadata::parse(&fields)?.file == before.file {
        true => Ok(fields),
        false => Err(RpcError::invalid("fields", "an image keeps its `file`; load another one")),
    }
}

async fn firmware_image_set(run: Run) -> Result<Value, JobError> {
    let name = Args::read(run.params()).image;
    let fields = merge_image_fields(&run.state(), run.params())?;
    let at = path(&["firmware", "images", name]);
    image_and_plan_lookup::check_image_unused_by_jobs(&run, name)?;
    if run.get_config(&at).is_some_and(|old| old["version"] != fields["version"]) {
        image_and_plan_lookup::check_unused_by_snapshots(&run, name)?;
    }
    run.set_config(&at, fields)?;
    Ok(Value::Null)
}
