//! `firmware_status`: lists the installed firmware versions and compares them with the newest
//! images.

use super::inventory;
use super::plan_rows::{self, ANY_TARGET};
use super::shared_job_params::{self, TAG, TARGETS};
use crate::devices::access_rights;
use crate::devices::shared_params::{self, DEVICES_OR_ALL};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde::Serialize;
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_devices::firmware::image::images_from_config;
use tiebeam_devices::firmware::image_selection::{
    FirmwareImageSelector, FirmwareSelectionOptions, FirmwareVersionComparison,
};
use tiebeam_proto::Kind;

params! { struct Args<'a> {
    devices: Option<Strings<'a>> = DEVICES_OR_ALL;
    targets: Option<Strings<'a>> = TARGETS;
    tag: Option<&'a str> = TAG;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_status",
        kind: Kind::Read,
        summary: "Compare the running firmware with the newest images",
        description: "Returns `{rows}`, where each row is `{target, runs, image, newest, \
            compared, why, devices}`. Machines with the same values share a row.",
        params: Args::PARAMS,
        examples: &[r#"{"devices": "group:web", "targets": ["BIOS"]}"#],
        groups: access_rights::VIEWER_GROUPS,
        state_check: shared_params::check_device_selectors,
        scope: Some(access_rights::permit_scope_for_read_job),
        ..shared_job_params::ACT
    },
    run: |run| Box::pin(firmware_status(run)),
};

#[derive(Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct FirmwareStatusRow<'a> {
    target: &'a str,
    runs: Option<&'a str>,
    image: Option<&'a str>,
    newest: Option<&'a str>,
    compared: Option<FirmwareVersionComparison>,
    why: Option<String>,
}

async fn firmware_status(run: Run) -> Result<Value, JobError> {
    let registry = access_rights::visible_registry(&run.state(), run.caller_and_time());
    let devices = shared_params::selected_devices(&registry, run.params())?;
    let images = images_from_config(&run.state().config);
    let statuses = inventory::poll_fleet_firmware(&run, &registry, &devices).await?;
    let request = shared_job_params::image_selection_options(run.params());
    let mut all = Vec::new();
    for (device, status) in devices.iter().zip(&statuses) {
        let name = device.target.name.as_str();
        match status
            .as_ref()
            .map_err(String::clone)
            .and_then(|status| Ok((&status.system, status.selected_firmware_items(run.params())?)))
        {
            Ok((system, items)) => all.extend(items.into_iter().map(|item| {
                (
                    name,
                    build_status_row(
                        FirmwareImageSelector { images: &images, system, item },
                        &request,
                    ),
                )
            })),
            Err(why) => all.push((
                name,
                FirmwareStatusRow {
                    target: ANY_TARGET,
                    why: Some(why),
                    ..FirmwareStatusRow::default()
                },
            )),
        }
    }
    plan_rows::check_output_size(json!({"rows": plan_rows::merge_identical_rows(all)}))
}

fn build_status_row<'a>(
    choice: FirmwareImageSelector<'a>,
    request: &FirmwareSelectionOptions,
) -> FirmwareStatusRow<'a> {
    let row = FirmwareStatusRow {
        target: &choice.item.target,
        runs: Some(&choice.item.version),
        ..FirmwareStatusRow::default()
    };
    match choice.select_image(request) {
        Ok(((name, image), why)) => FirmwareStatusRow {
            image: Some(name),
            newest: Some(&image.version),
            compared: Some(choice.compare_with_installed(image)),
            why,
            ..row
        },
        Err(why) => FirmwareStatusRow { why: Some(why), ..row },
    }
}
