//! The hardware: how machines go down and come up, and what a look at them shows.

use super::clock::SECOND;
use super::site::{Plant, Site};
use serde_json::{Value, json};
use tiebeam_devices::cell::{Cell, CheckFailureKind};
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::ProbeTarget;
use tiebeam_devices::probe_protocol::{DeviceReport, Survey, SurveyKind, SurveyResult};
use tiebeam_devices::state::DeviceState;

pub const VOTERS: [u32; 3] = [11, 12, 13];
/// The voters' machines come first.
pub const DEVICES: [&str; 6] = ["n11", "n12", "n13", "d1", "d2", "d3"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Up,
    Booting,
    Hung,
    Off,
    /// The outlets are off, so the BMC is silent, too.
    Unfed,
}

#[derive(Default)]
pub struct Machine {
    pub phase: Phase,
    /// What the machine does next by itself, and when.
    next: Option<(u64, Phase)>,
    /// Grows at both ends of a boot: a machine without ssh may count as up once it has power.
    pub boots: u64,
    /// When the master notices that it came up or went down.
    noticed_us: u64,
    /// Slurm's reason.
    pub drain: Option<String>,
    /// Slurm has jobs there until then.
    pub busy_until_us: u64,
    /// The job whose cycle has cut the power that is still off.
    pub cut_by: Option<u64>,
}

impl Site {
    pub fn machine(&mut self, name: &str) -> &mut Machine {
        self.machines.get_mut(name).expect("a machine")
    }

    fn machine_of(&self, node: u32) -> &Machine {
        &self.machines[DEVICES[(node - VOTERS[0]) as usize]]
    }

    /// The boot in which a member runs; `None` while it is down.
    pub fn life_of(&self, node: u32) -> Option<u64> {
        Some(self.machine_of(node)).filter(|one| one.phase == Phase::Up).map(|one| one.boots)
    }

    /// What the master believes of a member.
    pub fn seems_online(&self, node: u32) -> bool {
        let (machine, now_us) = (self.machine_of(node), self.now_us());
        let seems_up = (machine.phase == Phase::Up) == (now_us >= machine.noticed_us);
        self.plant == Some(Plant::AllOnline)
            || node == self.master
            || seems_up && now_us >= self.deaf_until_us
    }

    /// The end of a shutdown or a boot. Some take far longer than `down_s` and `up_s`.
    fn some_time_us(&mut self) -> u64 {
        let most_s = self.pick(&[3, 3, 3, 12, 12, 90]);
        self.now_us() + SECOND + self.dice.below(most_s * SECOND)
    }

    /// A machine that shuts down answers as ever until the very end.
    pub fn shut_down(&mut self, name: &str, then: Phase) {
        let (at_us, machine) = (self.some_time_us(), self.machine(name));
        if machine.phase == Phase::Up {
            machine.next.get_or_insert((at_us, then));
        }
    }

    /// Every change of a machine comes through here.
    pub fn turn(&mut self, name: &str, phase: Phase) {
        self.tell(format!("{name} is {phase:?}"));
        let booted = (self.some_time_us(), if self.one_in(20) { Phase::Hung } else { Phase::Up });
        let noticed_us = self.now_us() + self.dice.below(2 * SECOND);
        let machine = self.machine(name);
        let was_up = std::mem::replace(&mut machine.phase, phase) == Phase::Up;
        machine.next = (phase == Phase::Booting).then_some(booted);
        machine.cut_by.take_if(|_| phase == Phase::Booting);
        machine.boots += u64::from(matches!(phase, Phase::Booting | Phase::Up));
        if was_up != (phase == Phase::Up) {
            machine.noticed_us = noticed_us;
        }
        if was_up && DEVICES[..VOTERS.len()].contains(&name) {
            self.check_majority();
        }
        if self.life_of(self.master).is_none() {
            self.elect();
        }
    }

    /// Changes a machine only if it is in one of these phases.
    pub fn turn_from(&mut self, name: &str, from: &[Phase], to: Phase) {
        if from.contains(&self.machines[name].phase) {
            self.turn(name, to);
        }
    }

    pub fn move_machines(&mut self) {
        let now_us = self.now_us();
        let due = |(name, one): (&&'static str, &Machine)| {
            one.next.filter(|(at_us, _)| *at_us <= now_us).map(|(_, phase)| (*name, phase))
        };
        while let Some((name, phase)) = self.machines.iter().find_map(due) {
            self.turn(name, phase);
        }
    }

    pub fn are_machines_at_rest(&self) -> bool {
        self.machines.values().all(|machine| machine.next.is_none())
    }

    pub fn survey(&self, node: u32, survey: &Survey) -> SurveyResult {
        self.life_of(node).ok_or_else(|| CheckFailureKind::Failed.because("the member is down"))?;
        if survey.question == SurveyKind::Slurm {
            return Ok(DEVICES.map(|name| (name.to_owned(), self.in_slurm(name))).into());
        }
        let targets = survey.targets.iter();
        Ok(targets.map(|(one, checks)| (one.name.clone(), self.look(one, checks))).collect())
    }

    fn in_slurm(&self, name: &str) -> DeviceReport {
        let machine = &self.machines[name];
        let word = match (self.now_us() < machine.busy_until_us, machine.drain.is_some()) {
            (true, true) => "draining",
            (true, false) => "allocated",
            (false, true) => "drained",
            (false, false) => "idle",
        };
        let cells = [(Check::Slurm, Ok(json!(word))), (Check::Reason, Ok(json!(machine.drain)))];
        DeviceReport { cells: cells.into(), ..DeviceReport::default() }
    }

    fn look(&self, target: &ProbeTarget, checks: &[Check]) -> DeviceReport {
        let state = match self.machines[target.name.as_str()].phase {
            Phase::Up if target.can_be_up() => DeviceState::Up,
            Phase::Up => DeviceState::Partly,
            Phase::Booting | Phase::Hung => DeviceState::Hung,
            Phase::Off => DeviceState::Off,
            Phase::Unfed => DeviceState::Unknown,
        };
        let cells = checks.iter().map(|check| (check.clone(), self.cell(target, check))).collect();
        DeviceReport { cells, state: Some(state), ..DeviceReport::default() }
    }

    fn cell(&self, target: &ProbeTarget, check: &Check) -> Cell {
        let machine = &self.machines[target.name.as_str()];
        let is_planted = self.plant == Some(Plant::NewBootIds);
        let boot = if is_planted { self.now_us() } else { machine.boots };
        match (check, machine.phase) {
            (Check::Power | Check::Bmc, Phase::Unfed) => {
                Err(CheckFailureKind::Silent.because("no answer"))
            }
            (Check::Power, Phase::Off) => Ok(json!("off")),
            (Check::Power, _) => Ok(json!("on")),
            _ if target.ssh.is_none() => Ok(Value::Null),
            (Check::Ssh | Check::Boot, Phase::Up) => Ok(json!(boot.to_string())),
            (Check::Ssh | Check::Boot, _) => Err(CheckFailureKind::Silent.because("no answer")),
            _ => Ok(Value::Null),
        }
    }
}
