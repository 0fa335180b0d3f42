//! Drains a machine in Slurm before an action. `slurm_resume` brings it back.

use super::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, DeviceRequestResult, EXTERNAL_POLICY,
    RESTORE_POLICY,
};
use super::action_params::DURATION_MAX_S;
use super::{action_params, preconditions, quorum_guard};
use crate::JobError;
use crate::devices::probe_requests;
use serde::{Deserialize, Serialize};
use tiebeam_core::membership::MemberLiveness;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::probe_action_request::{
    DRAIN_REASON_PREFIX, DeviceActionRequest, NOT_RESPONDING, SlurmDrainRequest,
};
use tiebeam_devices::probe_protocol::{DevicePollRequest, DeviceProbeOperation};
use tiebeam_devices::slurm_node_state;

/// Timeout in seconds for one `sinfo` and one `squeue` together.
pub(super) const POLL_TIMEOUT_S: u64 = 20;
/// Maximum age in seconds of a cached `sinfo` result. The cache lets the child jobs of a
/// multi-device action share one query.
pub(super) const CACHE_AGE_S: u64 = 2;
/// Maximum attempts for a drain request that is not confirmed. Repeating such a request is
/// harmless.
const ATTEMPTS_MAX: u32 = 3;
/// The key of the machine's status before the job's first request to Slurm.
pub(super) const FIRST_STATUS_KEY: &str = "seat";

/// A device's status in Slurm.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeviceSlurmStatus {
    /// The id of the cluster node that ran Slurm's commands.
    member: u32,
    /// The device's node name in Slurm.
    pub node: String,
    /// Slurm's node state.
    pub state: String,
    /// Whether Slurm has a drain reason for the device. Slurm starts no new jobs on the device
    /// until the drain is cleared.
    pub has_reason: bool,
    /// Slurm's drain reason, or `None` if it is unset or a Tiebeam job set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub foreign_reason: Option<String>,
    /// The number of Slurm jobs that `squeue` lists on the device. It is 0 if an older daemon
    /// version ran the query.
    #[serde(default)]
    jobs: u64,
    /// The error from `squeue`, if it failed. In that case, only Slurm's node state shows whether
    /// jobs are running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_error: Option<String>,
}

impl DeviceSlurmStatus {
    /// Whether Slurm jobs are running on the device.
    pub fn has_jobs(&self) -> bool {
        // Check the node state too, because `PrivateData=jobs` hides other users' jobs from
        // `squeue`.
        self.jobs > 0 || slurm_node_state::indicates_running_jobs(&self.state)
    }
}

/// Queries Slurm for the device's status. A cached result may be up to `max_age_s` seconds old.
pub(crate) async fn query_slurm_status(
    machine: &DeviceActionContext<'_>,
    max_age_s: u64,
) -> Result<DeviceSlurmStatus, Failure> {
    let entry = &machine.device.entry;
    entry
        .scheduler
        .ok_or_else(|| FailureKind::Skipped.into_failure("the device has no scheduler"))?;
    let survey = DevicePollRequest {
        question: DeviceProbeOperation::Slurm,
        timeout_s: POLL_TIMEOUT_S,
        max_age_s,
        counts_jobs: true,
        ..DevicePollRequest::default()
    };
    let via = probe_requests::slurm_query_node_selectors(&entry.gateway_node_selectors());
    // A new master has not yet heard from the other nodes.
    let online = || probe_requests::online_nodes_reaching_device(machine.run, &via);
    machine.wait_briefly_until(|| online().is_ok_and(|nodes| !nodes.is_empty())).await;
    let (member, nodes) =
        probe_requests::send_probe_and_return_node_id(machine.run, &via, survey).await?;
    let found = probe_requests::slurm_node(machine.device, &nodes);
    let (node, found) =
        found.ok_or_else(|| FailureKind::Failed.into_failure("Slurm has no such node"))?;
    let state = found.value_of_check(&CheckKind::Slurm).as_str().unwrap_or_default().to_owned();
    let reason = found
        .value_of_check(&CheckKind::Reason)
        .as_str()
        .filter(|reason| *reason != NOT_RESPONDING);
    let reason = reason.filter(|_| !slurm_node_state::is_in_service(&state));
    Ok(DeviceSlurmStatus {
        member,
        node: node.clone(),
        has_reason: reason.is_some(),
        foreign_reason: reason
            .filter(|text| slurm_node_state::parse_drain_job_id(text).is_none())
            .map(str::to_owned),
        jobs: found.value_of_check(&CheckKind::Jobs).as_u64().unwrap_or(0),
        queue_error: found.failures().next().map(|failure| failure.why.clone()),
        state,
    })
}

/// Sends a drain, undrain or resume request to Slurm. Retries until it is confirmed or the attempts
/// are used up.
pub(crate) async fn send_drain_request(
    machine: &DeviceActionContext<'_>,
    key: &str,
    change: SlurmDrainRequest,
) -> Result<DeviceRequestResult, JobError> {
    let first = async {
        query_slurm_status(machine, CACHE_AGE_S)
            .await
            .map_err(|failure| JobError::Failed(failure.why))
    };
    let DeviceSlurmStatus { member, node, .. } = machine.memoize(FIRST_STATUS_KEY, first).await?;
    let step = DeviceActionRequest::Slurm {
        change,
        node,
        reason: format!("{DRAIN_REASON_PREFIX}{}", machine.current_job()?.record.job),
    };
    let policy =
        if change == SlurmDrainRequest::Undrain { RESTORE_POLICY } else { EXTERNAL_POLICY };
    let environment = machine.run.environment();
    let mut attempt = 1;
    loop {
        let actor = async {
            Ok(if environment.cluster().node_state(member) == MemberLiveness::Online {
                member
            } else {
                environment.cluster().master_and_term().0
            })
        };
        let answer = machine
            .send_at_most_once(&format!("{key}-{attempt}"), (step.clone(), policy), actor)
            .await?;
        if answer.sent == DeviceRequestDeliveryStatus::Complete || attempt == ATTEMPTS_MAX {
            return Ok(answer);
        }
        attempt += 1;
    }
}

/// Returns the time from which `drain_s` counts.
pub(super) async fn begin_drain(machine: &DeviceActionContext<'_>) -> Result<u64, JobError> {
    let begin = async {
        // Check first that the raft quorum survives if this machine goes down. Otherwise the caller
        // could wait days for the drain, only to have the action refused.
        machine
            .wait_briefly_until(|| quorum_guard::check_quorum_survives(machine, &[]).is_ok())
            .await;
        quorum_guard::check_quorum_survives(machine, &[])?;
        quorum_guard::check_databases_stay_writable(machine).await?;
        Ok(machine.now_s())
    };
    machine.memoize("draining", begin).await
}

/// Fails once `drain_s` is over.
pub(super) fn check_drain_time(
    machine: &DeviceActionContext<'_>,
    began_s: u64,
    state: &str,
) -> Result<(), JobError> {
    let limit_s = action_params::SharedArgs::read(machine.run.params())
        .drain_s
        .map_or(DURATION_MAX_S, i64::unsigned_abs);
    if machine.now_s() >= began_s + limit_s {
        return Err(JobError::Timeout(format!("drain_s is over: {state}")));
    }
    Ok(())
}

/// If the `drain` parameter is set, drains the machine in Slurm and waits for its running jobs to
/// end.
pub(crate) async fn drain_if_requested(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    if !action_params::SharedArgs::read(machine.run.params()).drain
        || machine.device.entry.scheduler.is_none()
    {
        return Ok(());
    }
    let began_s = begin_drain(machine).await?;
    match send_drain_request(machine, "drain", SlurmDrainRequest::Drain).await? {
        DeviceRequestResult { sent: DeviceRequestDeliveryStatus::Complete, .. } => {
            machine
                .memoize(
                    "drained",
                    wait_until_drained(machine, began_s, &|| {
                        preconditions::check_permit_covers_device(machine)
                    }),
                )
                .await
        }
        DeviceRequestResult { message: said, .. } => {
            Err(JobError::Failed(format!("it cannot be drained: {said}")))
        }
    }
}

/// Waits until a drained machine has no Slurm jobs. Stops early if `check` fails.
pub(crate) async fn wait_until_drained(
    machine: &DeviceActionContext<'_>,
    began_s: u64,
    check: &(dyn Fn() -> Result<(), JobError> + Sync),
) -> Result<(), JobError> {
    // Bypass the cache for the first poll, because a cached result may predate the drain.
    let mut max_age_s = 0;
    loop {
        let state =
            match query_slurm_status(machine, std::mem::replace(&mut max_age_s, CACHE_AGE_S)).await
            {
                Ok(slurm_node) if !slurm_node.has_reason => {
                    return Err(JobError::Declined("somebody has taken its drain back".to_owned()));
                }
                Ok(slurm_node) if slurm_node.has_jobs() => {
                    format!("Slurm still has jobs there ({})", slurm_node.state)
                }
                Ok(DeviceSlurmStatus { queue_error: Some(why), .. }) => why,
                Ok(_) => return machine.ensure_not_stopped(),
                Err(failure) => failure.why,
            };
        check()?;
        check_drain_time(machine, began_s, &state)?;
        machine
            .run
            .environment()
            .report_progress(0, &format!("{} drains: {state}", machine.name()));
        machine.backoff(began_s).await?;
    }
}

/// Reverts the Slurm drain that this job set, if the job fails with `error` before its first
/// request to the device.
pub(crate) async fn revert_drain(
    machine: &DeviceActionContext<'_>,
    error: &JobError,
) -> Result<(), JobError> {
    if machine.current_job()?.command_by_key("drain-1").is_none() {
        return Ok(());
    }
    machine.give_up(error).await?;
    let answer = send_drain_request(machine, "undrain", SlurmDrainRequest::Undrain).await?;
    if answer.sent != DeviceRequestDeliveryStatus::Complete {
        machine.run.warn(format!("{} is still drained: {}", machine.name(), answer.message));
    }
    Ok(())
}
