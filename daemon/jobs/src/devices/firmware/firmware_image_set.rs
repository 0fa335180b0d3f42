//! `firmware_image_set`: changes what is known of an image.

use super::{options, stored};
use crate::devices::given;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::State;
use tiebeam_core::declaration::{Declaration, Param, Params, Type};
use tiebeam_core::lock::Lock;
use tiebeam_core::path::path;
use tiebeam_core::tree::merge_patch;
use tiebeam_devices::firmware::description::normalise;
use tiebeam_devices::firmware::image::{Image, STRING_FIELDS};
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_image_set",
        summary: "Change the fields of a firmware image",
        description: "Maps are merged, lists are replaced, and a null removes a field. Declined \
                      while a live job needs the image.",
        params: &[
            Param::must("image", Type::Line, "a stored image"),
            Param::must("fields", Type::Dict, "{component, fits, version, order, tags, needs, …}")
                .strings_at(&STRING_FIELDS),
            Param::may("force", Type::Bool, "although a snapshot needs this version; false"),
        ],
        examples: &[r#"{"image": "r750-bios-1.15.2", "fields": {"tags": ["tested"]}}"#],
        locks: |_, _| vec![Lock::write("firmware/images")],
        state_check: |state, _, params| merged(state, params).map(drop),
        ..options::MODIFY
    },
    run: |run| Box::pin(firmware_image_set(run)),
};

fn merged(state: &State, params: &Params) -> Result<Value, RpcError> {
    let before = stored::image(state, params)?;
    let old = state.config.value(&path(&["firmware", "images", given::text(params, "image")]));
    let mut fields = merge_patch(old, &params["fields"]);
    normalise(&mut fields);
    stored::check_level(state, &fields)?;
    match Image::read(&fields)?.file == before.file {
        true => Ok(fields),
        false => Err(RpcError::invalid("fields", "an image keeps its `file`; load another one")),
    }
}

async fn firmware_image_set(run: Run) -> Result<Value, JobError> {
    let (name, fields) = (given::text(run.params(), "image"), merged(&run.state(), run.params())?);
    let at = path(&["firmware", "images", name]);
    stored::check_idle(&run, name)?;
    if run.get(&at).is_some_and(|old| old["version"] != fields["version"]) {
        stored::check_snapshots(&run, name)?;
    }
    run.set(&at, fields).and(Ok(Value::Null))
}
