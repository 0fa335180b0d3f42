//! The invariants, each checked at the event that could break it, and counts of what happened.

use super::machine::VOTERS;
use super::setup::HOLDER;
use super::site::SimulatedSite;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_core::Job;
use tiebeam_core::device_action_state::ActionOnDevice;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::raft_proposal::JobFunctionResult;
use tiebeam_devices::slurm_node_state::parse_drain_job_id;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{JobRecord, Mode};

/// Substrings that identify each rule in the message of a declined job.
const RULES: [&str; 7] = [
    "acts on it already",
    "held by",
    "in use",
    "no majority",
    "run device_set",
    "per_day",
    "`nodes`",
];

pub type Counts = BTreeMap<String, u64>;

#[derive(Default)]
pub struct Ledger {
    /// The first invariant that did not hold.
    pub broken: Option<String>,
    pub broken_promises: BTreeSet<&'static str>,
    pub history: BTreeMap<u64, Arc<JobRecord>>,
    /// The time at which each job of `history` ended.
    pub ended_us: BTreeMap<u64, u64>,
    counts: Counts,
    trace: Vec<(u64, String)>,
    /// Requests that arrived, by call and command key. A child job that was started twice counts as
    /// one call.
    arrived: BTreeSet<(String, String)>,
    /// For each job, the `boots` of its machine when the job was called.
    pub boots: BTreeMap<String, u64>,
    /// Jobs with a request that has reached the machine.
    acted: BTreeSet<u64>,
    /// Permit uses that were issued and not yet spent by a request.
    pub uses_left: u64,
}

impl Ledger {
    pub fn close(self) -> Result<Counts, String> {
        if self.broken.is_some() { Err(self.story()) } else { Ok(self.counts) }
    }

    pub fn story(&self) -> String {
        let line = |(at_us, what): &(u64, String)| format!("{:8.2} {what}\n", *at_us as f64 / 1e6);
        self.trace.iter().map(line).chain(self.broken.clone()).collect()
    }
}

impl SimulatedSite {
    pub fn count(&mut self, what: &str) {
        *self.ledger.counts.entry(what.to_owned()).or_default() += 1;
    }

    /// Adds a line to the trace that a failed seed prints.
    pub fn trace(&mut self, what: String) {
        self.ledger.trace.push((self.clock.now_us(), what));
    }

    pub fn require(&mut self, holds: bool, otherwise: std::fmt::Arguments<'_>) {
        if !holds {
            self.ledger.broken.get_or_insert(format!("BROKEN: {otherwise}"));
        }
    }

    /// Checks that a majority is still up. Called after a voter goes down.
    pub fn check_majority(&mut self) {
        self.count("voter went down");
        let down = VOTERS.iter().filter(|node| self.current_boot(**node).is_none()).count();
        self.require(down < 2, format_args!("two voters are down"));
    }

    /// Checks a request for duplicates and permit use, before it takes effect.
    pub fn check_arrival(&mut self, sequence: u64, key: &str) {
        let job = self.state.jobs[&sequence].clone();
        let record = &job.record;
        let device = job.direct_device_action().unwrap().device.as_str();
        self.trace(format!("job {sequence}: {key} arrives for {device}"));
        self.count("request");
        self.machine(device).requests += 1;
        if key.ends_with("-on") && job.cancel.is_some() {
            self.count("switched on after a cancel");
        }
        let call = record.request.request_id.clone().unwrap_or_else(|| record.job.to_string());
        let is_new = self.ledger.arrived.insert((call, key.to_owned()));
        self.require(is_new, format_args!("{key} of job {sequence} arrives twice"));
        if job.command_by_key(key).unwrap().terms.counts && self.ledger.acted.insert(sequence) {
            self.count("act with a request");
            if *record.user == *HOLDER {
                self.spend_use(sequence);
            }
        }
    }

    fn spend_use(&mut self, job: u64) {
        let left = self.ledger.uses_left;
        self.require(left > 0, format_args!("job {job} has a use that nobody issued"));
        self.ledger.uses_left = left.saturating_sub(1);
        self.count(if left == 1 { "permit used up" } else { "permit used" });
    }

    /// Checks the job function's own error message, because a cancel replaces it in the record.
    pub fn check_plan(&mut self, job: u64, plan: &JobFunctionResult) {
        let why = plan.error.as_deref().unwrap_or_default();
        let differs = why.contains("code changed") || why.contains("what is recorded as");
        self.require(!differs, format_args!("job {job} ran differently: {why}"));
    }

    /// Checks a finished job. `job` is its value in State just before it finished.
    pub fn check_end(&mut self, job: &Job, record: &JobRecord) {
        let id = &record.job;
        if record.mode == Mode::DryRun {
            self.count("dry run");
            let has_parts = job.recorded.keys().any(|key| key.starts_with("part "));
            let is_dry = job.commands.is_empty() && job.locks.is_empty() && !has_parts;
            return self.require(is_dry, format_args!("the dry run {id} did something"));
        }
        let Some(aim) = job.direct_device_action() else { return };
        self.end_visit(&aim.device, job, record);
        let output = record.result.result_output.as_ref();
        let device_result = output.map_or(&Value::Null, |all| &all[&aim.device]);
        let machine = &self.machines[aim.device.as_str()];
        let warns = |text: &str| record.result.result_warnings.iter().any(|it| it.contains(text));
        let drained_by = machine.drain.as_deref().and_then(parse_drain_job_id);
        let drains = drained_by == Some(&**id) && !warns("still drained");
        let goes_off = machine.asked_by == Some(job.sequence) && !warns("stays off");
        let hides_cut = (goes_off || machine.cut_by == Some(job.sequence))
            && device_result["result"] != "left off";
        self.require(
            job.has_logged_device_request() || !drains,
            format_args!("job {id} leaves its drain"),
        );
        self.require(
            !hides_cut,
            format_args!("job {id} leaves the power off and says {device_result}"),
        );
        match record.outcome {
            Some(Outcome::Ok) => self.check_ok(job, aim, device_result),
            Some(Outcome::Declined) => {
                self.require(
                    !job.has_logged_device_request(),
                    format_args!("job {id} acted and is declined"),
                );
            }
            _ if device_result["result"] == "left off" => self.count("left off"),
            _ => {}
        }
    }

    fn check_ok(&mut self, job: &Job, aim: &ActionOnDevice, device_result: &Value) {
        self.count(&format!("ok {}", job.record.name));
        if aim.member.is_some() && job.has_logged_device_request() {
            self.count("ok on a voter");
        }
        if aim.restarts {
            let machine = &self.machines[aim.device.as_str()];
            // Accept any restart, because a probe cannot determine whether the request caused it.
            let has_restarted = machine.boots > self.ledger.boots[&*job.record.job];
            self.require(
                has_restarted,
                format_args!("job {} is ok without a restart", job.sequence),
            );
            self.count(&format!("ok by {}", device_result["by"].as_str().unwrap()));
        }
    }

    pub fn archive(&mut self, record: Arc<JobRecord>) {
        let outcome = record.outcome.unwrap();
        let why = record.result.result_desc.as_deref();
        let why = why.unwrap_or_default();
        let warnings = &record.result.result_warnings;
        self.trace(format!("job {} ends {} {why} {warnings:?}", record.job, outcome.name()));
        if record.kind == tiebeam_proto::Kind::Act && record.mode != Mode::DryRun {
            self.count(&format!("ended {}", outcome.name()));
            let rule =
                RULES.iter().find(|rule| outcome == Outcome::Declined && why.contains(*rule));
            rule.into_iter().for_each(|rule| self.count(&format!("declined: {rule}")));
        }
        let (job, now_us) = (parse_job_id(&record.job).unwrap().1, self.now_us());
        self.ledger.ended_us.insert(job, now_us);
        self.ledger.history.insert(job, record);
    }
}
