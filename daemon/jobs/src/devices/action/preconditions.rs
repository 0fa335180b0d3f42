//! The preconditions of an action. Some are checked once, and some before each request.

use super::action_context::{DeviceActionContext, failed_check_to_job_error};
use super::action_params::ParsedDeviceAction;
use super::{action_params, maintenance_mode, put_aside, quorum_guard, slurm_drain};
use crate::JobError;
use crate::devices::access_rights::CallerDevicePermits;
use crate::devices::status_advice;
use futures_util::future::try_join;
use tiebeam_core::State;
use tiebeam_core::device_action_state::{self, ADVICE_KEY};
use tiebeam_devices::check::FailureKind;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::hold::Hold;
use tiebeam_devices::liveness::Liveness;
use tiebeam_devices::probe_protocol::{BmcComputerSystem, DeviceProbeOperation};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::{duplicates, slurm_node_state};

/// Maximum seconds to wait for a machine that is booting or writing firmware.
const BMC_BUSY_WAIT_S: u64 = 1800;
/// Seconds for which a BMC that answers 503 is asked again for its tasks.
const UNAVAILABLE_WAIT_S: u64 = 60;
/// A device action checks at its start that the machine has no running jobs or logged-in users. It
/// repeats that check before its first request to the device if at least this many seconds have
/// passed since its submission.
const RECHECK_AFTER_S: u64 = 30;

/// Returns a `Declined` error with the message `why`, or `Ok` if `why` is `None`.
pub(crate) fn decline_if(why: Option<String>) -> Result<(), JobError> {
    why.map_or(Ok(()), |why| Err(JobError::Declined(why)))
}

/// The reason to refuse a restart, if the device has reached its limit of restarts per day.
pub(crate) fn restart_limit_reason(
    state: &State,
    device: &Device,
    clock_us: u64,
) -> Option<String> {
    let acts = state.past_device_actions(&device.target.name).iter();
    let count = acts.filter(|act| act.is_recent_restart(clock_us)).count();
    let limit = device.entry.max_daily_restarts();
    (count >= limit)
        .then(|| format!("it was restarted {count} times within a day; per_day is {limit}"))
}

/// Checks the preconditions of a device action once per job. If an advice rule of `device_status`
/// currently recommends this action for the device, the job also records that rule's name.
pub(crate) async fn check_preconditions_once(
    machine: &DeviceActionContext<'_>,
) -> Result<(), JobError> {
    let DeviceActionContext { run, registry, call, device, .. } = machine;
    let job = machine.current_job()?;
    let member = device.entry.node.filter(|_| call.is_disruptive());
    if !job.locks.contains(&device_action_state::device_action_lock(machine.name()))
        || job.direct_device_action().is_some_and(|aim| aim.member != member)
    {
        return decline_if(Some("its entry changed while the call was on its way".to_owned()));
    }
    // Skip the remaining checks for a job that an older daemon version submitted before a cluster
    // upgrade. Such a job may already have acted on the device, so it is too late to decline it. It
    // is recognized by the missing target device in its replicated entry.
    if job.direct_device_action().is_none() {
        return Ok(());
    }
    let followed = async {
        Ok(match action_params::SharedArgs::read(run.params()).rule {
            Some(name) => Some(name.to_owned()),
            None => status_advice::find_recommending_rule(run, registry, call, device).await,
        })
    };
    let admitted = async { Ok(try_join(check_preconditions(machine), followed).await?.1) };
    machine.memoize(ADVICE_KEY, admitted).await.map(drop)
}

/// Checks the preconditions for starting the action. Returns the BMC's report on the machine.
pub(crate) async fn check_preconditions(
    machine: &DeviceActionContext<'_>,
) -> Result<BmcComputerSystem, JobError> {
    let call = machine.call;
    let environment = machine.run.environment();
    put_aside::check_holds(machine)?;
    check_device_not_held(machine)?;
    put_aside::check_slurm(machine).await?;
    call.check_force_has_reason(machine.current_job()?.record.reason.as_deref())?;
    if call.is_restart() && !call.is_forced {
        let why = restart_limit_reason(
            &environment.latest_state(),
            machine.device,
            environment.clock().cluster_time_us(),
        );
        decline_if(why.map(|why| format!("{why}. `force` with a reason passes that")))?;
    }
    let system = verify_machine_identity(machine).await?;
    check_not_in_use(machine).await?;
    Ok(system)
}

/// Declines the job if the device is unregistered or has a hold (reservation) that excludes this
/// job. Uses the latest configuration, because a hold may have been placed while the job waited.
pub(crate) fn check_device_not_held(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let state = machine.run.environment().latest_state();
    let is_gone = state.config.get_by_segments(&["devices", machine.name()]).is_none();
    decline_if(is_gone.then(|| "it is not registered any more".to_owned()))?;
    let job = machine.current_job()?;
    let parent = job.record.part_of().map(|(parent, _)| parent);
    for name in
        [machine.name()].into_iter().chain(duplicates::other_names(&state.config, machine.name()))
    {
        let Some(hold) = Hold::for_device(&state.config, name) else { continue };
        if !hold.allows_action(machine.run.caller(), parent) {
            let place = if name == machine.name() { "" } else { "under another name, " };
            return Err(JobError::Declined(format!("{place}it is {hold}")));
        }
    }
    Ok(())
}

/// Checks that one of the caller's permits still covers the device, which may have left the
/// permit's group while the job waited. The state machine enforces all other permit rules.
pub(crate) fn check_permit_covers_device(
    machine: &DeviceActionContext<'_>,
) -> Result<(), JobError> {
    let state = machine.run.environment().latest_state();
    let caller = machine.run.caller_and_time();
    if !machine.run.needs_permit(&state) || machine.current_job()?.has_logged_device_request() {
        return Ok(());
    }
    let rights = CallerDevicePermits::for_caller(
        &state,
        caller,
        &DeviceRegistry::from_config_for_device(&state.config, &machine.device.target.name),
    );
    let mut permits = machine.call.covering_permits(&rights, std::slice::from_ref(machine.device));
    permits.retain(|id| machine.run.may_use_permit(*id));
    decline_if(permits.is_empty().then(|| "no valid permit covers it any more".to_owned()))
}

/// Declines an action that would interrupt jobs or users on the machine.
async fn check_not_in_use(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    decline_if(in_use_reason(machine).await?.map(|why| format!("{why}; see `busy`, `drain`")))
}

/// The reason that the machine is or may be in use. Returns `None` if it is free or the check does
/// not apply.
pub(crate) async fn in_use_reason(
    machine: &DeviceActionContext<'_>,
) -> Result<Option<String>, JobError> {
    let DeviceActionContext { run, registry, call, .. } = machine;
    let ends_work = match &call.verb {
        ParsedDeviceAction::Run(program) => {
            registry.find_device_action_program("program", program)?.rekeys
        }
        _ => call.is_disruptive(),
    };
    if !ends_work || action_params::SharedArgs::read(run.params()).busy {
        return Ok(None);
    }
    match Box::pin(maintenance_mode::in_use_reason(machine)).await? {
        None => jobs_or_users(machine).await,
        why => Ok(why),
    }
}

async fn jobs_or_users(machine: &DeviceActionContext<'_>) -> Result<Option<String>, JobError> {
    let DeviceActionContext { run, device, .. } = machine;
    let has_scheduler = device.entry.scheduler.is_some();
    let can_detect = has_scheduler || device.target.has_liveness_check();
    if !can_detect || action_params::SharedArgs::read(run.params()).drain {
        return Ok(None);
    }
    let report = machine
        .probe_until_state_check_runs(&[CheckKind::State, CheckKind::Jobs, CheckKind::Users])
        .await?;
    if report.state == Some(Liveness::Off) {
        return Ok(None);
    }
    let counted = |check: CheckKind| {
        let count = report.value_of_check(&check).as_u64().filter(|count| *count > 0)?;
        Some(format!("it is in use: {check} {count}"))
    };
    if let Some(Err(failure)) = report.cells.get(&CheckKind::Users)
        && device.target.ssh.is_some()
        && report.state == Some(Liveness::Partly)
        && !failure.is_closed()
    {
        machine.warn(format!("its users could not be counted: {}", failure.why));
    }
    let is_up = report.state == Some(Liveness::Up);
    let without_slurm =
        |why: &str| match has_scheduler && !report.value_of_check(&CheckKind::Jobs).is_u64() {
            true => {
                Some(format!("it may be in use: its jobs could not be counted over ssh, and {why}"))
            }
            false => counted(CheckKind::Jobs),
        };
    let jobs_reason = match slurm_drain::query_slurm_status(machine, 0).await {
        // Ignore Slurm's job list for an unresponsive machine, because Slurm keeps listing the jobs
        // of a hung machine.
        Ok(slurm_node) if slurm_node_state::is_not_responding(&slurm_node.state) && !is_up => None,
        Ok(slurm_node) if slurm_node.has_jobs() => {
            Some(format!("it is in use: Slurm has jobs there ({})", slurm_node.state))
        }
        Ok(slurm_node) => slurm_node.queue_error.and_then(|why| without_slurm(&why)),
        Err(failure) => without_slurm(&failure.why),
    };
    Ok(jobs_reason.or(counted(CheckKind::Users)))
}

/// Polls the BMC, and checks that it manages the expected machine. Also declines the job if the
/// machine is a node of this cluster but its registry entry does not name that node.
async fn verify_machine_identity(
    machine: &DeviceActionContext<'_>,
) -> Result<BmcComputerSystem, JobError> {
    let mut report = machine.probe_once(DeviceProbeOperation::Machine, &[CheckKind::Bmc]).await?;
    quorum_guard::refuse_undeclared_cluster_node(machine, &report)?;
    let needs_bmc = machine.call.needs_bmc();
    if let Some(failure) =
        report.failures().find(|failure| needs_bmc || failure.fault == FailureKind::Changed)
    {
        return Err(failed_check_to_job_error(failure));
    }
    let tasks_failure = report.failures().find(|failure| failure.is_unavailable()).cloned();
    Ok(report.systems.pop().unwrap_or(BmcComputerSystem { tasks_failure, ..Default::default() }))
}

/// Waits while the BMC writes firmware or the power-on self-test makes progress. Stops waiting for
/// a self-test that has stalled for the device's boot timeout (`up_s`), because the restart is
/// meant to fix that. Returns the BMC's last report.
pub(crate) async fn wait_until_bmc_idle(
    machine: &DeviceActionContext<'_>,
) -> Result<BmcComputerSystem, JobError> {
    let began_s = machine.now_s();
    let mut step = None;
    let mut moved_s = began_s;
    let mut task = None;
    let mut has_waited = false;
    loop {
        let system = verify_machine_identity(machine).await?;
        let BmcComputerSystem { starting, updating, has_told_tasks, tasks_failure, .. } =
            system.clone();
        if !machine.call.is_disruptive() || machine.call.is_forced {
            return Ok(system);
        }
        // If this poll could not read the BMC's tasks, keep the last known update task, because a
        // BMC often stops responding while it writes firmware.
        task = if has_told_tasks { updating } else { task };
        if starting != step {
            (step, moved_s) = (starting, machine.now_s());
        }
        let moves = step
            .as_ref()
            .filter(|_| machine.now_s() < moved_s + machine.device.entry.boot_timeout_s());
        let why = task.as_ref().map(|task| format!("its BMC writes firmware ({task})"));
        let why = why.or(moves.map(|step| format!("it is starting ({step})")));
        let why = match (why, tasks_failure) {
            (Some(why), _) => {
                has_waited = true;
                why
            }
            // A machine that boots looks hung.
            (None, _) if has_waited && step.is_none() && awaits_rule(machine)? => {
                return Err(JobError::Declined("it has just started by itself".to_owned()));
            }
            (None, None) => return Ok(system),
            (None, Some(failure)) => {
                let why = format!("its BMC's tasks cannot be read ({})", failure.why);
                if !failure.is_unavailable() || has_retried_enough(machine).await? {
                    machine.warn(format!("{why}, so a firmware write would go unnoticed"));
                    return Ok(system);
                }
                why
            }
        };
        if machine.now_s() >= began_s + BMC_BUSY_WAIT_S {
            return Err(JobError::Declined(format!("{why}. `force` with a reason passes that")));
        }
        machine.run.environment().report_progress(0, &format!("{} waits: {why}", machine.name()));
        machine.backoff(began_s).await?;
    }
}

/// Whether the job's first request is still to come, and depends on an advice rule.
fn awaits_rule(machine: &DeviceActionContext<'_>) -> Result<bool, JobError> {
    Ok(action_params::SharedArgs::read(machine.run.params()).rule.is_some()
        && !machine.current_job()?.has_logged_device_request())
}

/// All requests of a job share one wait for a BMC that answers 503.
async fn has_retried_enough(machine: &DeviceActionContext<'_>) -> Result<bool, JobError> {
    let since_s = machine.memoize_cluster_time("tasks-unavailable").await?;
    Ok(machine.now_s() >= since_s + UNAVAILABLE_WAIT_S)
}

/// Checks the preconditions immediately before a request. Returns the node that is to send it.
pub(crate) async fn prepare_send_and_choose_node(
    machine: &DeviceActionContext<'_>,
) -> Result<u32, JobError> {
    wait_until_bmc_idle(machine).await?;
    check_permit_covers_device(machine)?;
    quorum_guard::prepare_node_outage(machine).await?;
    let job = machine.current_job()?;
    if !job.has_logged_device_request() {
        let is_late = machine.now_s() >= job.submitted_us / 1_000_000 + RECHECK_AFTER_S;
        if is_late || action_params::SharedArgs::read(machine.run.params()).drain {
            put_aside::check_slurm(machine).await?;
        }
        if is_late {
            check_not_in_use(machine).await?;
        }
        Box::pin(status_advice::check_rule_applies(machine)).await?;
    }
    let actor = machine.choose_sender_node().await?;
    // Do not await anything between these checks and proposing the raft log entry that starts the
    // request. The checked conditions could change during an await.
    machine.ensure_not_stopped()?;
    put_aside::check_holds(machine)?;
    check_device_not_held(machine)?;
    quorum_guard::check_quorum_survives(machine, &[])?;
    Ok(actor)
}
