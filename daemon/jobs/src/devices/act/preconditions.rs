//! The preconditions of an action. Some are checked once, and some before each request.

use super::device_handle::{DeviceHandle, check_failure};
use super::params::Verb;
use super::{drain, members};
use crate::JobError;
use crate::devices::advice;
use crate::devices::rights::Rights;
use futures_util::future::try_join;
use tiebeam_core::State;
use tiebeam_core::act::{self, ADVICE_KEY};
use tiebeam_devices::cell::CheckFailureKind;
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::Device;
use tiebeam_devices::hold::Hold;
use tiebeam_devices::probe_protocol::{SurveyKind, System};
use tiebeam_devices::registry::Registry;
use tiebeam_devices::slurm;
use tiebeam_devices::state::DeviceState;

/// Seconds for which a machine that starts or writes firmware is waited for.
const AT_WORK_S: u64 = 1800;
/// Seconds of waiting after which a machine that was free is checked again.
const FREE_FOR_S: u64 = 30;

/// Declines if there is a reason.
pub(crate) fn decline_if(why: Option<String>) -> Result<(), JobError> {
    why.map_or(Ok(()), |why| Err(JobError::Declined(why)))
}

/// The reason to refuse another restart, if the device had too many lately.
pub(crate) fn too_often(state: &State, device: &Device, clock_us: u64) -> Option<String> {
    let acts = state.acts_on(&device.target.name).iter();
    let count = acts.filter(|act| act.counts_today(clock_us)).count();
    let most = device.entry.per_day();
    (count >= most)
        .then(|| format!("it was restarted {count} times within a day; per_day is {most}"))
}

/// Decides once whether the act may begin, and notes which advice it follows.
pub(crate) async fn admit(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let DeviceHandle { run, registry, call, device, .. } = machine;
    let job = machine.job()?;
    let member = device.entry.node.filter(|_| call.disturbs());
    if !job.locks.contains(&act::lock(machine.name()))
        || job.aim().is_some_and(|aim| aim.member != member)
    {
        return decline_if(Some("its entry changed while the call was on its way".to_owned()));
    }
    // A job of the feature level before has no aim, and may have sent its request already.
    if job.aim().is_none() {
        return Ok(());
    }
    let followed = async { Ok(advice::followed(run, registry, call, device).await) };
    let admitted = async { Ok(try_join(check(machine), followed).await?.1) };
    machine.memoize(ADVICE_KEY, admitted).await.map(drop)
}

/// The rules at the beginning. Returns what the BMC said.
pub(crate) async fn check(machine: &DeviceHandle<'_>) -> Result<System, JobError> {
    let call = machine.call;
    let world = machine.run.world();
    check_hold(machine)?;
    call.check_reason(machine.job()?.record.reason.as_deref())?;
    if call.restarts() && !call.is_forced {
        let why = too_often(&world.latest_state(), machine.device, world.clock().clock_us());
        decline_if(why.map(|why| format!("{why}. `force` with a reason passes that")))?;
    }
    let system = identify(machine).await?;
    check_free(machine).await?;
    Ok(system)
}

/// By the newest configuration: a hold may have come while the job waited.
pub(crate) fn check_hold(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let state = machine.run.world().latest_state();
    let is_gone = state.config.at(&["devices", machine.name()]).is_none();
    decline_if(is_gone.then(|| "it is not registered any more".to_owned()))?;
    let job = machine.job()?;
    let hold = Hold::on(&state.config, machine.name());
    let whole = job.record.part_of().map(|(whole, _)| whole);
    decline_if(
        hold.filter(|hold| !hold.admits(machine.run.caller(), whole))
            .map(|hold| format!("it is {hold}")),
    )
}

/// The device may have left the permit's group while the job waited. Apply checks all else.
pub(crate) fn check_permit(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let state = machine.run.world().latest_state();
    let caller = machine.run.principal();
    if state.is_issuer(caller.user) || machine.job()?.has_acted() {
        return Ok(());
    }
    let rights = Rights::of(&state, caller, &Registry::of(&state.config));
    let permits = machine.call.permits(&rights, std::slice::from_ref(machine.device));
    decline_if(permits.is_empty().then(|| "no valid permit covers it any more".to_owned()))
}

/// Declines an act that would end somebody's work.
async fn check_free(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    decline_if(in_use(machine).await?.map(|why| format!("{why}; see `busy`, `drain`")))
}

/// The objection, unless the machine is known to be free.
pub(crate) async fn in_use(machine: &DeviceHandle<'_>) -> Result<Option<String>, JobError> {
    let DeviceHandle { run, registry, call, device, .. } = machine;
    let ends_work = match &call.verb {
        Verb::Run(program) => registry.task("program", program)?.rekeys,
        _ => call.disturbs(),
    };
    let has_scheduler = device.entry.scheduler.is_some();
    let can_tell = has_scheduler || device.target.can_be_up();
    if !ends_work || !can_tell || run.flag("busy", false) || run.flag("drain", false) {
        return Ok(None);
    }
    let seen = machine.poll_until_reachable(&[Check::State, Check::Jobs, Check::Users]).await?;
    if seen.state == Some(DeviceState::Off) {
        return Ok(None);
    }
    let counted = |check: Check| {
        let count = seen.value(&check).as_u64().filter(|count| *count > 0)?;
        Some(format!("it is in use: {check} {count}"))
    };
    let is_up = seen.state == Some(DeviceState::Up);
    let without_slurm = |why: &str| match has_scheduler && !seen.value(&Check::Jobs).is_u64() {
        true => Some(format!("it may be in use: no login counts its jobs, and {why}")),
        false => counted(Check::Jobs),
    };
    let of_jobs = match drain::slurm_state(machine, 0).await {
        // Slurm goes on showing the jobs of a hung machine.
        Ok(slurm_node) if slurm::is_not_responding(&slurm_node.state) && !is_up => None,
        Ok(slurm_node) if slurm_node.has_jobs() => {
            Some(format!("it is in use: Slurm has jobs there ({})", slurm_node.state))
        }
        Ok(slurm_node) => slurm_node.queue_error.and_then(|why| without_slurm(&why)),
        Err(failure) => without_slurm(&failure.why),
    };
    Ok(of_jobs.or(counted(Check::Users)))
}

/// Polls the BMC, and checks that it manages the right machine and that this is no unmarked member.
async fn identify(machine: &DeviceHandle<'_>) -> Result<System, JobError> {
    let mut seen = machine.poll(SurveyKind::Machine, &[Check::Bmc]).await?;
    members::check_named(machine, &seen)?;
    let needs_bmc = machine.call.job == "device_power";
    if let Some(failure) =
        seen.misses().find(|failure| needs_bmc || failure.fault == CheckFailureKind::Changed)
    {
        return Err(check_failure(failure));
    }
    Ok(seen.systems.pop().unwrap_or_default())
}

/// Waits while the BMC writes firmware or the self-test moves on. A self-test that stands still for
/// `up_s` is the reason for the restart.
pub(crate) async fn wait_for_bmc(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let began_s = machine.now_s();
    let mut step = None;
    let mut moved_s = began_s;
    let mut task = None;
    loop {
        let System { starting, updating, has_told_tasks, .. } = identify(machine).await?;
        // A BMC often falls silent while it writes.
        task = if has_told_tasks { updating } else { task };
        if starting != step {
            (step, moved_s) = (starting, machine.now_s());
        }
        let moves =
            step.as_ref().filter(|_| machine.now_s() < moved_s + machine.device.entry.up_s());
        let why = task.as_ref().map(|task| format!("its BMC writes firmware ({task})"));
        let why = why.or(moves.map(|step| format!("it is starting ({step})")));
        let Some(why) = why.filter(|_| machine.call.disturbs() && !machine.call.is_forced) else {
            return Ok(());
        };
        if machine.now_s() >= began_s + AT_WORK_S {
            return decline_if(Some(format!("{why}. `force` with a reason passes that")));
        }
        machine.run.world().progress(0, &format!("{} waits: {why}", machine.name()));
        machine.pause(began_s).await?;
    }
}

/// The rules right before a request. Returns the member that is to send it.
pub(crate) async fn gate(machine: &DeviceHandle<'_>) -> Result<u32, JobError> {
    wait_for_bmc(machine).await?;
    check_permit(machine)?;
    members::take_turn(machine).await?;
    let job = machine.job()?;
    if !job.has_acted() && machine.now_s() >= job.submitted_us / 1_000_000 + FREE_FOR_S {
        check_free(machine).await?;
    }
    let actor = machine.sending_member().await?;
    // Nothing waits between these checks and the intent.
    machine.ensure_not_stopped()?;
    check_hold(machine)?;
    members::check_majority(machine, &[])?;
    Ok(actor)
}
