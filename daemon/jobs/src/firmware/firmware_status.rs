//! `firmware_status`: lists installed versions, and marks outdated ones.

use super::inventory;
use super::options::{self, TAG, TARGETS};
use super::plan_format::{self, ANY_TARGET};
use crate::devices::params::{self, DEVICES_OR_ALL};
use crate::devices::rights;
use crate::{Job, JobError, Run};
use serde::Serialize;
use serde_json::{Value, json};
use tiebeam_core::declaration::Declaration;
use tiebeam_devices::firmware::image::images;
use tiebeam_devices::firmware::selection::{ImageSelector, SelectionOptions, VersionOrder};
use tiebeam_proto::Kind;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_status",
        kind: Kind::Read,
        summary: "Compare the running firmware with the newest images",
        description: "Returns `{rows}`, where each row is `{target, runs, image, newest, \
            compared, why, devices}`. Machines with the same values share a row.",
        params: &[DEVICES_OR_ALL, TARGETS, TAG],
        examples: &[r#"{"devices": "group:web", "targets": ["BIOS"]}"#],
        groups: rights::VIEWER_GROUPS,
        state_check: params::check_devices,
        scope: Some(rights::survey_scope),
        ..options::ACT
    },
    run: |run| Box::pin(firmware_status(run)),
};

#[derive(Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct StatusRow<'a> {
    target: &'a str,
    runs: Option<&'a str>,
    image: Option<&'a str>,
    newest: Option<&'a str>,
    compared: Option<VersionOrder>,
    why: Option<String>,
}

async fn firmware_status(run: Run) -> Result<Value, JobError> {
    let registry = rights::visible_registry(&run.state(), run.principal());
    let devices = params::selected_devices(&registry, run.params())?;
    let images = images(&run.state().config);
    let statuses = inventory::poll_fleet(&run, &registry, &devices).await?;
    let request = options::selection_options(run.params());
    let mut all = Vec::new();
    for (device, status) in devices.iter().zip(&statuses) {
        let name = device.target.name.as_str();
        match status
            .as_ref()
            .map_err(String::clone)
            .and_then(|status| Ok((&status.system, status.selected_items(run.params())?)))
        {
            Ok((system, items)) => all.extend(items.into_iter().map(|item| {
                (name, status_row(ImageSelector { images: &images, system, item }, &request))
            })),
            Err(why) => all.push((
                name,
                StatusRow { target: ANY_TARGET, why: Some(why), ..StatusRow::default() },
            )),
        }
    }
    plan_format::check_size(json!({"rows": plan_format::fold_rows(all)}))
}

fn status_row<'a>(choice: ImageSelector<'a>, request: &SelectionOptions) -> StatusRow<'a> {
    let row = StatusRow {
        target: &choice.item.target,
        runs: Some(&choice.item.version),
        ..StatusRow::default()
    };
    match choice.select_image(request) {
        Ok(((name, image), why)) => StatusRow {
            image: Some(name),
            newest: Some(&image.version),
            compared: Some(choice.compare(image)),
            why,
            ..row
        },
        Err(why) => StatusRow { why: Some(why), ..row },
    }
}
