//! Builds a firmware update plan from one poll of the BMCs, with a row for each firmware target of
//! each device.

use super::inventory::BmcFirmwarePollResult;
use super::plan_rows::{
    self, ANY_TARGET, FirmwarePlanRow, FirmwarePlanRowsByDevice, FirmwareUpdateReport,
};
use super::shared_job_params::{self, WEEK_S};
use super::{device_filter, firmware_update, image_and_plan_lookup, image_replicas, preconditions};
use crate::devices::action::put_aside::{self, Spared};
use crate::devices::action::slurm_survey;
use crate::devices::{access_rights, probe_requests, required_checks};
use crate::firmware::target_result::FirmwareTargetOutcome;
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::duplicates;
use tiebeam_devices::firmware::image::{
    FirmwareComponentKind, FirmwareImageMetadata, FirmwareImagesByName, images_from_config,
};
use tiebeam_devices::firmware::image_selection::{FirmwareImageSelector, FirmwareSelectionOptions};
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::probe_protocol::{DevicePollRequest, DeviceProbeOperation};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::phrases::NEEDS_NO_WAY_BACK;

/// Rough estimate of the seconds that one image takes, including the restart.
const FLASH_ESTIMATE_S: u64 = 1080;
/// The error of a BMC's clock, in seconds, above which an update plan warns. A BMC with a wrong
/// clock may reject the signature of a new image.
const CLOCK_SKEW_MAX_S: u64 = 300;

/// The versions in a firmware snapshot, by device and firmware target.
type FirmwareSnapshotVersions = BTreeMap<String, BTreeMap<String, Value>>;

/// Polls the devices and returns the plan as job output.
pub async fn build_plan(run: &Run) -> Result<FirmwareUpdateReport, JobError> {
    let state = run.state();
    let params = run.params();
    let registry = access_rights::visible_registry(&state, run.caller_and_time());
    let images = images_from_config(&state.config);
    let snapshot = firmware_update::Args::read(run.params())
        .snapshot
        .map(|_| snapshot_versions(run))
        .transpose()?;
    let mut devices = Box::pin(slurm_survey::select_devices(run, &registry)).await?;
    if let Some(known) = &snapshot
        && firmware_update::Args::read(run.params()).devices.is_none()
    {
        devices.retain(|device| known.contains_key(&device.target.name));
    }
    let (devices, statuses) = device_filter::poll_matching(run, &registry, devices).await?;
    let unmet = required_checks::unmet_requirements(
        run,
        &registry,
        &devices,
        &shared_job_params::InheritedArgs::read(run.params()).require.to_vec(),
    )
    .await?;
    let doubled = refusals_of_duplicates(run, &devices);
    let spared = Box::pin(refusals_of_site(run, &devices)).await;
    let mut all = FirmwarePlanRowsByDevice::new();
    let mut shared = BTreeSet::new();
    // Sort the devices that are cluster nodes to the end. The loop below assigns the update of a
    // component that several blades share to the first of those blades. Cluster nodes are updated
    // last, so choosing one would delay that component's update.
    let mut ordered = Vec::from_iter(devices.iter().zip(&statuses));
    ordered.sort_by_key(|(device, _)| device.entry.node.is_some());
    for (Device { target, .. }, polled) in ordered {
        let name = &target.name;
        let known = snapshot.as_ref().map(|all| all.get(name).ok_or("the snapshot lacks it"));
        let planned = || plan_device_rows(run, &images, polled.as_ref()?, known.transpose()?);
        let mut rows = planned().unwrap_or_else(|why| vec![declined_row(ANY_TARGET, &why)]);
        let of_bmc =
            polled.as_ref().ok().and_then(|seen| preconditions::bmc_refusal_reason(seen, params));
        if let Some(why) = preconditions::own_hold_refusal_reason(&state, name, run.caller())
            .or(doubled.get(name).cloned())
            .or(spared.get(name).cloned())
            .or(of_bmc)
            .or(unmet.get(name).cloned())
        {
            rows.iter_mut()
                .filter(|row| row.is_ready())
                .for_each(|row| row.set_result(FirmwareTargetOutcome::Declined, Some(&why)));
        }
        let bmc = target.bmc.as_ref().map(|bmc| &bmc.address);
        rows.retain(|row| {
            !(row.shared && row.is_ready()) || shared.insert((bmc, row.target.clone()))
        });
        all.insert(name.clone(), rows);
    }
    decline_unavailable_images(run, &images, &mut all).await?;
    warn_if_over_deadline(run, &all);
    warn_of_bmc_clock_and_key_change(run, &devices, &statuses, &all);
    warn_of_undeclared_restarts(run, &images, &devices, &statuses, &all);
    Box::pin(warn_of_active_users(run, &registry, (&devices, &images), &all)).await;
    plan_rows::check_output_size(build_plan_report(run, &all))
}

/// The reason to decline each device that is one of several names of a machine. Of the selected
/// names, the plan uses the one that says most about how to take the machine out of service.
fn refusals_of_duplicates(run: &Run, devices: &[Device]) -> BTreeMap<String, String> {
    let state = run.state();
    let selected =
        BTreeMap::from_iter(devices.iter().map(|one| (one.target.name.as_str(), &one.entry)));
    let mut refusals = BTreeMap::new();
    for mut names in duplicates::find_all(&state.config) {
        names.retain(|name| selected.contains_key(name));
        names.sort_by_key(|name| {
            let entry = selected[name];
            [
                entry.node.is_none(),
                entry.host.is_none(),
                entry.scheduler.is_none(),
                entry.ssh.is_none(),
            ]
        });
        let Some((first, others)) = names.split_first() else { continue };
        let held = preconditions::hold_refusal_reason(&state, first, run.caller());
        refusals.extend(held.map(|why| ((*first).to_owned(), why)));
        for name in others {
            refusals.insert((*name).to_owned(), format!("it is the same machine as {first}"));
        }
    }
    refusals
}

/// The reason to decline each machine that is put aside, or that Slurm may switch off.
async fn refusals_of_site(run: &Run, devices: &[Device]) -> BTreeMap<String, String> {
    let mut refusals = slurm_survey::power_saving_refusals(run, devices).await;
    let aside = Spared::by_selectors(run.params()).find(run, devices).await.into_iter();
    refusals.extend(aside.filter_map(|(name, why)| Some((name, put_aside::explain(&why.ok()?)))));
    refusals
}

fn snapshot_versions(run: &Run) -> Result<FirmwareSnapshotVersions, JobError> {
    let mut known = FirmwareSnapshotVersions::new();
    for row in image_and_plan_lookup::snapshot_rows(&image_and_plan_lookup::find_snapshot(
        &run.state(),
        run.params(),
        firmware_update::Args::snapshot,
    )?) {
        for device in plan_rows::row_device_names(row) {
            let target = row["target"].as_str().unwrap_or_default().to_owned();
            known.entry(device).or_default().insert(target, row["version"].clone());
        }
    }
    Ok(known)
}

fn declined_row(target: &str, why: &str) -> FirmwarePlanRow {
    let mut row = FirmwarePlanRow { target: target.to_owned(), ..FirmwarePlanRow::default() };
    row.set_result(FirmwareTargetOutcome::Declined, Some(why));
    row
}

fn plan_device_rows(
    run: &Run,
    images: &FirmwareImagesByName,
    polled: &BmcFirmwarePollResult,
    known: Option<&BTreeMap<String, Value>>,
) -> Result<Vec<FirmwarePlanRow>, String> {
    let request = shared_job_params::image_selection_options(run.params());
    let mut rows = Vec::new();
    for item in polled.selected_firmware_items(run.params())? {
        let choice = FirmwareImageSelector { images, system: &polled.system, item };
        let mut row = FirmwarePlanRow {
            target: item.target.clone(),
            from: Some(item.version.clone()),
            shared: item.is_shared,
            upload: polled.firmware.needs_upload,
            ..FirmwarePlanRow::default()
        };
        match known.map(|known| known.get(&item.target).and_then(Value::as_str)) {
            None => choose_row_image(&mut row, choice, &request),
            Some(None) => continue,
            Some(Some(version)) if version == item.version && !request.same => {
                row.set_result(FirmwareTargetOutcome::Already, None)
            }
            Some(Some(version)) => match choice.image_for_version(version) {
                Some((name, _)) => choose_row_image(
                    &mut row,
                    choice,
                    &FirmwareSelectionOptions {
                        to: Some(name.clone()),
                        older: true,
                        ..request.clone()
                    },
                ),
                None => row.set_result(
                    FirmwareTargetOutcome::NoImage,
                    Some(&choice.missing_rollback_image(version)),
                ),
            },
        }
        rows.push(row);
    }
    decline_unmet_prerequisites(images, polled, &mut rows);
    let gone = known.into_iter().flatten().filter(|(target, _)| {
        firmware_update::Args::read(run.params()).targets.is_none()
            && polled.firmware.find_item_by_target(target).is_none()
    });
    rows.extend(gone.map(|(target, _)| declined_row(target, "the BMC lists this target no more")));
    Ok(rows)
}

/// Declines each row that needs other firmware, unless an earlier row installs that.
fn decline_unmet_prerequisites(
    images: &FirmwareImagesByName,
    polled: &BmcFirmwarePollResult,
    rows: &mut [FirmwarePlanRow],
) {
    let mut items = polled.firmware.items.clone();
    rows.sort();
    for row in rows.iter_mut().filter(|row| row.is_ready()) {
        let Some(image) = row.image.as_ref().and_then(|name| images.get(name)) else { continue };
        if let Some(why) = image.needs.unmet_prerequisite(&items) {
            row.set_result(FirmwareTargetOutcome::Declined, Some(&why));
            continue;
        }
        let is_listed = |id| items.iter().any(|item| item.software_ids().any(|own| own == id));
        if let Some(id) = image.needs.versions.keys().find(|id| !is_listed(*id)) {
            let note = format!("its prerequisite {id} is not checked: the BMC lists no such id");
            row.why = Some(Vec::from_iter(row.why.take().into_iter().chain([note])).join("; "));
        }
        if let Some(item) = items.iter_mut().find(|item| item.target == row.target) {
            item.version.clone_from(&image.version);
        }
    }
}

fn choose_row_image(
    row: &mut FirmwarePlanRow,
    choice: FirmwareImageSelector<'_>,
    request: &FirmwareSelectionOptions,
) {
    let ((name, image), note) = match choice.select_image(request) {
        Ok(picked) => picked,
        Err(why) => return row.set_result(FirmwareTargetOutcome::NoImage, Some(&why)),
    };
    (row.component, row.image, row.to) =
        (image.component, Some(name.clone()), Some(image.version.clone()));
    match choice.flash_refusal_reason(image, request) {
        _ if image.matches_version(&choice.item.version) && !request.same => {
            row.set_result(FirmwareTargetOutcome::Already, note.as_deref())
        }
        Some(why) => row.set_result(FirmwareTargetOutcome::Declined, Some(&why)),
        None => {
            let restart = match image.restart_if_staged {
                true => "the machine will be restarted if its BMC asks for that",
                false => "the machine will be restarted",
            };
            let note = note.or(choice.bmc_only_rollback_note(image));
            let notes = [note.as_deref(), image.restarts_host().then_some(restart)];
            let why = Vec::from_iter(notes.into_iter().flatten()).join("; ");
            row.set_result(FirmwareTargetOutcome::Ready, Some(&*why).filter(|it| !it.is_empty()));
        }
    }
}

/// Declines the rows whose image file is missing. Declines the entire job if a BMC must download a
/// file and no node serves files.
pub async fn decline_unavailable_images(
    run: &Run,
    images: &FirmwareImagesByName,
    all: &mut FirmwarePlanRowsByDevice,
) -> Result<(), JobError> {
    for (name, image) in images {
        let rows = all
            .values_mut()
            .flatten()
            .filter(|row| row.is_ready() && row.image.as_ref() == Some(name));
        let rows = Vec::from_iter(rows);
        if rows.is_empty() {
            continue;
        }
        match image_replicas::ensure_replicated(run, &image.file).await? {
            Ok(servers) if servers.is_empty() && rows.iter().any(|row| !row.upload) => {
                return Err(JobError::Declined(image_replicas::NO_LISTENER.to_owned()));
            }
            Ok(_) => {}
            Err(why) => rows
                .into_iter()
                .for_each(|row| row.set_result(FirmwareTargetOutcome::Declined, Some(&why))),
        }
    }
    Ok(())
}

fn warn_of_bmc_clock_and_key_change(
    run: &Run,
    devices: &[Device],
    statuses: &[Result<BmcFirmwarePollResult, String>],
    all: &FirmwarePlanRowsByDevice,
) {
    let mut clocks = Vec::new();
    let mut keys = Vec::new();
    for (Device { entry, target }, polled) in devices.iter().zip(statuses) {
        if polled
            .as_ref()
            .is_ok_and(|seen| seen.firmware.clock_ahead_s.unsigned_abs() > CLOCK_SKEW_MAX_S)
        {
            clocks.push(target.name.as_str());
        }
        let updates_bmc =
            |row: &FirmwarePlanRow| row.is_ready() && row.component == FirmwareComponentKind::Bmc;
        if entry.repin.is_none() && all[&target.name].iter().any(updates_bmc) {
            keys.push(target.name.as_str());
        }
    }
    let new_key = "a BMC that makes a new key in its update needs `repin: after_update`";
    for (names, text) in [(clocks, "the BMC's clock is more than 5 minutes off"), (keys, new_key)] {
        if !names.is_empty() {
            run.warn(format!("{:.300}: {text}", compress_names(names)));
        }
    }
}

/// Warns if an image's metadata says that it needs no restart of the host, although the BMC applies
/// images for that component only at a restart.
fn warn_of_undeclared_restarts(
    run: &Run,
    images: &FirmwareImagesByName,
    devices: &[Device],
    statuses: &[Result<BmcFirmwarePollResult, String>],
    all: &FirmwarePlanRowsByDevice,
) {
    let mut names = BTreeSet::new();
    for (device, seen) in devices.iter().zip(statuses) {
        let Ok(seen) = seen else { continue };
        let rows = all[&device.target.name].iter().filter(|row| row.is_ready());
        for (name, image) in rows.filter_map(|row| images.get_key_value(row.image.as_ref()?)) {
            if !image.restarts_host() && seen.firmware.schedules.contains(&image.component) {
                names.insert(name);
            }
        }
    }
    for name in names {
        run.warn(format!(
            "{name}: the BMC schedules such an image for a restart; give the image `restart: host`"
        ));
    }
}

/// Warns about machines with logged-in users. Such machines are not declined, because a plan is
/// often created hours before it is applied.
async fn warn_of_active_users(
    run: &Run,
    registry: &DeviceRegistry,
    (devices, images): (&[Device], &FirmwareImagesByName),
    all: &FirmwarePlanRowsByDevice,
) {
    let restarts = |row: &FirmwarePlanRow| {
        let image = row.image.as_ref().and_then(|name| images.get(name));
        row.is_ready() && image.is_some_and(FirmwareImageMetadata::restarts_host)
    };
    let is_affected = |Device { target, .. }: &&Device| {
        !shared_job_params::InheritedArgs::read(run.params()).busy
            && target.ssh.is_some()
            && all[&target.name].iter().any(restarts)
    };
    let devices = Vec::from_iter(devices.iter().filter(is_affected).cloned());
    let base = DevicePollRequest {
        timeout_s: DeviceProbeOperation::Checks.timeout_s(),
        ..DevicePollRequest::default()
    };
    let found =
        probe_requests::probe_devices(run, registry, &devices, &base, &|_| vec![CheckKind::Users])
            .await;
    let used = found
        .iter()
        .filter(|(_, report)| report.value_of_check(&CheckKind::Users).as_u64() > Some(0));
    let names = Vec::from_iter(used.map(|(name, _)| name.as_str()));
    if !names.is_empty() {
        let text = "users are logged in, which declines a restart unless the plan has `busy`";
        run.warn(format!("{:.300}: {text}", compress_names(names)));
    }
}

pub fn warn_if_over_deadline(run: &Run, all: &FirmwarePlanRowsByDevice) {
    let ready = all.values().map(|rows| rows.iter().filter(|row| row.is_ready()).count() as u64);
    let needed = (ready.clone().sum::<u64>() * FLASH_ESTIMATE_S).div_ceil(WEEK_S);
    let batch = super::rollout::batch_size(run, ready.filter(|count| *count > 0).count());
    if needed > batch as u64 {
        let knob = match firmware_update::Args::read(run.params()).fas_request {
            Some(_) => "the setting firmware.fas_batch",
            None => "`batch`",
        };
        run.warn(format!(
            "with {batch} at a time, the machines may need more than the update's 7 days; raise \
             {knob} to {needed} or more"
        ));
    }
}

fn build_plan_report(run: &Run, all: &FirmwarePlanRowsByDevice) -> FirmwareUpdateReport {
    let mut output = FirmwareUpdateReport::from_rows(all);
    let id = run.job_id();
    let count = |matches: fn(&FirmwarePlanRow) -> bool| {
        all.values().flatten().filter(|row| matches(row)).count() as u64
    };
    let mut summary = vec![output.summary];
    if let lacking @ 1.. =
        count(|row| row.why.as_ref().is_some_and(|why| why.contains(NEEDS_NO_WAY_BACK)))
    {
        summary.push(format!("{lacking} need {NEEDS_NO_WAY_BACK}"));
    }
    let seconds = count(FirmwarePlanRow::is_ready) * FLASH_ESTIMATE_S;
    summary.extend(
        (seconds > 0)
            .then(|| format!("one machine at a time takes roughly {} h", seconds.div_ceil(3600))),
    );
    summary.extend(
        (seconds > WEEK_S).then(|| format!("7 days need `batch: {}`", seconds.div_ceil(WEEK_S))),
    );
    output.summary = summary.join("; ");
    output.next = Some(match seconds {
        0 => "nothing is ready".to_owned(),
        _ => format!("tiebeam exec firmware_update plan: {id}"),
    });
    output.plan = Some(id);
    output.snapshot = firmware_update::Args::read(run.params()).snapshot.map(str::to_owned);
    output
}
