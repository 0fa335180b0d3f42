//! Runs a device action on many devices, with one child job each and a limit on concurrency.
//! Devices that are cluster nodes go last.

use super::action_params::{DURATION_MAX_S, DeviceActionParams};
use super::child_jobs::{Rollout, Window};
use super::{action_params, gentle_step, put_aside, slurm_resume, slurm_survey};
use crate::devices::failed_selector::Failures;
use crate::framework::environment::{ChildJobOptions, ChildJobRequest};
use crate::shared::batch_limits::BatchLimits;
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_devices::config::Device;
use tiebeam_devices::{check, duplicates};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{Outcome, natural};

/// Maximum number of child job failures that the parent job lists in its error. The same limit
/// applies to the child jobs' warnings.
const REPORTED_MAX: usize = 5;
/// The room for the outputs or attempts of all devices together.
const DETAIL_BYTES_MAX: usize = 128 << 10;

/// A child job's result. The parent job memoizes it, because the history may prune the child's
/// record before a new master reads that record.
#[derive(Serialize, Deserialize)]
struct DeviceChildJobResult {
    outcome: Outcome,
    output: Value,
    warnings: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_resumed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unresumed_node: Option<String>,
}

impl DeviceChildJobResult {
    fn from_record(name: &str, record: &JobRecord, bytes_max: usize) -> DeviceChildJobResult {
        let outcome = record.outcome.unwrap_or(Outcome::Indeterminate);
        let mut output = json!({"result": outcome.name(), "job": record.job});
        let own = record.result.result_output.as_ref().map_or(&Value::Null, |all| &all[name]);
        for key in ["result", "by", "may_still_run", "put_aside", "unharmed"]
            .into_iter()
            .filter(|key| !own[key].is_null())
        {
            output[key] = own[key].clone();
        }
        if let Some(text) = own["output"].as_str().filter(|text| !text.is_empty()) {
            output["output"] = check::tail(text, bytes_max).into();
        }
        if own["attempts"].is_array() && own["attempts"].to_string().len() <= bytes_max {
            output["attempts"] = own["attempts"].clone();
        }
        if let Some(why) = &record.result.result_desc {
            output["error"] =
                json!(check::sanitize_line(why.strip_prefix(&format!("{name}: ")).unwrap_or(why)));
        }
        DeviceChildJobResult {
            outcome,
            output,
            warnings: record.result.result_warnings.clone(),
            is_resumed: own["resumed"] == true,
            unresumed_node: own["unresumed_node"].as_str().map(str::to_owned),
        }
    }
}

/// Splits the devices into two lists: the devices that may be handled concurrently, and the cluster
/// nodes that the action disrupts. In the second list, non-voters come first, then offline voters,
/// then online voters. The master comes last, so that leadership is transferred only once.
pub(crate) fn split_off_cluster_node_devices(
    run: &Run,
    call: &DeviceActionParams,
    mut devices: Vec<Device>,
) -> (Vec<Device>, Vec<Device>) {
    let environment = run.environment();
    let state = run.state();
    let rank = |device: &Device| {
        let node = device.entry.node.filter(|_| call.is_disruptive())?;
        let votes = state.members.get(&node)?.voter;
        Some((
            node == environment.cluster().master_and_term().0,
            votes,
            environment.cluster().node_state(node) == MemberLiveness::Online,
        ))
    };
    devices.sort_by_cached_key(|device| (rank(device), natural::key(&device.target.name)));
    devices.into_iter().partition(|device| rank(device).is_none())
}

struct MultiDeviceActionRunner<'a> {
    run: &'a Run,
    call: &'a DeviceActionParams,
    count: usize,
    term: u64,
}

/// Runs one child job per device. The result of `select_devices` is memoized, because groups and
/// permits may change before a new master replays the job function.
pub(crate) async fn run_on_many_devices(
    run: &Run,
    call: &DeviceActionParams,
    select_devices: impl Future<Output = Result<Vec<Device>, JobError>>,
) -> Result<Value, JobError> {
    let args = action_params::SharedArgs::read(run.params());
    let reason = run.environment().own_job().and_then(|job| job.record.reason.clone());
    call.check_force_has_reason(reason.as_deref())?;
    let names =
        |devices: Vec<Device>| Vec::from_iter(devices.into_iter().map(|one| one.target.name));
    let order = async {
        let (mut others, members) =
            split_off_cluster_node_devices(run, call, select_devices.await?);
        if args.drain && gentle_step::is_known(run) {
            Box::pin(slurm_survey::sort_for_drain(run, &mut others)).await;
        }
        // Two names of one machine would decline each other if they ran at once.
        let state = run.state();
        let doubled = BTreeSet::from_iter(duplicates::find_all(&state.config).concat());
        let (mut alone, others): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|one| doubled.contains(one.target.name.as_str()));
        alone.extend(members);
        Ok([others, alone].map(names))
    };
    let [others, members] = run.memoize_across_reruns("order", order).await?;
    let count = others.len() + members.len();
    let fleet = MultiDeviceActionRunner { run, call, count, term: run.raft_term() };
    let mut window = Window::new(run, &fleet, BatchLimits::of(run, call.work(), count, None));
    window.run(&others, &members).await?;
    fleet.merge_results(others.iter().chain(&members), &window)
}

impl<'a> MultiDeviceActionRunner<'a> {
    fn merge_results(
        &self,
        names: impl Iterator<Item = &'a String>,
        window: &Window<'_, Self>,
    ) -> Result<Value, JobError> {
        let results = Vec::from_iter(window.order.iter().map(|name| (name, &window.ends[name])));
        let mut output = Value::from_iter(names.map(|name| (name, json!({"result": "not_run"}))));
        results.iter().for_each(|(name, end)| output[name] = end.output.clone());
        let mut warnings = results.iter().flat_map(|(_, end)| &end.warnings);
        warnings.by_ref().take(REPORTED_MAX).for_each(|warning| self.run.warn(warning));
        if let more @ 1.. = warnings.count() {
            self.run.warn(format!("the child jobs have {more} more warnings"));
        }
        let left_out = results.iter().filter_map(|(_, end)| end.unresumed_node.as_deref());
        slurm_resume::warn_of_left_out(self.run, left_out.collect());
        let mut bad = Vec::from_iter(results.iter().filter(|(_, end)| end.outcome != Outcome::Ok));
        if bad.iter().any(|(_, end)| end.outcome != Outcome::Declined) || bad.len() < self.count {
            let aside = bad.extract_if(.., |(_, end)| end.output["put_aside"] == true);
            put_aside::warn_of(self.run, aside.map(|(name, _)| name.as_str()));
        }
        let count_of = |outcome| bad.iter().filter(|(_, end)| end.outcome == outcome).count();
        let not_run = self.count - results.len();
        let outcome = match self.run.stop_reason() {
            _ if bad.is_empty() && not_run == 0 => return Ok(output),
            _ if count_of(Outcome::Indeterminate) > 0 => Outcome::Indeterminate,
            Some(stop) => stop.outcome(),
            None if count_of(Outcome::Declined) == self.count => Outcome::Declined,
            None => Outcome::Failed,
        };
        let line = |(name, end): &&(&String, &DeviceChildJobResult)| {
            format!("{name}: {}", end.output["error"].as_str().unwrap_or_default())
        };
        let mut lines = Vec::from_iter(bad.iter().take(REPORTED_MAX).map(line));
        lines.extend((not_run > 0).then(|| format!("{not_run} were not begun")));
        if !Failures::of_action(&output).failed.is_empty() {
            lines.push(format!("repeat it with `devices: failed:{}`", self.run.job_id()));
        }
        let text = format!(
            "{} of {} devices did not succeed: {}",
            bad.len() + not_run,
            self.count,
            lines.join("; ")
        );
        Err(JobError::Partly { outcome, text, output })
    }
}

impl Rollout for MultiDeviceActionRunner<'_> {
    type End = DeviceChildJobResult;

    async fn run_child(&self, name: &str) -> Result<Self::End, JobError> {
        let mut params = self.run.params().clone();
        params.retain(|key, _| !["batch", "stop_after_failures"].contains(&key.as_str()));
        params.insert("devices".to_owned(), json!([name]));
        let child = ChildJobRequest {
            job: self.call.job,
            params,
            key: name.to_owned(),
            deadline_s: DURATION_MAX_S,
            child_options: ChildJobOptions::default(),
        };
        match self.run.environment().run_child(child).await {
            Ok(record) => {
                Ok(DeviceChildJobResult::from_record(name, &record, DETAIL_BYTES_MAX / self.count))
            }
            // After a change of the master, the error is not the child's result.
            Err(error) if self.run.raft_term() != self.term => Err(error),
            Err(error) => {
                let output = json!({"result": error.outcome().name(), "error": error.to_string()});
                Ok(DeviceChildJobResult {
                    outcome: error.outcome(),
                    output,
                    warnings: Vec::new(),
                    is_resumed: false,
                    unresumed_node: None,
                })
            }
        }
    }

    fn has_failed(end: &Self::End) -> bool {
        matches!(end.outcome, Outcome::Failed | Outcome::Indeterminate)
    }

    fn is_unharmed(end: &Self::End) -> bool {
        end.output["unharmed"] == true
    }

    fn is_resumed(end: &Self::End) -> bool {
        end.is_resumed
    }

    fn reject(end: &mut Self::End, reason: &str) {
        end.outcome = Outcome::Failed;
        end.output["result"] = Outcome::Failed.name().into();
        let why = format!("it was resumed, but Slurm has taken it out since ({reason})");
        end.output["error"] = json!(check::sanitize_line(&why));
    }

    fn report_progress(&self, at_work: usize, done: usize, failed: usize) -> Result<(), JobError> {
        let text = format!("{at_work} of {} at work; {done} done, {failed} failed", self.count);
        self.run.report_progress(done, self.count, &text);
        Ok(())
    }
}
