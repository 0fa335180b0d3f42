//! What a reboot promises for a generated machine. A broken promise does not end the run, so that
//! one run shows all of them.

use super::clock::SECOND;
use super::machine::Phase;
use super::quirks::{DOWN_S, Quirks};
use super::site::SimulatedSite;
use tiebeam_core::{Job, feature_level};
use tiebeam_devices::probe_action_request::{
    BmcPowerAction, DeviceActionRequest, PreparedDeviceRequest,
};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::JobRecord;

/// The age that Slurm's answer may have when a job acts on it, with room for elections.
pub const LAG_US: u64 = 10 * SECOND;

/// The latest job on a machine: what it found when it was called, and what it has done since.
#[derive(Clone, Copy, Default)]
pub struct Visit {
    pub began_us: u64,
    is_repeat: bool,
    resumes: bool,
    /// Whether the call's job, ladder and feature level allow the step `shutdown`.
    is_gentle: bool,
    was_sick_in_service: bool,
    had_foreign_reason: bool,
    has_sent: bool,
    pressed_us: Option<u64>,
    has_hit_running_system: bool,
    pub is_resumed: bool,
    /// The time at which the health check drained the machine, after this job's resume.
    pub rejected_us: Option<u64>,
    is_cancelled: bool,
    pub has_failed: bool,
}

impl SimulatedSite {
    pub fn promise(&mut self, holds: bool, otherwise: &'static str) {
        if !holds {
            self.trace(format!("BROKEN: {otherwise}"));
            self.ledger.broken_promises.insert(otherwise);
        }
    }

    pub fn begin_visit(&mut self, name: &str, params: &serde_json::Value) {
        let now_us = self.now_us();
        let is_upgraded = self.state.feature_level >= feature_level::QUEUES;
        let machine = self.machine(name);
        if machine.quirks.is_none() {
            return;
        }
        machine.visit = Some(Visit {
            began_us: now_us,
            is_repeat: machine.visit.is_some_and(|earlier| earlier.has_failed),
            resumes: params["resume"] == true,
            is_gentle: is_upgraded && params["ladder"].is_null() && params["to"].is_null(),
            was_sick_in_service: machine.drain.is_none() && !machine.passes_check(now_us),
            had_foreign_reason: machine.has_lasting_reason(),
            ..Visit::default()
        });
    }

    /// Checks a request before it takes effect.
    pub fn check_way_down(&mut self, act: &PreparedDeviceRequest) {
        let now_us = self.now_us();
        let machine = self.machine(&act.target.name);
        let (Some(mut visit), Some(quirks)) = (machine.visit, machine.quirks) else { return };
        let shows_life = machine.phase == Phase::Up && act.target.has_liveness_check();
        let is_shutting_down = machine.phase == Phase::Stopping && quirks.stops_s.is_some();
        // A reason that comes during the drain is also one from before the restart.
        if !matches!(act.to, DeviceActionRequest::Slurm { .. })
            && !std::mem::replace(&mut visit.has_sent, true)
        {
            visit.had_foreign_reason |= machine.has_lasting_reason();
        }
        match act.to {
            DeviceActionRequest::Cycle { gentle: true, .. } => {
                self.promise(shows_life, "a machine without a sign of life gets the gentle step");
                self.promise(visit.is_gentle, "a given ladder or an older job has a new step");
                self.promise(visit.pressed_us.is_none(), "the power button is pressed twice");
                visit.pressed_us = Some(now_us);
            }
            DeviceActionRequest::Power(BmcPowerAction::Reset | BmcPowerAction::Off)
            | DeviceActionRequest::Cycle { .. }
                if is_shutting_down =>
            {
                self.promise(false, "a machine is reset during a shutdown that ends in time");
            }
            DeviceActionRequest::Power(BmcPowerAction::Reset | BmcPowerAction::Off)
            | DeviceActionRequest::Cycle { .. }
                if shows_life && visit.is_gentle && !visit.has_hit_running_system =>
            {
                self.count("running system reset");
                visit.has_hit_running_system = true;
                match visit.pressed_us.map(|pressed_us| (now_us - pressed_us) / SECOND) {
                    None => self.promise(false, "a running system is reset without being asked"),
                    Some(_) if quirks.lacks_soft_off => self.count("gentle step skipped"),
                    // Nobody knows when a dead node has sent its request.
                    Some(_) if quirks.breaks_cycle => {}
                    Some(waited_s) => self.promise(
                        (DOWN_S..2 * DOWN_S).contains(&waited_s),
                        "the gentle step does not get down_s",
                    ),
                }
            }
            _ => {}
        }
        self.machine(&act.target.name).visit = Some(visit);
    }

    /// Checks a machine whose reason a job is about to clear.
    pub fn check_resume(&mut self, name: &str) {
        let machine = &self.machines[name];
        let Some(visit) = machine.visit else { return };
        // The manual's exception: a check that failed while the machine was in service only warns.
        let is_fit = machine.passes_check(self.now_us()) || visit.was_sick_in_service;
        let otherwise = match visit.is_repeat {
            true => "a repeated job resumes a machine whose check fails",
            false => "a first job resumes a machine whose check fails",
        };
        self.promise(is_fit, otherwise);
        self.machine(name).visit = Some(Visit { is_resumed: true, ..visit });
    }

    pub fn end_visit(&mut self, name: &str, job: &Job, record: &JobRecord) {
        let now_us = self.now_us();
        let machine = self.machine(name);
        let (Some(visit), Some(quirks)) = (machine.visit, machine.quirks) else { return };
        let is_ok = record.outcome == Some(Outcome::Ok);
        let is_in_service = machine.is_in_service(now_us);
        machine.visit =
            Some(Visit { has_failed: !is_ok, is_cancelled: job.cancel.is_some(), ..visit });
        let warns = |text: &str| record.result.result_warnings.iter().any(|it| it.contains(text));
        if visit.is_repeat {
            self.count(if is_ok { "repeat is ok" } else { "repeat fails" });
        }
        if is_ok && quirks.is_slow() && visit.pressed_us.is_some() {
            self.count("ok after a slow shutdown");
        }
        if is_ok && visit.resumes {
            // The manual's exception: somebody else's reason from before only warns.
            let is_excused = visit.had_foreign_reason && warns("not resumed");
            let is_just_rejected = visit.rejected_us.is_some_and(|us| now_us <= us + LAG_US);
            self.promise(
                is_in_service || is_excused || is_just_rejected,
                "ok with resume, but Slurm lacks the machine",
            );
        }
        if is_ok && visit.has_hit_running_system {
            self.promise(
                warns("running system was reset"),
                "a running system is reset without a warning",
            );
        }
        // If only the power shows a boot, that boot and slurmd's start share one `up_s`.
        let is_too_slow = warns("only the power shows") && quirks.slurmd_s >= Some(100);
        if quirks.recovers()
            && !is_too_slow
            && record.outcome == Some(Outcome::Failed)
            && job.cancel.is_none()
        {
            self.promise(false, "a machine that recovers in time fails");
        }
        if visit.pressed_us.is_some() && job.cancel.is_some() {
            self.count("cancelled after the gentle step");
            self.promise(record.result.result_output.is_some(), "a cancel loses the job's result");
        }
    }

    /// Checks a machine when all jobs and shutdowns have ended.
    pub fn check_power(&mut self, name: &str) {
        let machine = &self.machines[name];
        let was_asked = machine.visit.is_some_and(|visit| visit.pressed_us.is_some());
        let is_left_off = was_asked && machine.phase == Phase::Off;
        // The manual's exception: after a cancel, a shutdown of over twice `down_s` stays off.
        let is_excused = machine.visit.is_some_and(|visit| visit.is_cancelled)
            && machine.quirks.is_some_and(Quirks::is_slow);
        self.promise(!is_left_off || is_excused, "the gentle step leaves a machine off");
    }
}
