//! Simulates Slurm's controller, and the probe's rules for drains.

use super::clock::SECOND;
use super::machine::{Machine, Phase};
use super::site::{ActFault, SimulatedSite};
use serde_json::json;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::probe_action_request::{NOT_RESPONDING, REASON_KEPT, SlurmDrainRequest};
use tiebeam_devices::probe_protocol::DeviceCheckReport;
use tiebeam_devices::slurm_node_state::{
    drain_reason, is_restart_drain_reason, parse_drain_job_id,
};

const LOW_MEMORY: &str = "Low RealMemory";
/// Slurm's `HealthCheckInterval`. It is shorter than a boot, so slurmd also checks at its start.
const HEALTH_CHECK_US: u64 = 30 * SECOND;

impl Machine {
    pub fn is_in_service(&self, now_us: u64) -> bool {
        self.drain.is_none() && self.runs_slurmd(now_us)
    }

    /// Whether it has a reason that no job may lift.
    pub fn has_lasting_reason(&self) -> bool {
        self.drain.as_deref().is_some_and(|reason| !is_restart_drain_reason(reason))
    }

    /// Sets the reasons that do not come from a job.
    pub fn update_slurm(&mut self, now_us: u64) {
        let answers = self.runs_slurmd(now_us);
        let Some(quirks) = self.quirks else {
            self.is_silent &= !answers;
            return;
        };
        // After a resume, Slurm waits for longer than a boot takes.
        let is_awaited = self.is_silent && self.phase == Phase::Booting;
        self.is_silent = !answers;
        let is_checked = answers && now_us >= self.health_check_us;
        if is_checked {
            self.health_check_us = now_us + HEALTH_CHECK_US;
        }
        if self.phase != Phase::Up && !is_awaited {
            self.drain.get_or_insert_with(|| NOT_RESPONDING.to_owned());
        } else if answers && self.boots > 0 && quirks.loses_memory {
            self.drain = Some(LOW_MEMORY.to_owned());
        } else if is_checked && self.boots > 0 && quirks.fails_health_check && self.drain.is_none()
        {
            // NHC never replaces somebody else's reason, so a job's drain hides its verdict.
            self.drain = Some("NHC: no InfiniBand".to_owned());
            if let Some(visit) = &mut self.visit {
                visit.rejected_us = visit.is_resumed.then_some(now_us);
            }
        }
    }
}

impl SimulatedSite {
    pub fn slurm_report(&self, name: &str) -> DeviceCheckReport {
        let machine = &self.machines[name];
        let word = match (self.now_us() < machine.busy_until_us, machine.drain.as_deref()) {
            (_, Some(NOT_RESPONDING)) => "down",
            (_, Some(LOW_MEMORY)) => "inval",
            (true, Some(_)) => "draining",
            (true, None) => "allocated",
            (false, Some(_)) => "drained",
            (false, None) => "idle",
        };
        let state = format!("{word}{}", if machine.is_silent { "*" } else { "" });
        let cells =
            [(CheckKind::Slurm, Ok(json!(state))), (CheckKind::Reason, Ok(json!(machine.drain)))];
        DeviceCheckReport { cells: cells.into(), ..DeviceCheckReport::default() }
    }

    /// Returns the probe's output.
    pub fn change_drain(&mut self, name: &str, change: SlurmDrainRequest, ours: &str) -> String {
        let reason = self.machines[name].drain.clone();
        match (change, reason.as_deref()) {
            (SlurmDrainRequest::Drain, None | Some(NOT_RESPONDING)) => {
                let state = if self.machines[name].is_silent { "down*" } else { "idle" };
                self.machine(name).drain = Some(drain_reason(ours, state));
            }
            (SlurmDrainRequest::Undrain, _) if self.plant == Some(ActFault::NoUndrain) => {}
            (SlurmDrainRequest::Undrain, Some(reason))
                if parse_drain_job_id(reason) == parse_drain_job_id(ours) =>
            {
                self.machine(name).drain = None;
                self.count("drain taken back");
            }
            (SlurmDrainRequest::Resume, Some(reason)) if is_restart_drain_reason(reason) => {
                self.check_resume(name);
                self.machine(name).drain = None;
                self.machine(name).is_silent = true;
            }
            (_, Some(reason)) => return format!("{REASON_KEPT}{reason}"),
            (_, None) => {}
        }
        String::new()
    }
}
