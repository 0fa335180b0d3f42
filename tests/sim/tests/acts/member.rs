//! Simulates a member that executes a request. The request may start late, be ignored, die halfway
//! or never be reported.

use super::clock::SECOND;
use super::machine::Phase::{self, Booting, Hung, Off, Stopping, Unpowered, Up};
use super::quirks::Quirks;
use super::site::{Sim, SimulatedSite};
use tiebeam_core::job::live::NodeCommand;
use tiebeam_core::raft_proposal::{Body, CommandEndedProposal};
use tiebeam_devices::check::{FailureKind, NEVER_READ, OFFERS_ONLY, THE_BMC};
use tiebeam_devices::probe_action_request::{
    BmcPowerAction, DeviceActionRequest, INCOMPLETE, NOT_SENT, POWER_ON_RESERVE_S,
    PreparedDeviceRequest,
};
use tiebeam_executor::device_request_expiry;
use tiebeam_jobs::CommandRequest;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::time::Time;

/// The program that restarts its machine. All others do nothing.
pub const KICK: &str = "/opt/site/kick";
const POWERED: &[Phase] = &[Up, Stopping, Booting, Hung];

/// Starts the open commands of all running members.
pub fn poll_commands(sim: &Sim) {
    let mut site = sim.site();
    for job in site.state.clone().jobs.values() {
        for command in job.unfinished_commands() {
            if let Some(life) = site.current_boot(command.node)
                && site.journal.insert((job.sequence, command.key.clone()))
            {
                let request: CommandRequest = serde_json::from_str(&command.spec).unwrap();
                let job = job.sequence;
                let command = command.clone();
                let act = request.act.unwrap();
                sim.clock.spawn(Request { sim: sim.clone(), job, command, act, boot: life }.run());
            }
        }
    }
}

struct Request {
    sim: Sim,
    job: u64,
    command: NodeCommand,
    act: Box<PreparedDeviceRequest>,
    /// The member's boot counter when the request started.
    boot: u64,
}

impl Request {
    async fn run(self) {
        let Request { sim, job, command: NodeCommand { key, node, terms, .. }, .. } = &self;
        self.lag().await;
        let (status, output) = self.execute().await;
        if terms.expires && self.fails_one_in(25) {
            return;
        }
        self.lag().await;
        sim.wait_until(u64::MAX, |site| site.current_boot(*node).is_some()).await;
        let result = match status {
            Some(0) => "ok",
            None if terms.expires => "indeterminate",
            _ => "failed",
        };
        let record = CommandRecord {
            name: key.clone(),
            node: *node,
            result: result.to_owned(),
            started: Some(Time(0)),
            status: status.map(i32::from),
            output,
            ..CommandRecord::default()
        };
        sim.site().trace(format!("job {job}: {key} is reported with {status:?}"));
        let ended =
            CommandEndedProposal { job: *job, key: key.clone(), record, sealed_result: None };
        sim.site().apply(Body::CommandEnded(Box::new(ended)));
    }

    fn quirks(&self) -> Option<Quirks> {
        self.sim.site().machine(&self.act.target.name).quirks
    }

    fn fails_one_in(&self, cases: u64) -> bool {
        self.quirks().is_none() && self.sim.site().one_in(cases)
    }

    async fn lag(&self) {
        let most_s = if self.fails_one_in(30) { 100 } else { 1 };
        self.sim.sleep_random(most_s * SECOND).await;
    }

    fn has_died(&self, site: &SimulatedSite) -> bool {
        site.current_boot(self.command.node) != Some(self.boot)
    }

    fn may_begin(&self, site: &SimulatedSite) -> bool {
        let left_us = device_request_expiry::remaining_send_time_us(
            &site.state,
            (self.job, &self.command.key),
            site.now_us(),
        );
        let has_bmc = site.machines[self.act.target.name.as_str()].phase != Unpowered;
        let is_reached = match &self.act.to {
            DeviceActionRequest::Power(_) => has_bmc,
            DeviceActionRequest::Cycle { gentle: true, down_s, .. } => {
                has_bmc && left_us > (down_s + POWER_ON_RESERVE_S) * SECOND
            }
            DeviceActionRequest::Cycle { feeds, .. } => has_bmc || !feeds.is_empty(),
            _ => true,
        };
        is_reached && !self.has_died(site) && left_us > 10 * SECOND
    }

    /// The exit status, which is `None` if the probe died, and the output.
    async fn execute(&self) -> (Option<u8>, String) {
        let mut output = String::new();
        if !self.may_begin(&self.sim.site()) {
            return (Some(NOT_SENT), output);
        }
        self.sim.site().check_arrival(self.job, &self.command.key);
        self.sim.site().check_way_down(&self.act);
        let name = &self.act.target.name;
        let quirks = self.quirks().unwrap_or_default();
        let is_ignored = self.command.terms.counts && self.fails_one_in(4);
        match &self.act.to {
            DeviceActionRequest::Cycle { gentle: true, .. } if quirks.lacks_soft_off => {
                let why = format!("{THE_BMC} {OFFERS_ONLY} On, ForceOff, ForceRestart");
                return (Some(NOT_SENT), FailureKind::Refused.into_failure(why).to_string());
            }
            DeviceActionRequest::Cycle { gentle: true, down_s, .. } => {
                return self.shut_down(*down_s, is_ignored || quirks.ignores_button).await;
            }
            DeviceActionRequest::Cycle { .. } | DeviceActionRequest::Program { .. }
                if is_ignored =>
            {
                return (Some(INCOMPLETE), output);
            }
            DeviceActionRequest::Cycle { feeds, .. } => {
                return (self.cycle(!feeds.is_empty()).await, output);
            }
            DeviceActionRequest::Ssh if quirks.reboot_fails => {
                output.push_str("sent systemctl reboot Access denied");
            }
            DeviceActionRequest::Slurm { change, reason, .. } => {
                output = self.sim.site().change_drain(name, *change, reason);
            }
            DeviceActionRequest::Power(BmcPowerAction::Off) if quirks.ignores_off => {}
            _ if is_ignored => {}
            step => take_effect(&mut self.sim.site(), name, step),
        }
        (Some(0), output)
    }

    fn dies_halfway(&self) -> bool {
        let dies = self.fails_one_in(8) || self.quirks().is_some_and(|it| it.breaks_cycle);
        dies || self.has_died(&self.sim.site())
    }

    async fn shut_down(&self, down_s: u64, is_ignored: bool) -> (Option<u8>, String) {
        let name = self.act.target.name.as_str();
        if !is_ignored && self.sim.site().shut_down(name, Off) {
            self.sim.site().machine(name).asked_by = Some(self.job);
        }
        if self.dies_halfway() {
            self.sim.sleep_random(down_s * SECOND).await;
            (None, String::new())
        } else if self.sim.wait_until(down_s * SECOND, |it| it.machines[name].phase == Off).await {
            (self.cycle(false).await, String::new())
        } else {
            (Some(INCOMPLETE), format!("{NEVER_READ} off"))
        }
    }

    async fn cycle(&self, by_outlets: bool) -> Option<u8> {
        let name = &self.act.target.name;
        self.sim.site().set_phase(name, if by_outlets { Unpowered } else { Off });
        self.sim.site().machine(name).cut_by = Some(self.job);
        self.sim.clock.sleep(5 * SECOND).await;
        let dies = self.dies_halfway();
        let mut site = self.sim.site();
        if dies {
            site.count("cycle died");
            return None;
        }
        let on = if by_outlets {
            DeviceActionRequest::Feed(Vec::new())
        } else {
            DeviceActionRequest::Power(BmcPowerAction::On)
        };
        take_effect(&mut site, name, &on);
        Some(0)
    }
}

fn take_effect(site: &mut SimulatedSite, name: &str, step: &DeviceActionRequest) {
    match step {
        DeviceActionRequest::Boot(_)
        | DeviceActionRequest::Update(_)
        | DeviceActionRequest::Maintenance { .. } => {
            unreachable!("no act updates firmware")
        }
        DeviceActionRequest::Ssh => _ = site.shut_down(name, Booting),
        DeviceActionRequest::Power(BmcPowerAction::SoftOff) => _ = site.shut_down(name, Off),
        DeviceActionRequest::Power(BmcPowerAction::On) => {
            site.set_phase_from(name, &[Off], Booting)
        }
        DeviceActionRequest::Power(BmcPowerAction::Off) => site.set_phase_from(name, POWERED, Off),
        DeviceActionRequest::Power(BmcPowerAction::Reset) => {
            site.set_phase_from(name, POWERED, Booting)
        }
        DeviceActionRequest::Program { program, .. } if program.argv[0] == KICK => {
            site.set_phase_from(name, POWERED, Booting);
        }
        DeviceActionRequest::Feed(_) => {
            let fed = site.pick(&[Booting, Off]);
            site.set_phase_from(name, &[Unpowered], fed);
        }
        DeviceActionRequest::Program { .. }
        | DeviceActionRequest::Cycle { .. }
        | DeviceActionRequest::Slurm { .. } => {}
    }
}
