//! Returns a machine to Slurm after a reboot or a firmware update, and observes that Slurm has it.

use super::action_context::{DeviceActionContext, DeviceRequestDeliveryStatus};
use super::action_params::SharedArgs;
use super::action_result::DeviceActionOutput;
use super::slurm_drain::{
    CACHE_AGE_S, DeviceSlurmStatus, FIRST_STATUS_KEY, query_slurm_status, send_drain_request,
};
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::probe_action_request::{REASON_KEPT, SlurmDrainRequest};
use tiebeam_devices::slurm_node_state::{has_returned, is_restart_drain_reason, is_saving_power};

/// How Slurm had a machine before its restart.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Standing {
    /// Slurm was not asked, or somebody else keeps the machine out.
    #[default]
    NotOurs,
    InService,
    /// Out of service for a reason that a resume lifts, such as an earlier job's drain.
    Out,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Demand {
    /// The machine is off, or the return is forced.
    Nothing,
    /// Somebody else's reason only gives a warning.
    UnlessDrained,
    /// The same after an update, whose hold must end. That reason is new, so it may yet go away.
    UnlessNewlyDrained,
    InService,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    InService,
    Drained {
        state: String,
        reason: String,
    },
    /// Slurm has set the node down, because slurmd started after the resume.
    Surprised(String),
    Absent(String),
}

fn lasting_reason(status: &DeviceSlurmStatus) -> Option<&String> {
    status.foreign_reason.as_ref().filter(|reason| !is_restart_drain_reason(reason))
}

/// Call this just before the restart. A machine of which Slurm tells nothing counts as out.
pub(super) async fn standing(machine: &DeviceActionContext<'_>) -> Standing {
    let now = query_slurm_status(machine, CACHE_AGE_S).await.ok();
    if now.as_ref().and_then(lasting_reason).is_some() {
        return Standing::NotOurs;
    }
    let before_drain = machine.run.environment().recorded_value(FIRST_STATUS_KEY);
    match before_drain.and_then(|it| DeviceSlurmStatus::deserialize(it).ok()).or(now) {
        Some(status) if has_returned(&status.state) => Standing::InService,
        _ => Standing::Out,
    }
}

fn describe(status: &DeviceSlurmStatus) -> String {
    let reason = status.foreign_reason.iter().map(|reason| format!(" ({reason})"));
    format!("Slurm has it as {}{}", status.state, String::from_iter(reason))
}

pub(crate) fn warn_if_unseen(machine: &DeviceActionContext<'_>, status: &DeviceSlurmStatus) {
    if is_saving_power(&status.state) {
        machine.warn(format!("{}, so its slurmd was not seen", describe(status)));
    }
}

async fn observe(machine: &DeviceActionContext<'_>, demand: Demand) -> Result<Verdict, JobError> {
    // The hold of an update must end even if power saving hides whether slurmd answers.
    let is_back = |state: &str| {
        has_returned(state) && (demand != Demand::InService || !is_saving_power(state))
    };
    let began_s = machine.now_s();
    loop {
        let waited_s = machine.now_s().saturating_sub(began_s);
        let is_late = waited_s > machine.device.entry.boot_timeout_s();
        // A cached answer must not predate the resume, or decide a failure.
        let max_age_s = if is_late || waited_s <= CACHE_AGE_S { 0 } else { CACHE_AGE_S };
        let why = match query_slurm_status(machine, max_age_s).await {
            Ok(status) if is_back(&status.state) => {
                warn_if_unseen(machine, &status);
                return Ok(Verdict::InService);
            }
            Ok(status) => match lasting_reason(&status).cloned() {
                // A health check lifts its own drain once the machine is ready.
                Some(_) if demand != Demand::UnlessDrained && !is_late => describe(&status),
                Some(reason) => return Ok(Verdict::Drained { state: status.state, reason }),
                None if status.foreign_reason.is_some() || status.state == "down" => {
                    return Ok(Verdict::Surprised(describe(&status)));
                }
                None => describe(&status),
            },
            Err(failure) => failure.why,
        };
        machine.ensure_not_stopped()?;
        if is_late {
            return Ok(Verdict::Absent(why));
        }
        machine.run.environment().report_progress(99, &format!("{}: {why}", machine.name()));
        machine.backoff(began_s).await?;
    }
}

async fn resume_once(
    machine: &DeviceActionContext<'_>,
    key: &str,
    demand: Demand,
) -> Result<Verdict, JobError> {
    let answer = send_drain_request(machine, key, SlurmDrainRequest::Resume).await?;
    if answer.sent != DeviceRequestDeliveryStatus::Complete {
        let status = query_slurm_status(machine, 0).await;
        let state = status.map(|it| format!("{}; ", describe(&it))).unwrap_or_default();
        return Err(JobError::Failed(format!(
            "it is up, but not resumed: {state}{}",
            answer.message
        )));
    }
    Ok(match answer.message.strip_prefix(REASON_KEPT) {
        _ if demand != Demand::Nothing => {
            machine.memoize(&format!("{key}-verdict"), observe(machine, demand)).await?
        }
        Some(reason) => Verdict::Drained { state: String::new(), reason: reason.to_owned() },
        None => Verdict::InService,
    })
}

/// Lifts the drain, and waits up to `up_s` until Slurm has the machine in service. Returns false if
/// somebody else's reason keeps it drained, and `demand` allows that.
pub(crate) async fn resume(
    machine: &DeviceActionContext<'_>,
    demand: Demand,
) -> Result<bool, JobError> {
    let mut verdict = resume_once(machine, "resume", demand).await?;
    if matches!(verdict, Verdict::Surprised(_)) {
        verdict = resume_once(machine, "resume-again", demand).await?;
    }
    let why = match verdict {
        Verdict::InService => return Ok(true),
        Verdict::Drained { reason, .. } if demand != Demand::InService => {
            machine.run.warn(format!("{} is not resumed. {REASON_KEPT}{reason}", machine.name()));
            return Ok(false);
        }
        Verdict::Drained { state, reason } => format!("Slurm has it as {state} ({reason})"),
        Verdict::Surprised(why) => why,
        Verdict::Absent(why) => format!("after up_s {why}; check its slurmd"),
    };
    Err(JobError::Failed(format!("it is up, but {why}")))
}

/// Call this when a job ends. A rollout warns once for all its machines.
pub(super) async fn note_if_left_out(
    machine: &DeviceActionContext<'_>,
    job_output: &mut DeviceActionOutput,
    has_ended_well: bool,
) -> Result<(), JobError> {
    let job = machine.current_job()?;
    if !machine.call.is_restart()
        || machine.device.entry.scheduler.is_none()
        || !job.has_logged_device_request()
        || has_ended_well && machine.resumes_in_slurm()
    {
        return Ok(());
    }
    // A job that is stopping cannot ask any more.
    let first = machine.run.environment().recorded_value(FIRST_STATUS_KEY);
    let now = query_slurm_status(machine, CACHE_AGE_S).await.ok();
    let status = now.or(first.and_then(|it| DeviceSlurmStatus::deserialize(it).ok()));
    // The printed command must not lift the drain of a person or of a health check.
    if let Some(status) = status.as_ref().filter(|it| lasting_reason(it).is_some()) {
        if has_ended_well {
            machine.warn(describe(status));
        }
        return Ok(());
    }
    let node = status.map_or_else(|| machine.name().to_owned(), |it| it.node);
    let state = machine.run.environment().latest_state();
    let parent = job.record.part_of().and_then(|(id, _)| state.live_job(id));
    if parent.is_none_or(|parent| parent.record.name != job.record.name) {
        warn_of_left_out(machine.run, vec![&node]);
    }
    job_output.unresumed_node = Some(node);
    Ok(())
}

pub(super) fn warn_of_left_out(run: &Run, nodes: Vec<&str>) {
    if nodes.is_empty() {
        return;
    }
    let nodes = compress_names(nodes);
    let fate = match SharedArgs::read(run.params()).drain {
        true => "stays drained in Slurm",
        false => "may stay out of Slurm, as unexpectedly rebooted",
    };
    run.warn(format!(
        "{nodes} {fate}. Once it is well, and `sinfo -R` shows nobody else's reason, run: scontrol \
         update nodename='{nodes}' state=resume"
    ));
}
