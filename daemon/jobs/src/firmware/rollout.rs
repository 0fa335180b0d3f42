//! Applies a firmware update plan with one child job for each machine, in a sliding window. Cluster
//! nodes are updated last.

use super::image_and_plan_lookup::PLAN_KEY;
use super::plan_rows::{self, FirmwarePlanRow, FirmwarePlanRowsByDevice, FirmwareUpdateReport};
use super::shared_job_params::{self, ACT_PARAMS, WEEK_S};
use super::{firmware_update, shared_bmc};
use crate::devices::access_rights::CallerDevicePermits;
use crate::devices::action::action_context::DeviceActionContext;
use crate::devices::action::child_jobs::{Mark, Rollout, Window};
use crate::devices::action::multi_device::split_off_cluster_node_devices;
use crate::devices::action::put_aside::{self, Spared};
use crate::devices::action::{slurm_drain, slurm_resume, slurm_survey};
use crate::firmware::target_result::FirmwareTargetOutcome;
use crate::framework::environment::{ChildJobOptions, ChildJobRequest, TaskKind};
use crate::shared::batch_limits::{BatchLimits, DEVICES_AT_ONCE_MAX, Work};
use crate::shared::saved_plan_records::FIRMWARE_UPDATE;
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::config::general_settings::integer_setting;
use tiebeam_core::job::declaration::Params;
use tiebeam_devices::config::Device;
use tiebeam_devices::hold::Hold;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::slurm_node_state::has_returned;
use tiebeam_proto::Outcome;

const CHILD_JOB: &str = "firmware_full_update";
/// Maximum number of machines or jobs that one message lists.
const NAMED_MAX: usize = 3;
/// Interval for polling the replicated state, in milliseconds.
const TICK_MS: u64 = 250;

/// The result of one machine's update. The parent job stores this copy, because the history may
/// prune the child job's record.
#[derive(Default, Serialize, Deserialize)]
struct MachineFirmwareUpdateResult {
    /// `None` while the child job runs.
    outcome: Option<Outcome>,
    why: Option<String>,
    /// The output of the child job.
    targets: Value,
    /// The reason why the machine is still out of service.
    held: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_resumed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_put_aside: bool,
}

impl MachineFirmwareUpdateResult {
    fn has_failed(&self) -> bool {
        self.held.is_some() || self.outcome.is_some_and(is_failure)
    }
}

fn kept_drained(reason: &str) -> String {
    format!("Slurm keeps it drained: {reason}")
}

fn is_failure(outcome: Outcome) -> bool {
    !matches!(outcome, Outcome::Ok | Outcome::Declined)
}

/// Gives a ready row the result of its machine's update. `end` is `None` if that never began.
fn set_row_result(row: &mut FirmwarePlanRow, end: Option<&MachineFirmwareUpdateResult>) {
    let Some(end) = end else { return row.set_result(FirmwareTargetOutcome::NotRun, None) };
    let own = &end.targets[&row.target];
    let why = end.why.as_deref();
    match (FirmwareTargetOutcome::from_output(own), end.outcome) {
        (Some(result), _) => row.set_result(result, own["why"].as_str()),
        (None, None) => row.set_result(FirmwareTargetOutcome::Running, None),
        (None, Some(Outcome::Declined)) => row.set_result(FirmwareTargetOutcome::Declined, why),
        (None, Some(Outcome::Indeterminate)) => row.set_result(FirmwareTargetOutcome::Unknown, why),
        (None, _) => row.set_result(FirmwareTargetOutcome::NotRun, why),
    }
}

/// The rows of a running update as they stand now. `None` for another job, and before the plan is
/// made.
pub fn live_rows(state: &State, id: &str) -> Option<Vec<Value>> {
    let job = state.live_job(id).filter(|job| *job.record.name == *FIRMWARE_UPDATE)?;
    let mut all =
        FirmwareUpdateReport::deserialize(job.recorded.get(PLAN_KEY)?).ok()?.rows_by_device();
    for (name, rows) in &mut all {
        let recorded = |mark: Mark| job.recorded.get(&*mark.key(name));
        if recorded(Mark::Begun).is_some() {
            let end = recorded(Mark::End).and_then(|end| Deserialize::deserialize(end).ok());
            let end: MachineFirmwareUpdateResult = end.unwrap_or_default();
            rows.iter_mut()
                .filter(|row| row.is_ready())
                .for_each(|row| set_row_result(row, Some(&end)));
        }
    }
    Some(FirmwareUpdateReport::from_rows(&all).rows)
}

struct FirmwareRollout<'a> {
    run: &'a Run,
    rows: FirmwarePlanRowsByDevice,
    params: Params,
    registry: &'a DeviceRegistry,
    devices: BTreeMap<String, Device>,
    /// For each blade, the neighboring blade that updates their shared BMC.
    bmc_updaters: BTreeMap<String, String>,
    spared: Spared,
    count: usize,
    term: u64,
}

type FirmwareResultsByMachine = BTreeMap<String, MachineFirmwareUpdateResult>;

/// The ids of the caller's permits (delegated rights) that cover an update of all these devices.
/// Returns `None` if the caller needs no permit.
pub fn caller_permits(run: &Run, devices: &[&String]) -> Option<Vec<u64>> {
    let state = Some(run.environment().latest_state()).filter(|state| run.needs_permit(state))?;
    let registry = match devices {
        [only] => DeviceRegistry::from_config_for_device(&state.config, only),
        _ => DeviceRegistry::from_config(&state.config),
    };
    let rights = CallerDevicePermits::for_caller(&state, run.caller_and_time(), &registry);
    let permits = rights.covering_permits(("firmware_update", ""), devices).into_iter();
    Some(permits.filter(|id| run.may_use_permit(*id)).collect())
}

/// Waits for child jobs that are still running after their parent update was cancelled.
pub async fn wait_for_orphaned_child_jobs(run: &Run) -> Result<(), JobError> {
    while !firmware_update::Args::read(run.params()).beside {
        let state = run.environment().latest_state();
        let live = state.running.iter().map(|job| &state.jobs[job]);
        let orphans = live.filter(|job| {
            job.record.name.starts_with("firmware_") && state.is_orphaned_child_job(job)
        });
        let ids = Vec::from_iter(orphans.map(|job| job.record.job.to_string()).take(NAMED_MAX));
        if ids.is_empty() {
            break;
        }
        run.environment()
            .report_progress(0, &format!("waits for {} of an earlier update", ids.join(", ")));
        run.clock().sleep(4 * TICK_MS).await;
        run.ensure_not_stopped()?;
    }
    Ok(())
}

fn limits(run: &Run, count: usize) -> BatchLimits {
    let is_fas = firmware_update::Args::read(run.params()).fas_request.is_some();
    let usual = integer_setting(&run.state().config, "firmware", "fas_batch").to_string();
    BatchLimits::of(run, Work::Firmware, count, is_fas.then_some(&usual))
}

/// How many of `count` machines are updated at once.
pub fn batch_size(run: &Run, count: usize) -> usize {
    limits(run, count).size.min(DEVICES_AT_ONCE_MAX)
}

/// Applies a firmware update plan to all its machines.
pub async fn run_rollout(
    run: &Run,
    plan: &FirmwareUpdateReport,
) -> Result<FirmwareUpdateReport, JobError> {
    let registry = DeviceRegistry::from_config(&run.state().config);
    let rows = plan.rows_by_device();
    let known = registry
        .devices
        .keys()
        .filter_map(|name| Some((name.clone(), registry.resolve_device(name).ok()?)));
    let devices = BTreeMap::from_iter(known);
    let order = async {
        let ready = rows.iter().filter(|(_, rows)| rows.iter().any(FirmwarePlanRow::is_ready));
        let ready = ready.filter_map(|(name, _)| devices.get(name).cloned()).collect();
        let names = |some: Vec<Device>| Vec::from_iter(some.into_iter().map(|one| one.target.name));
        let (mut others, members) = split_off_cluster_node_devices(run, &ACT_PARAMS, ready);
        Box::pin(slurm_survey::sort_for_drain(run, &mut others)).await;
        Ok([others, members].map(names))
    };
    let [others, members] = run.memoize_across_reruns("order", order).await?;
    let params = plan.params.clone().unwrap_or_default();
    let count = others.len() + members.len();
    let carriers = shared_bmc::map_blades_to_updating_blade(&devices, &rows);
    let term = run.raft_term();
    let rollout = FirmwareRollout {
        run,
        rows,
        params,
        registry: &registry,
        devices,
        bmc_updaters: carriers,
        spared: plan.spared.unwrap_or_default(),
        count,
        term,
    };
    let mut window = Window::new(run, &rollout, limits(run, count));
    window.run(&others, &members).await?;
    let ends = window.ends;
    rollout.build_update_report(plan, &ends)
}

impl Rollout for FirmwareRollout<'_> {
    type End = MachineFirmwareUpdateResult;
    const PROGRESS_MS: Option<u64> = Some(4 * TICK_MS);

    async fn run_child(&self, name: &str) -> Result<Self::End, JobError> {
        if let Some(end) = self.put_aside_since_plan("aside", name).await? {
            return Ok(end);
        }
        let was_drained = self.may_be_drained_externally(name).await?;
        let child = self.run.environment().run_child(self.build_child_job(&name.to_owned())).await;
        if child.as_ref().is_ok_and(|record| record.outcome.is_some_and(is_failure)) {
            self.run.environment().record_value(&Mark::Failed.key(name), Value::Null).await?;
        }
        let end = match child {
            Ok(record) => {
                let held = self.wait_until_back_in_service(name, &record.job).await?;
                if held.is_none()
                    && record.outcome == Some(Outcome::Declined)
                    && let Some(end) = self.put_aside_since_plan("aside-later", name).await?
                {
                    return Ok(end);
                }
                let status = match held {
                    None if !was_drained => self.status_after_return(name).await,
                    _ => None,
                };
                MachineFirmwareUpdateResult {
                    outcome: record.outcome,
                    why: record.result.result_desc.clone(),
                    targets: json!(record.result.result_output),
                    is_resumed: record.outcome == Some(Outcome::Ok)
                        && status.as_ref().is_some_and(|it| has_returned(&it.state)),
                    held: held
                        .or(status.and_then(|it| it.foreign_reason).map(|it| kept_drained(&it))),
                    is_put_aside: false,
                }
            }
            Err(error) => MachineFirmwareUpdateResult {
                outcome: Some(error.outcome()),
                why: Some(error.to_string()),
                ..MachineFirmwareUpdateResult::default()
            },
        };
        self.check_term_unchanged()?;
        Ok(end)
    }

    fn has_failed(end: &Self::End) -> bool {
        end.has_failed()
    }

    fn is_resumed(end: &Self::End) -> bool {
        end.is_resumed
    }

    fn reject(end: &mut Self::End, reason: &str) {
        end.held = Some(kept_drained(reason));
    }

    fn report_progress(&self, _: usize, done: usize, failures: usize) -> Result<(), JobError> {
        let environment = self.run.environment();
        let state = self.run.environment().latest_state();
        let mut texts = vec![format!("{done} of {} machines done", self.count)];
        texts.extend((failures > 0).then(|| format!("{failures} failed")));
        for child in state.live_child_jobs(&self.run.job_id()).take(NAMED_MAX) {
            let deepest = state.live_child_jobs(&child.record.job).next().unwrap_or(child);
            texts.extend(environment.history().job_progress_text(&deepest.record.job));
        }
        self.check_term_unchanged()
            .map(|()| self.run.report_progress(done, self.count, &texts.join("; ")))
    }

    fn predecessor(&self, name: &str) -> Option<&String> {
        self.bmc_updaters.get(name)
    }

    /// Returns a declined result for a blade if the update of its shared BMC did not succeed.
    fn decline(
        &self,
        name: &str,
        outcomes: &FirmwareResultsByMachine,
    ) -> Option<MachineFirmwareUpdateResult> {
        let other = self.bmc_updaters.get(name)?;
        let targets = &outcomes.get(other)?.targets;
        let is_updated = |row: &FirmwarePlanRow| {
            FirmwareTargetOutcome::from_output(&targets[&row.target])
                .is_some_and(FirmwareTargetOutcome::is_up_to_date)
        };
        (!self.rows[other].iter().filter(|row| shared_bmc::updates_shared_bmc(row)).all(is_updated))
            .then(|| MachineFirmwareUpdateResult {
                outcome: Some(Outcome::Declined),
                why: Some("the update of its BMC did not end well".to_owned()),
                ..MachineFirmwareUpdateResult::default()
            })
    }
}

impl FirmwareRollout<'_> {
    /// Fails if the raft term has changed, because the new master continues the job.
    fn check_term_unchanged(&self) -> Result<(), JobError> {
        if self.run.raft_term() != self.term {
            return Err(JobError::Indeterminate("another master goes on with the job".to_owned()));
        }
        Ok(())
    }

    fn build_child_job(&self, name: &String) -> ChildJobRequest {
        let bmc = |name: &String| shared_bmc::bmc_address(&self.devices, name);
        let shares_bmc =
            |other: &&String| *other != name && bmc(other).is_some() && bmc(other) == bmc(name);
        let rows = Vec::from_iter(self.rows[name].iter().filter(|row| row.is_ready()));
        // A shared component may be updated only if one permit (delegated right) covers all blades
        // that share the component.
        let is_shared = rows.iter().any(|row| row.shared);
        let neighbours =
            Vec::from_iter(self.devices.keys().filter(|other| is_shared && shares_bmc(other)));
        let mut permits = caller_permits(self.run, &[name]).unwrap_or_default();
        for other in &neighbours {
            permits.retain(|id| {
                self::caller_permits(self.run, &[other]).is_some_and(|all| all.contains(id))
            });
        }
        ChildJobRequest {
            job: CHILD_JOB,
            params: shared_job_params::child_job_params(
                &self.params,
                json!({"device": name, "rows": rows, "neighbours": neighbours}),
            ),
            key: name.clone(),
            deadline_s: WEEK_S,
            child_options: ChildJobOptions { outlives_parent: true, permits, charged_permit: None },
        }
    }

    /// Queries Slurm for the machine's node status. Returns `None` if the status is unavailable.
    async fn query_slurm_node(&self, name: &str) -> Option<slurm_drain::DeviceSlurmStatus> {
        slurm_drain::query_slurm_status(&self.machine(name)?, 0).await.ok()
    }

    fn machine(&self, name: &str) -> Option<DeviceActionContext<'_>> {
        Some(DeviceActionContext::new(
            self.run,
            self.registry,
            &ACT_PARAMS,
            self.devices.get(name)?,
        ))
    }

    async fn status_after_return(&self, name: &str) -> Option<slurm_drain::DeviceSlurmStatus> {
        let machine = self.machine(name).filter(|it| it.device.entry.scheduler.is_some())?;
        let status = self.query_slurm_node(name).await;
        match &status {
            Some(status) => slurm_resume::warn_if_unseen(&machine, status),
            // A job that is stopping cannot ask any more.
            None if self.run.stop_reason().is_some() => {}
            None => slurm_survey::warn_of_unchecked(self.run, [name]),
        }
        status
    }

    /// If Slurm does not answer, the child job declines the machine.
    async fn put_aside_since_plan(
        &self,
        step: &str,
        name: &str,
    ) -> Result<Option<MachineFirmwareUpdateResult>, JobError> {
        let Some(device) = self.devices.get(name).filter(|_| self.spared != Spared::None) else {
            return Ok(None);
        };
        let find = async {
            let why = self.spared.reason(self.run, device).await;
            self.check_term_unchanged().map(|()| why)
        };
        let why = self.run.memoize_across_reruns(&format!("{step} {name}"), find).await?;
        Ok(why.map(|why| MachineFirmwareUpdateResult {
            outcome: Some(Outcome::Declined),
            why: Some(why),
            is_put_aside: true,
            ..MachineFirmwareUpdateResult::default()
        }))
    }

    /// Whether someone other than this cluster's jobs may have drained the machine in Slurm before
    /// its update began. Also returns true if Slurm cannot be queried.
    async fn may_be_drained_externally(&self, name: &str) -> Result<bool, JobError> {
        if self.devices.get(name).is_none_or(|device| device.entry.scheduler.is_none()) {
            return Ok(false);
        }
        let query = async {
            Ok(self
                .query_slurm_node(name)
                .await
                .is_none_or(|slurm_node| slurm_node.foreign_reason.is_some()))
        };
        self.run.memoize_across_reruns(&format!("drained {name}"), query).await
    }

    async fn wait_until_back_in_service(
        &self,
        name: &str,
        job: &str,
    ) -> Result<Option<String>, JobError> {
        let environment = self.run.environment();
        while Hold::for_device(&environment.latest_state().config, name)
            .is_some_and(|hold| hold.job.as_deref() == Some(job))
        {
            let stopped =
                || self.run.stop_reason().map(|_| format!("device_return follows job {job}"));
            if let Some(why) = environment
                .cluster()
                .last_background_task_error(TaskKind::DeviceReturn, name)
                .or_else(stopped)
            {
                return Ok(Some(why));
            }
            environment.clock().sleep(TICK_MS).await;
            self.check_term_unchanged()?;
        }
        Ok(None)
    }

    fn build_update_report(
        mut self,
        plan: &FirmwareUpdateReport,
        outcomes: &FirmwareResultsByMachine,
    ) -> Result<FirmwareUpdateReport, JobError> {
        let mut results = Vec::new();
        for (name, rows) in &mut self.rows {
            for row in rows.iter_mut().filter(|row| row.is_ready()) {
                set_row_result(row, outcomes.get(name));
                if outcomes.get(name).is_none_or(|end| !end.is_put_aside) {
                    results.push(row.result);
                }
            }
        }
        let aside = outcomes.iter().filter(|(_, end)| end.is_put_aside);
        put_aside::warn_of(self.run, aside.map(|(name, _)| name.as_str()));
        let held = BTreeMap::from_iter(
            outcomes.iter().filter_map(|(name, end)| Some((name.clone(), end.held.clone()?))),
        );
        let output = FirmwareUpdateReport {
            plan: plan.plan.clone(),
            snapshot: plan.snapshot.clone(),
            held: Some(held.clone()),
            ..FirmwareUpdateReport::from_rows(&self.rows)
        };
        let has_warned = |row: &&Value| row["result"] == "updated" && row["why"].is_string();
        for row in output.rows.iter().filter(has_warned).take(NAMED_MAX) {
            let [devices, why] =
                ["devices", "why"].map(|key| row[key].as_str().unwrap_or_default());
            self.run.warn(format!("{devices:.300}: {why}"));
        }
        let are_all =
            |allowed: &[FirmwareTargetOutcome]| results.iter().all(|one| allowed.contains(one));
        // Decide the job's outcome. A machine whose BMC could not be read appears in the plan as
        // one declined row for the whole machine (`ANY_TARGET`). Such rows do not make the job end
        // as declined if all other machines are already up to date.
        let has = |result: FirmwareTargetOutcome| output.counts.contains_key(result.as_str());
        let is_refused = |row: &FirmwarePlanRow| {
            row.result == FirmwareTargetOutcome::Declined && row.target != plan_rows::ANY_TARGET
        };
        let is_current = results.is_empty() && !self.rows.values().flatten().any(is_refused);
        let is_declined = has(FirmwareTargetOutcome::Declined)
            && !(is_current && has(FirmwareTargetOutcome::Already));
        let has_failure = outcomes.values().any(MachineFirmwareUpdateResult::has_failed);
        let outcome = match self.run.stop_reason() {
            None if are_all(&[FirmwareTargetOutcome::Declined, FirmwareTargetOutcome::NotRun])
                && is_declined
                && held.is_empty() =>
            {
                Outcome::Declined
            }
            _ if results.iter().all(|one| one.is_up_to_date()) && !has_failure => {
                return Ok(output);
            }
            _ if results.contains(&FirmwareTargetOutcome::Unknown) => Outcome::Indeterminate,
            stop => stop.map_or(Outcome::Failed, |stop| stop.outcome()),
        };
        let reasons = outcomes.iter().filter_map(|(name, end)| {
            Some(format!("{name}: {}", end.why.as_ref().or(end.held.as_ref())?))
        });
        let summary = [output.summary.clone()];
        let text = Vec::from_iter(summary.into_iter().chain(reasons.take(NAMED_MAX))).join("; ");
        Err(JobError::Partly { outcome, text, output: json!(output) })
    }
}
