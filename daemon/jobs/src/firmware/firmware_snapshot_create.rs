//! `firmware_snapshot_create`: records the installed versions.

use super::{device_filter, image_and_plan_lookup, plan_rows, shared_job_params};
use crate::devices::shared_params::{self, DEVICES};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_devices::config::check_name;
use tiebeam_devices::firmware::image::images_from_config;
use tiebeam_devices::firmware::image_selection::FirmwareImageSelector;
use tiebeam_devices::firmware::version_ordering::means_no_firmware_installed;
use tiebeam_devices::hostlist;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::time::Time;

/// Maximum lifetime of a firmware snapshot: ten years.
const EXPIRY_S_MAX: i64 = 315_360_000;

params! { struct Args<'a> {
    /// a name for the new snapshot
    name: &'a str = mandatory(Line);
    devices: Strings<'a> = DEVICES;
    /// seconds until the snapshot is deleted (default: never)
    expires_in_s: Option<i64> = optional(Int).with_range(1, EXPIRY_S_MAX);
    targets: Option<Strings<'a>> = shared_job_params::TARGETS;
    filter: Option<&'a Value> = device_filter::FILTER;
    fas_request: Option<&'a Value> = device_filter::FAS_REQUEST;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_snapshot_create",
        summary: "Record the running firmware versions for a later rollback",
        description: "To plan a rollback to these versions, call `firmware_update` with \
            `snapshot`. Returns `{rows, no_way_back, unread}`, where `no_way_back` lists the \
            targets that have no rollback image.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "october", "devices": "all"}"#],
        locks: |_, params| {
            vec![PathLock::write(format!("firmware/snapshots/{}", Args::read(params).name))]
        },
        precheck: |params| check_name("name", Args::read(params).name),
        state_check: |state, caller, params| {
            shared_params::check_device_selectors(state, caller, params)?;
            device_filter::check(&DeviceRegistry::from_config(&state.config), params)
        },
        targets: crate::devices::shared_params::resolve_targets_default_all,
        ..shared_job_params::ACT
    },
    run: |run| Box::pin(firmware_snapshot_create(run)),
};

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct FirmwareSnapshotRow<'a> {
    target: &'a str,
    version: &'a str,
    image: Option<&'a String>,
}

async fn firmware_snapshot_create(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let state = run.state();
    let name = args.name;
    if image_and_plan_lookup::firmware_snapshots(&state).contains_key(name) {
        return Err(JobError::Conflict(format!("there is a snapshot {name}; take another name")));
    }
    let registry = DeviceRegistry::from_config(&state.config);
    let images = images_from_config(&state.config);
    let devices = shared_params::selected_devices(&registry, run.params())?;
    let (devices, statuses) = device_filter::poll_matching(&run, &registry, devices).await?;
    let mut all = Vec::new();
    let mut unread = Vec::new();
    for (device, status) in devices.iter().map(|device| device.target.name.as_str()).zip(&statuses)
    {
        let Ok(status) = status else {
            unread.push(device);
            continue;
        };
        let items = status.selected_firmware_items(run.params()).unwrap_or_default();
        for item in items.into_iter().filter(|item| !means_no_firmware_installed(&item.version)) {
            let image = FirmwareImageSelector { images: &images, system: &status.system, item }
                .image_for_version(&item.version);
            all.push((
                device,
                FirmwareSnapshotRow {
                    target: &item.target,
                    version: &item.version,
                    image: image.map(|(name, _)| name),
                },
            ));
        }
    }
    if all.is_empty() {
        return Err(JobError::failed("no version could be read; firmware_status says why"));
    }
    let all = plan_rows::merge_identical_rows(all);
    let mut targets = BTreeMap::<_, Vec<_>>::new();
    all.iter().for_each(|row| {
        targets.entry(row["target"].as_str().unwrap_or_default()).or_default().push(row)
    });
    let taken = run.clock().now();
    let expires = args.expires_in_s.map(|seconds| Time(taken.0 + seconds * 1_000_000));
    let job = run.job_id();
    let snapshot = json!({"job": job, "taken": taken, "expires": expires, "targets": targets});
    run.set_config(
        &path(&["firmware", "snapshots", name]),
        plan_rows::check_output_size(snapshot)?,
    )?;
    let unread = hostlist::compress_names(unread);
    if !unread.is_empty() {
        run.warn(format!("the snapshot lacks {unread:.300}; firmware_status says why"));
    }
    let (without_image, with_image): (Vec<_>, Vec<_>) =
        all.iter().partition(|row| row["image"].is_null());
    Ok(json!({"rows": with_image, "no_way_back": without_image, "unread": unread}))
}
