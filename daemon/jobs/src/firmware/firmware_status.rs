//! `firmware_status`: lists installed versions, and marks outdated ones.

use super::inventory;
use super::options::{self, TAG, TARGETS};
use super::plan_rows::{self, ANY_TARGET};
use crate::devices::params::{self, DEVICES_OR_ALL};
use crate::devices::rights;
use crate::{Job, JobError, Run};
use serde::Serialize;
use serde_json::{Value, json};
use tiebeam_core::declaration::Declaration;
use tiebeam_devices::firmware::image::images;
use tiebeam_devices::firmware::selection::{Choice, Compared, SelectionOptions};
use tiebeam_proto::Kind;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_status",
        kind: Kind::Read,
        summary: "Show the firmware that runs, beside the newest images",
        description: "Returns `{rows}`, each `{target, runs, image, newest, compared, why, \
                      devices}`. Machines that are alike share a row.",
        params: &[DEVICES_OR_ALL, TARGETS, TAG],
        examples: &[r#"{"devices": "group:web", "targets": ["BIOS"]}"#],
        groups: rights::LOOKERS,
        state_check: params::check_devices,
        scope: Some(rights::scope_of_survey),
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
    compared: Option<Compared>,
    why: Option<String>,
}

async fn firmware_status(run: Run) -> Result<Value, JobError> {
    let registry = rights::visible(&run.state(), run.principal());
    let devices = params::devices(&registry, run.params())?;
    let images = images(&run.state().config);
    let seen = inventory::all(&run, &registry, &devices).await?;
    let request = options::selection_options(run.params());
    let mut all = Vec::new();
    for (device, seen) in devices.iter().zip(&seen) {
        let name = device.target.name.as_str();
        match seen
            .as_ref()
            .map_err(String::clone)
            .and_then(|seen| Ok((&seen.system, seen.items(run.params())?)))
        {
            Ok((system, items)) => all.extend(
                items
                    .into_iter()
                    .map(|item| (name, row(Choice { images: &images, system, item }, &request))),
            ),
            Err(why) => all.push((
                name,
                StatusRow { target: ANY_TARGET, why: Some(why), ..StatusRow::default() },
            )),
        }
    }
    plan_rows::bounded(json!({"rows": plan_rows::fold(all)}))
}

fn row<'a>(choice: Choice<'a>, request: &SelectionOptions) -> StatusRow<'a> {
    let row = StatusRow {
        target: &choice.item.target,
        runs: Some(&choice.item.version),
        ..StatusRow::default()
    };
    match choice.pick(request) {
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
