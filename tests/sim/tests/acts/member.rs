//! Simulates a member that executes a request. The request may start late, be ignored, die halfway
//! or never be reported.

use super::clock::SECOND;
use super::machine::Phase::{self, Booting, Hung, Off, Unpowered, Up};
use super::site::{ActFault, Sim, SimulatedSite};
use tiebeam_core::job::live::NodeCommand;
use tiebeam_core::raft_proposal::{Body, CommandEndedProposal};
use tiebeam_devices::probe_action_request::{
    BmcPowerAction, DeviceActionRequest, INCOMPLETE, NOT_SENT, PreparedDeviceRequest,
    SlurmDrainRequest,
};
use tiebeam_executor::device_request_expiry;
use tiebeam_jobs::CommandRequest;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::time::Time;

/// The program that restarts its machine. All others do nothing.
pub const KICK: &str = "/opt/site/kick";
const POWERED: &[Phase] = &[Up, Booting, Hung];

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
        let status = self.execute().await;
        if terms.expires && sim.site().one_in(25) {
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
            ..CommandRecord::default()
        };
        sim.site().trace(format!("job {job}: {key} is reported with {status:?}"));
        let ended =
            CommandEndedProposal { job: *job, key: key.clone(), record, sealed_result: None };
        sim.site().apply(Body::CommandEnded(Box::new(ended)));
    }

    async fn lag(&self) {
        let most_s = if self.sim.site().one_in(30) { 100 } else { 1 };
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
            DeviceActionRequest::Cycle { feeds, .. } => has_bmc || !feeds.is_empty(),
            _ => true,
        };
        is_reached && !self.has_died(site) && left_us > 10 * SECOND
    }

    /// The exit status; `None` if the probe died.
    async fn execute(&self) -> Option<u8> {
        if !self.may_begin(&self.sim.site()) {
            return Some(NOT_SENT);
        }
        self.sim.site().check_arrival(self.job, &self.command.key);
        let is_ignored = self.command.terms.counts && self.sim.site().one_in(4);
        match &self.act.to {
            DeviceActionRequest::Cycle { .. } | DeviceActionRequest::Program { .. }
                if is_ignored =>
            {
                return Some(INCOMPLETE);
            }
            DeviceActionRequest::Cycle { feeds, .. } => return self.cycle(!feeds.is_empty()).await,
            _ if is_ignored => {}
            step => take_effect(&mut self.sim.site(), &self.act.target.name, step),
        }
        Some(0)
    }

    async fn cycle(&self, by_outlets: bool) -> Option<u8> {
        let name = &self.act.target.name;
        self.sim.site().set_phase(name, if by_outlets { Unpowered } else { Off });
        self.sim.site().machine(name).cut_by = Some(self.job);
        self.sim.clock.sleep(5 * SECOND).await;
        let mut site = self.sim.site();
        if self.has_died(&site) || site.one_in(8) {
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
        DeviceActionRequest::Ssh => site.shut_down(name, Booting),
        DeviceActionRequest::Power(BmcPowerAction::SoftOff) => site.shut_down(name, Off),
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
        DeviceActionRequest::Slurm { change, reason, .. } => {
            change_drain(site, name, *change, reason)
        }
        DeviceActionRequest::Program { .. } | DeviceActionRequest::Cycle { .. } => {}
    }
}

fn change_drain(site: &mut SimulatedSite, name: &str, change: SlurmDrainRequest, reason: &str) {
    let is_sound = site.plant != Some(ActFault::NoUndrain);
    let drain = &mut site.machine(name).drain;
    match change {
        SlurmDrainRequest::Drain if drain.is_none() => *drain = Some(reason.to_owned()),
        SlurmDrainRequest::Resume => *drain = None,
        SlurmDrainRequest::Undrain if is_sound && drain.as_deref() == Some(reason) => {
            *drain = None;
            site.count("drain taken back");
        }
        SlurmDrainRequest::Drain | SlurmDrainRequest::Undrain => {}
    }
}
