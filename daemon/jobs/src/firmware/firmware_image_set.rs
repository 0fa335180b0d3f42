//! `firmware_image_set`: changes an image's metadata.

use super::{options, references};
use crate::devices::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::State;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::lock::Lock;
use tiebeam_core::path::path;
use tiebeam_core::tree::merge_patch;
use tiebeam_devices::firmware::image::{Image, STRING_FIELDS};
use tiebeam_devices::firmware::metadata::normalise_lists;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_image_set",
        summary: "Change the fields of a firmware image",
        description: "Maps are merged, lists are replaced, and a null removes a field. The job is \
            declined while an unfinished job needs the image.",
        params: &[
            Param::mandatory("image", ParamType::Line, "the name of a stored image"),
            Param::mandatory(
                "fields",
                ParamType::Dict,
                "the fields to change: {component, fits, version, order, tags, needs, …}",
            )
            .strings_at(&STRING_FIELDS),
            Param::optional(
                "force",
                ParamType::Bool,
                "change the image even if a firmware snapshot needs this version (default: false)",
            ),
        ],
        examples: &[r#"{"image": "r750-bios-1.15.2", "fields": {"tags": ["tested"]}}"#],
        locks: |_, _| vec![Lock::write("firmware/images")],
        state_check: |state, _, params| merged_fields(state, params).map(drop),
        ..options::MODIFY
    },
    run: |run| Box::pin(firmware_image_set(run)),
};

fn merged_fields(state: &State, params: &Params) -> Result<Value, RpcError> {
    let before = references::find_image(state, params)?;
    let old = state.config.value(&path(&["firmware", "images", params::text(params, "image")]));
    let mut fields = merge_patch(old, &params["fields"]);
    normalise_lists(&mut fields);
    references::check_feature_level(state, &fields)?;
    match Image::parse(&fields)?.file == before.file {
        true => Ok(fields),
        false => Err(RpcError::invalid("fields", "an image keeps its `file`; load another one")),
    }
}

async fn firmware_image_set(run: Run) -> Result<Value, JobError> {
    let name = params::text(run.params(), "image");
    let fields = merged_fields(&run.state(), run.params())?;
    let at = path(&["firmware", "images", name]);
    references::check_image_unused(&run, name)?;
    if run.get(&at).is_some_and(|old| old["version"] != fields["version"]) {
        references::check_snapshots(&run, name)?;
    }
    run.set(&at, fields)?;
    Ok(Value::Null)
}
