//! Simulated hardware: shutdowns, boots and probe results.

use super::clock::SECOND;
use super::promises::Visit;
use super::quirks::Quirks;
use super::site::{ActFault, SimulatedSite};
use serde_json::{Value, json};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{CheckResult, FailureKind};
use tiebeam_devices::config::Target;
use tiebeam_devices::liveness::Liveness;
use tiebeam_devices::probe_protocol::{
    DeviceCheckReport, DevicePollRequest, DevicePollResult, DeviceProbeOperation,
};

pub const VOTERS: [u32; 3] = [11, 12, 13];
/// The voters' machines come first.
pub const DEVICES: [&str; 6] = ["n11", "n12", "n13", "d1", "d2", "d3"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Up,
    /// Late in a shutdown: the power is on, and nothing answers.
    Stopping,
    Booting,
    Hung,
    Off,
    /// The outlets are off, so the BMC does not respond either.
    Unpowered,
}

#[derive(Default)]
pub struct Machine {
    pub phase: Phase,
    /// Time at which the phase began.
    pub since_us: u64,
    /// The phase that follows `Stopping`.
    after_stop: Phase,
    /// Time and target phase of the next automatic transition.
    next: Option<(u64, Phase)>,
    /// Incremented at the start and at the end of a boot, because a machine without ssh may count
    /// as up once it has power.
    pub boots: u64,
    /// Time at which the master notices that the machine came up or went down.
    noticed_us: u64,
    /// The drain reason in Slurm, if the machine is drained.
    pub drain: Option<String>,
    /// Whether Slurm waits for an answer of slurmd, and shows `*`.
    pub is_silent: bool,
    /// Time from which the next run of Slurm's health check is due.
    pub health_check_us: u64,
    /// Time until which Slurm runs jobs on the machine.
    pub busy_until_us: u64,
    /// The job whose power cycle cut the power, while it is still off.
    pub cut_by: Option<u64>,
    /// The job whose gentle step switches it off, or has done so.
    pub asked_by: Option<u64>,
    /// A machine without quirks fails at random.
    pub quirks: Option<Quirks>,
    pub visit: Option<Visit>,
    /// The requests that have arrived for it, including those to Slurm.
    pub requests: u64,
}

impl SimulatedSite {
    pub fn machine(&mut self, name: &str) -> &mut Machine {
        self.machines.get_mut(name).expect("a machine")
    }

    fn machine_of(&self, node: u32) -> &Machine {
        &self.machines[DEVICES[(node - VOTERS[0]) as usize]]
    }

    /// Returns the boot counter of a member's machine, or `None` while it is down.
    pub fn current_boot(&self, node: u32) -> Option<u64> {
        Some(self.machine_of(node)).filter(|one| one.phase == Phase::Up).map(|one| one.boots)
    }

    /// Whether the master considers the member online.
    pub fn seems_online(&self, node: u32) -> bool {
        let machine = self.machine_of(node);
        let now_us = self.now_us();
        let seems_up = (machine.phase == Phase::Up) == (now_us >= machine.noticed_us);
        self.plant == Some(ActFault::AllOnline)
            || node == self.master
            || seems_up && now_us >= self.no_contact_until_us
    }

    /// Returns a random end time for a shutdown or boot. Some take far longer than `down_s` and
    /// `up_s`.
    fn random_end_us(&mut self) -> u64 {
        let most_s = self.pick(&[3, 3, 3, 12, 12, 90]);
        self.now_us() + SECOND + self.dice.below(most_s * SECOND)
    }

    /// Schedules a shutdown. A machine without quirks responds normally until that completes.
    /// Returns whether the machine obeys.
    pub fn shut_down(&mut self, name: &str, then: Phase) -> bool {
        let quirks = self.machines[name].quirks;
        let next = match quirks {
            Some(quirks) => (self.now_us() + quirks.lingers_s * SECOND, Phase::Stopping),
            None => (self.random_end_us(), then),
        };
        let machine = self.machine(name);
        let obeys = machine.phase == Phase::Up && machine.next.is_none();
        if obeys {
            (machine.next, machine.after_stop) = (Some(next), then);
        }
        obeys
    }

    fn transition_after(&mut self, name: &str, phase: Phase) -> Option<(u64, Phase)> {
        let now_us = self.now_us();
        let Machine { quirks, after_stop, .. } = self.machines[name];
        match (phase, quirks) {
            (Phase::Booting, None) => {
                Some((self.random_end_us(), if self.one_in(20) { Phase::Hung } else { Phase::Up }))
            }
            (Phase::Booting, Some(quirks)) if quirks.is_dead => {
                Some((now_us + SECOND, Phase::Hung))
            }
            // Without a boot id, only a long silence shows a restart.
            (Phase::Booting, Some(_)) => Some((now_us + 60 * SECOND, Phase::Up)),
            (Phase::Stopping, Some(quirks)) => {
                quirks.stops_s.map(|stops_s| (now_us + stops_s * SECOND, after_stop))
            }
            _ => None,
        }
    }

    /// Changes a machine's phase. All transitions go through this function.
    pub fn set_phase(&mut self, name: &str, phase: Phase) {
        self.trace(format!("{name} is {phase:?}"));
        let next = self.transition_after(name, phase);
        let now_us = self.now_us();
        let noticed_us = now_us + self.dice.below(2 * SECOND);
        let machine = self.machine(name);
        let was_up = std::mem::replace(&mut machine.phase, phase) == Phase::Up;
        (machine.next, machine.since_us) = (next, now_us);
        machine.cut_by.take_if(|_| phase == Phase::Booting);
        let hangs = phase == Phase::Hung || phase == Phase::Stopping && next.is_none();
        machine.asked_by.take_if(|_| phase == Phase::Booting || hangs);
        machine.boots += u64::from(matches!(phase, Phase::Booting | Phase::Up));
        if was_up != (phase == Phase::Up) {
            machine.noticed_us = noticed_us;
        }
        if was_up && DEVICES[..VOTERS.len()].contains(&name) {
            self.check_majority();
        }
        if self.current_boot(self.master).is_none() {
            self.elect();
        }
    }

    /// Changes a machine only if it is in one of these phases.
    pub fn set_phase_from(&mut self, name: &str, from: &[Phase], to: Phase) {
        if from.contains(&self.machines[name].phase) {
            self.set_phase(name, to);
        }
    }

    pub fn advance_machines(&mut self) {
        let now_us = self.now_us();
        let due = |(name, one): (&&'static str, &Machine)| {
            one.next.filter(|(at_us, _)| *at_us <= now_us).map(|(_, phase)| (*name, phase))
        };
        while let Some((name, phase)) = self.machines.iter().find_map(due) {
            self.set_phase(name, phase);
        }
        self.machines.values_mut().for_each(|machine| machine.update_slurm(now_us));
    }

    pub fn are_machines_at_rest(&self) -> bool {
        self.machines.values().all(|machine| machine.next.is_none())
    }

    pub fn survey(&self, node: u32, survey: &DevicePollRequest) -> DevicePollResult {
        self.current_boot(node)
            .ok_or_else(|| FailureKind::Failed.into_failure("the member is down"))?;
        if survey.question == DeviceProbeOperation::Slurm {
            let names = self.machines.keys().copied();
            return Ok(names.map(|name| (name.to_owned(), self.slurm_report(name))).collect());
        }
        let targets = survey.targets.iter();
        Ok(targets
            .map(|(one, checks)| (one.name.clone(), self.probe_device(one, checks)))
            .collect())
    }

    fn probe_device(&self, target: &Target, checks: &[CheckKind]) -> DeviceCheckReport {
        let state = match self.machines[target.name.as_str()].phase {
            Phase::Up if target.has_liveness_check() => Liveness::Up,
            Phase::Up => Liveness::Partly,
            Phase::Stopping | Phase::Booting | Phase::Hung => Liveness::Hung,
            Phase::Off => Liveness::Off,
            Phase::Unpowered => Liveness::Unknown,
        };
        let cells = checks.iter().map(|check| (check.clone(), self.cell(target, check))).collect();
        DeviceCheckReport { cells, state: Some(state), ..DeviceCheckReport::default() }
    }

    fn cell(&self, target: &Target, check: &CheckKind) -> CheckResult {
        let machine = &self.machines[target.name.as_str()];
        let is_planted = self.plant == Some(ActFault::NewBootIds);
        let boot = if is_planted { self.now_us() } else { machine.boots };
        match (check, machine.phase) {
            (CheckKind::Power | CheckKind::Bmc, Phase::Unpowered) => {
                Err(FailureKind::Silent.into_failure("no answer"))
            }
            (CheckKind::Power, Phase::Off) => Ok(json!("off")),
            (CheckKind::Power, _) => Ok(json!("on")),
            (CheckKind::Port(_), Phase::Up) => Ok(json!("ok")),
            (CheckKind::Mount(_), _) if machine.passes_check(self.now_us()) => Ok(json!("ok")),
            (CheckKind::Port(_) | CheckKind::Mount(_), _) => {
                Err(FailureKind::Silent.into_failure("no answer"))
            }
            _ if target.ssh.is_none() => Ok(Value::Null),
            (CheckKind::Ssh | CheckKind::Boot, Phase::Up) => Ok(json!(boot.to_string())),
            (CheckKind::Ssh | CheckKind::Boot, _) => {
                Err(FailureKind::Silent.into_failure("no answer"))
            }
            _ => Ok(Value::Null),
        }
    }
}
