//! The parameters of an action on devices, its locks, and the permits that cover it.

use crate::JobError;
use crate::devices::access_rights::CallerDevicePermits;
use crate::devices::{device_power, device_reboot, device_run, required_checks, shared_params};
use crate::framework::params::{Strings, params};
use crate::shared::batch_limits::{self, Work};
use crate::shared::line_readers;
use tiebeam_core::device_action_state::{self, ActionOnDevice, PermitsCoveringJob};
use tiebeam_core::job::declaration::{Caller, Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_devices::config::Device;
use tiebeam_devices::network_address::is_valid_identifier;
use tiebeam_devices::probe_action_request::BmcPowerAction;
use tiebeam_devices::reboot_escalation_step::RebootEscalationStep;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::{duplicates, selector};
use tiebeam_proto::RpcError;

/// The maximum duration of an action in seconds. A drain may wait for Slurm jobs that run for days.
pub(crate) const DURATION_MAX_S: u64 = 14 * 86_400;

/// What a permit must name for `drain` and `resume` to use vCenter's maintenance mode.
pub(crate) const MAINTENANCE_GRANT: &str = "device_reboot/maintenance";
/// What a permit must name for `boot: network`.
pub(crate) const NETWORK_GRANT: &str = "device_reboot/network";

/// The `batch` parameter, which limits how many child jobs run at once.
pub(crate) const BATCH: Param = Param {
    about: "how many devices to handle at once, at most 200: a number or \"5%\" (default: \
        10% for a restart, at most 50; 200 to switch off; otherwise 50)",
    ..batch_limits::BATCH
};
/// The parameter that stops starting further devices after a number of failures.
pub(crate) const STOP_AFTER_FAILURES: Param = Param {
    about: "start no more devices after this many failures (default: 1 with `batch`; else as many \
        as a restart or program takes at once, at most 5; no limit to switch off)",
    ..batch_limits::STOP_AFTER_FAILURES
};
/// The `busy` parameter, which lets an action proceed although the machine has running jobs or
/// logged-in users.
pub(crate) const BUSY: Param = Param::optional(
    "busy",
    ParamType::Bool,
    "proceed even if the machine has jobs, users or VMs (default: false)",
);
/// The `force` parameter. It overrides the daily restart limit and the wait for a busy BMC, but
/// never the checks that protect other users.
pub(crate) const FORCE: Param = Param::optional(
    "force",
    ParamType::Bool,
    "proceed even if per_day is exceeded or the BMC is busy; requires a reason (default: false)",
);

pub(crate) const RULE: Param = Param::optional(
    "rule",
    ParamType::Line,
    "act only if this advice rule still applies directly before the first request",
);

/// The declaration fields shared by `device_power`, `device_reboot` and `device_run`.
pub(crate) const DECLARATION: Declaration = Declaration {
    locks: device_action_locks,
    precheck: |params| DeviceActionParams::parse(params).map(drop),
    state_check: check_devices_support_action,
    has_preview: true,
    deadline_s: Some(DURATION_MAX_S),
    since_level: feature_level::ACTS,
    targets: shared_params::resolve_job_targets,
    ..Declaration::ACT
};

params! { struct SharedArgs<'a> {
    batch: Option<&'a str> = BATCH;
    drain_s: Option<i64> = device_reboot::Args::drain_s;
    drain: bool = device_reboot::Args::drain;
    to: Option<&'a str> = device_power::Args::to;
    program: Option<&'a str> = device_run::Args::program;
    with: Option<&'a Params> = device_run::Args::with;
    ladder: Option<Strings<'a>> = device_reboot::Args::ladder;
    force: bool = FORCE;
    resume: bool = device_reboot::Args::resume;
    boot: Option<&'a str> = device_reboot::Args::boot;
    boot_mode: Option<&'a str> = device_reboot::Args::boot_mode;
    busy: bool = BUSY;
    rule: Option<&'a str> = RULE;
    require: Strings<'a> = device_reboot::Args::require;
}}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ParsedDeviceAction {
    /// Set the power state.
    SetPower(BmcPowerAction),
    /// Restart with these escalation steps. `None` selects the steps configured for the device.
    Restart(Option<Vec<RebootEscalationStep>>),
    /// Run the program of this name.
    Run(String),
}

/// The parameters that define an action.
#[derive(Clone, Debug)]
pub(crate) struct DeviceActionParams {
    /// The job's name.
    pub job: &'static str,
    /// The action's name as it appears in permits and listings.
    pub verb_name: String,
    /// The parsed action, for the job function.
    pub verb: ParsedDeviceAction,
    /// Whether `force` is given.
    pub is_forced: bool,
    /// Whether `drain` or `resume` is given.
    pub moves_work: bool,
    pub boots_network: bool,
}

impl ParsedDeviceAction {
    /// Parses a value of the `to` parameter of `device_power`.
    pub fn from_power_param(word: &str) -> Option<ParsedDeviceAction> {
        match word {
            "soft_off" => Some(ParsedDeviceAction::SetPower(BmcPowerAction::SoftOff)),
            "reset" => Some(ParsedDeviceAction::Restart(Some(vec![RebootEscalationStep::Reset]))),
            "cycle" => Some(ParsedDeviceAction::Restart(Some(vec![RebootEscalationStep::Cycle]))),
            word => BmcPowerAction::from_name(word).map(ParsedDeviceAction::SetPower),
        }
    }
}

impl DeviceActionParams {
    /// Parses parameters that were validated at submission. The job is `device_power` if `to` is
    /// present, `device_run` if `program` is present, and `device_reboot` otherwise.
    pub fn parse(params: &Params) -> Result<DeviceActionParams, RpcError> {
        let args = SharedArgs::read(params);
        // `scope` passes unchecked values, and one of the wrong type still counts as given.
        let has = |param: Param| params.contains_key(param.name);
        if has(SharedArgs::batch)
            && tiebeam_proto::batch::parse_size(args.batch.unwrap_or_default(), 1).is_none()
        {
            return Err(RpcError::invalid(
                "batch",
                "give a number of devices or a share: 3, \"5%\"",
            ));
        }
        if has(SharedArgs::drain_s) && !args.drain {
            return Err(RpcError::invalid("drain_s", "give `drain: true`, too"));
        }
        let to = args.to.unwrap_or_default();
        let program = args.program.unwrap_or_default();
        let (job, word, verb) = if has(SharedArgs::to) {
            let wrong = || RpcError::invalid("to", "give on, off, soft_off, reset or cycle");
            ("device_power", to, ParsedDeviceAction::from_power_param(to).ok_or_else(wrong)?)
        } else if has(SharedArgs::program) {
            ("device_run", program, ParsedDeviceAction::Run(program.to_owned()))
        } else {
            let names = args.ladder.unwrap_or_default().to_vec();
            let rungs = selector::split_selectors(&names)
                .map(|name| RebootEscalationStep::try_from(name.to_owned()));
            let rungs =
                rungs.collect::<Result<_, _>>().map_err(|why| RpcError::invalid("ladder", why))?;
            (
                "device_reboot",
                "reboot",
                ParsedDeviceAction::Restart(has(SharedArgs::ladder).then_some(rungs)),
            )
        };
        Ok(DeviceActionParams {
            job,
            verb_name: word.to_owned(),
            verb,
            is_forced: args.force,
            boots_network: parse_boot(params)?,
            moves_work: args.drain || args.resume,
        })
    }

    /// Declines the job if `force` is set and the caller gave no reason.
    pub fn check_force_has_reason(&self, reason: Option<&str>) -> Result<(), JobError> {
        match self.is_forced && reason.is_none_or(|why| why.trim().is_empty()) {
            true => Err(JobError::Declined("`force` needs a reason".to_owned())),
            false => Ok(()),
        }
    }

    /// Whether the action is a restart, which counts towards the device's daily restart limit
    /// (`per_day`).
    pub fn is_restart(&self) -> bool {
        matches!(self.verb, ParsedDeviceAction::Restart(_))
    }

    pub fn work(&self) -> Work {
        match self.verb {
            ParsedDeviceAction::Restart(_) => Work::MachineRestart,
            ParsedDeviceAction::Run(_) => Work::Program,
            ParsedDeviceAction::SetPower(BmcPowerAction::On) => Work::PowerOn,
            ParsedDeviceAction::SetPower(_) => Work::PowerOff,
        }
    }

    pub fn needs_bmc(&self) -> bool {
        self.job == "device_power" || self.boots_network
    }

    /// Whether the device action may take a machine down. Only powering on cannot.
    pub fn is_disruptive(&self) -> bool {
        self.verb != ParsedDeviceAction::SetPower(BmcPowerAction::On)
    }

    /// The escalation steps for restarting a device: the caller's `ladder` if given, otherwise the
    /// device's configured steps.
    pub fn escalation_steps(&self, device: &Device) -> Vec<RebootEscalationStep> {
        let mut steps = match &self.verb {
            ParsedDeviceAction::Restart(Some(rungs)) => rungs.clone(),
            _ => device.entry.escalation_steps(),
        };
        // A BMC forgets the boot device when it loses its own power.
        steps.retain(|step| !self.boots_network || *step != RebootEscalationStep::Outlet);
        steps
    }

    /// The ids of the caller's permits (delegated rights) that allow this action on `devices`.
    pub(crate) fn covering_permits(
        &self,
        rights: &CallerDevicePermits<'_>,
        devices: &[Device],
    ) -> Vec<u64> {
        // A user's permit (a delegated right) covers only the escalation steps that are configured
        // for the device. It does not cover other steps that the caller passes in `ladder`, because
        // those could run any program.
        let is_own = |one: &Device| {
            self.escalation_steps(one)
                .iter()
                .all(|rung| one.entry.escalation_steps().contains(rung))
        };
        if self.is_forced || self.job == "device_reboot" && !devices.iter().all(is_own) {
            return Vec::new();
        }
        let names = Vec::from_iter(devices.iter().map(|device| &device.target.name));
        let needs_vcenter =
            |one: &Device| one.entry.host.is_some() && one.entry.scheduler.is_none();
        let mut grants = Vec::from_iter(self.boots_network.then_some(NETWORK_GRANT));
        if self.moves_work && devices.iter().any(needs_vcenter) {
            grants.push(MAINTENANCE_GRANT);
        }
        match grants.is_empty() {
            true => rights.covering_permits((self.job, &self.verb_name), &names),
            false => rights.granting_permits(&grants, &names),
        }
    }
}

fn parse_boot(params: &Params) -> Result<bool, RpcError> {
    let args = SharedArgs::read(params);
    match [args.boot, args.boot_mode] {
        [None, None] => Ok(false),
        [Some("network"), None | Some("uefi" | "legacy")] => Ok(true),
        [Some("network"), _] => Err(RpcError::invalid("boot_mode", "give uefi or legacy")),
        [None, _] => Err(RpcError::invalid("boot_mode", "give `boot: network`, too")),
        _ => Err(RpcError::invalid("boot", "give network, or leave it out")),
    }
}

/// Whether the `devices` parameter is a single device name, in which case the job acts on that
/// device without starting child jobs. The result does not depend on the device registry, so it
/// cannot change between the job's submission and its execution.
pub(crate) fn selects_single_device(params: &Params) -> bool {
    let selectors = shared_params::device_selectors(params);
    let items = Vec::from_iter(selector::split_selectors(&selectors));
    matches!(items[..], [name] if name != "all" && is_valid_identifier(name, 63))
}

/// Parses the device registry for a call. A call for one device gets a registry with only that
/// device, because parsing all devices again for each child job would be slow.
fn registry_for_call(state: &State, params: &Params) -> DeviceRegistry {
    if !selects_single_device(params) {
        return DeviceRegistry::from_config(&state.config);
    }
    single_device_registry(state, params)
}

/// A registry with the one device that `params` name.
pub(super) fn single_device_registry(state: &State, params: &Params) -> DeviceRegistry {
    let name = shared_params::device_selectors(params).concat();
    DeviceRegistry::from_config_for_device(&state.config, &name)
}

pub(super) fn reads_lines(state: &State, params: &Params) -> bool {
    line_readers::is_reader(&state.config, "device_run", params)
}

fn device_action_locks(state: &State, params: &Params) -> Vec<PathLock> {
    let one = (selects_single_device(params) && !reads_lines(state, params))
        .then(|| shared_params::selected_devices(&single_device_registry(state, params), params));
    let Some(Device { target, .. }) = one.and_then(|found| found.ok()?.pop()) else {
        return Vec::new();
    };
    let bmc = target.bmc.map(|bmc| PathLock::read(format!("bmcs/{}", bmc.address)));
    machine_locks(state, &target.name).into_iter().chain(bmc).collect()
}

/// The locks that keep other actions off a machine, under all of its names.
pub(crate) fn machine_locks(state: &State, device: &str) -> Vec<PathLock> {
    let names = [device].into_iter().chain(duplicates::other_names(&state.config, device));
    names.map(device_action_state::device_action_lock).collect()
}

/// Finds the caller's permits that cover this call of `job`, and the target device if there is only
/// one. An unknown device is refused in the same way as a device that the caller may not access.
pub(crate) fn action_permit_scope(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> PermitsCoveringJob {
    let has_permit = state.valid_user_permits(caller.user, caller.now).next().is_some();
    // Return early if the caller has no right to act on devices, neither as an administrator nor
    // through a permit (a delegated right). A call for a single device is exempt. It may be a child
    // job that inherits its parent job's permits, and the code below must still determine its
    // target device.
    if !has_permit && !state.may_issue_permits(caller.user) && !selects_single_device(params) {
        return PermitsCoveringJob::default();
    }
    let registry = registry_for_call(state, params);
    let rights = CallerDevicePermits::for_caller(state, caller, &registry);
    let mut call = DeviceActionParams::parse(params).ok().filter(|call| call.job == job);
    // The task `reimage` tries the site's program first. Whoever may boot from the network must
    // learn that there is none, instead of being forbidden to run it.
    if let Some(call) = call.as_mut().filter(|call| call.verb_name == "reimage") {
        call.boots_network = registry.find_device_action_program("program", "reimage").is_err()
            && !rights.granting_permits(&[NETWORK_GRANT], &[]).is_empty();
    }
    let Some((call, devices)) =
        call.zip(shared_params::possible_devices(&rights.filter_visible(registry), params).ok())
    else {
        return PermitsCoveringJob::default();
    };
    let acts_on_one = selects_single_device(params) && !reads_lines(state, params);
    let aim =
        devices.first().filter(|_| acts_on_one).map(|Device { entry, target }| ActionOnDevice {
            device: target.name.clone(),
            verb: call.verb_name.clone(),
            restarts: call.is_restart(),
            member: entry.node.filter(|_| call.is_disruptive()),
        });
    PermitsCoveringJob { permits: call.covering_permits(&rights, &devices), aim, paid: None }
}

fn check_devices_support_action(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<(), RpcError> {
    let registry = registry_for_call(state, params);
    let registry =
        CallerDevicePermits::for_caller(state, caller, &registry).filter_visible(registry);
    let call = DeviceActionParams::parse(params)?;
    let devices = shared_params::possible_devices(&registry, params)?;
    if devices.is_empty() {
        return Err(RpcError::invalid("devices", "no device is left; device_list shows them"));
    }
    SharedArgs::read(params).rule.map(|name| registry.find_advice_rule(name)).transpose()?;
    let require = SharedArgs::read(params).require.to_vec();
    required_checks::parse_checks(&registry, &require)?;
    for device @ Device { entry, target } in &devices {
        if call.boots_network && call.escalation_steps(device).is_empty() {
            return Err(RpcError::invalid(
                "ladder",
                "a network boot needs a step other than outlet",
            ));
        }
        if let Some(why) = required_checks::impossible_check(device, &require) {
            return Err(RpcError::invalid("require", why).hint("set that field by device_set"));
        }
        let can_drain = entry.scheduler.is_some() || entry.host.is_some();
        let missing = match () {
            () if call.needs_bmc() && target.bmc.is_none() => "bmc",
            () if call.moves_work && !can_drain => "scheduler",
            () => continue,
        };
        let error = RpcError::invalid("devices", format!("{} has no `{missing}`", target.name));
        return Err(error.hint(format!("set it by device_set, or add `!{}`", target.name)));
    }
    match &call.verb {
        ParsedDeviceAction::Restart(Some(rungs)) => registry.validate_escalation_steps(rungs),
        ParsedDeviceAction::Run(program) => {
            let program = registry.find_runnable_program("program", program)?;
            if program.reads_lines() && !selects_single_device(params) {
                let why = "a program with `reads: lines` takes one device, by its name";
                return Err(RpcError::invalid("devices", why));
            }
            program.bind(SharedArgs::read(params).with).map(drop)
        }
        ParsedDeviceAction::Restart(None) | ParsedDeviceAction::SetPower(_) => Ok(()),
    }
}
