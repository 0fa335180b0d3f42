//! Adds the last action and the advice to the rows of `device_status`.

use super::act::params::ActParams;
use super::act::too_often;
use super::rights::Rights;
use super::survey;
use crate::Run;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::account::Viewer;
use tiebeam_core::act::PastAct;
use tiebeam_core::admit::check_params;
use tiebeam_core::declaration::{Params, Principal};
use tiebeam_devices::advice::Rule;
use tiebeam_devices::check::Check;
use tiebeam_devices::entry::Device;
use tiebeam_devices::probe_protocol::Survey;
use tiebeam_devices::registry::Registry;
use tiebeam_devices::table::Query;
use tiebeam_proto::{Outcome, RpcError};

/// Seconds for which the table that a person has just read counts as the reason for an act.
const JUST_READ_S: u64 = 30;

/// The call that a rule advises for a device, if the rule names a job.
pub(super) fn call_of(rule: &Rule, device: &str) -> Result<Option<(ActParams, Params)>, RpcError> {
    let Some(job) = &rule.job else { return Ok(None) };
    let job = crate::find(job).filter(|job| job.declaration.previews);
    let job = job
        .ok_or_else(|| RpcError::invalid("do", "give device_reboot, device_power or device_run"))?;
    let mut params = rule.with.clone();
    if params.insert("devices".to_owned(), json!(device)).is_some() {
        return Err(RpcError::invalid("with", "leave `devices` out: the row names the device"));
    }
    // YAML reads the words on and off as booleans.
    if let Some(is_on) = params.get("to").and_then(Value::as_bool) {
        params.insert("to".to_owned(), json!(if is_on { "on" } else { "off" }));
    }
    Ok(Some((ActParams::read(&check_params(&job.declaration, &params)?)?, params)))
}

/// The checks that rules ask about.
pub(super) fn checks(rules: &[Rule]) -> Vec<Check> {
    rules.iter().flat_map(|rule| rule.filter.checks.clone()).collect()
}

/// The name of the rule that advises this call now.
pub(super) async fn followed(
    run: &Run,
    registry: &Registry,
    call: &ActParams,
    device: &Device,
) -> Option<String> {
    let rules = registry.rules();
    let is_same = |(own, _): (ActParams, Params)| (own.job, &own.word) == (call.job, &call.word);
    let advises =
        |rule: &Rule| call_of(rule, &device.target.name).ok().flatten().is_some_and(is_same);
    if !rules.iter().any(advises) {
        return None;
    }
    let mut query = Query::read(registry, &[], &Value::Null).ok()?;
    query.unlisted = checks(&rules);
    let base = Survey { timeout_s: JUST_READ_S, max_age_s: JUST_READ_S, ..Survey::default() };
    let devices = std::slice::from_ref(device);
    let findings =
        survey::for_table(run, registry, (&query, devices), &base, BTreeMap::new()).await;
    let table = query.table(devices, findings, |_, _| ());
    let first = rules.into_iter().find(|rule| rule.filter.keeps(&table["rows"][0]));
    first.filter(advises).map(|rule| rule.name)
}

/// Adds to the rows of one caller.
pub(super) struct Adviser<'a> {
    state: &'a State,
    caller: Principal<'a>,
    viewer: Viewer,
    rights: Rights<'a>,
    /// Each with how often it has worked, and how often it was followed.
    rules: Vec<(Rule, (usize, usize))>,
}

impl<'a> Adviser<'a> {
    /// `visible` is the caller's registry: acts on the devices of others are not counted.
    pub fn new(state: &'a State, run: &'a Run, visible: &Registry) -> Adviser<'a> {
        let caller = run.principal();
        let viewer = run.viewer();
        let counted = |rule: Rule| {
            let record = rule.record(visible.devices.keys().map(|name| state.acts_on(name)));
            (rule, record)
        };
        let rules = visible.rules().into_iter().map(counted).collect();
        Adviser { state, caller, viewer, rights: Rights::of(state, caller, visible), rules }
    }

    /// Adds the last act, or with `lists_acts` all that are kept, and the advice.
    pub fn annotate(&self, device: &Device, row: &mut Value, lists_acts: bool) {
        let acts = self.state.acts_on(&device.target.name);
        if let Some(last) = acts.last() {
            row["last_act"] = json!(in_words(last, self.caller.now.clock_us));
        }
        if lists_acts && !acts.is_empty() {
            row["acts"] = acts.iter().rev().map(|act| self.listed(act)).collect();
        }
        let hold = device.entry.held.as_ref();
        hold.iter().for_each(|hold| row["advice"] = json!(hold.to_string()));
        let fitting = self.rules.iter().find(|(rule, _)| rule.filter.keeps(row));
        if let Some((rule, record)) =
            fitting.filter(|_| hold.is_none_or(|h| h.by == self.caller.user))
        {
            row["advice.because"] = json!(rule.filter.explain(row));
            row["advice.rule"] = json!(rule.name);
            self.advise(device, rule, *record, row);
        }
    }

    fn advise(&self, device: &Device, rule: &Rule, (worked, all): (usize, usize), row: &mut Value) {
        let Ok(Some((call, params))) = call_of(rule, &device.target.name) else {
            return row["advice"] = json!(rule.say.as_deref().map(tiebeam_devices::cell::line));
        };
        let spent =
            too_often(self.state, device, self.caller.now.clock_us).filter(|_| call.restarts());
        let spent = spent.map(|why| format!("a person should look: {why}"));
        if let Some(why) = self.state.taken(&device.target.name).or(spent) {
            return row["advice"] = json!(why);
        }
        let verb =
            if call.job == "device_reboot" { String::new() } else { format!(" {}", call.word) };
        let record =
            if all == 0 { String::new() } else { format!(": worked {worked} of {all} times") };
        row["advice"] = json!(format!("{}{verb}{record}", call.job));
        let has_permit = || !call.permits(&self.rights, std::slice::from_ref(device)).is_empty();
        if self.state.is_issuer(self.caller.user) || has_permit() {
            row["advice.call"] = json!({"job": call.job, "params": params});
        }
    }

    fn listed(&self, act: &PastAct) -> Value {
        let job = self.viewer.sees(&act.user, &act.job).then_some(&act.job);
        json!({"act": act.aim.verb, "outcome": act.outcome, "time": act.time, "job": job})
    }
}

fn in_words(act: &PastAct, clock_us: u64) -> String {
    let age = match clock_us.saturating_sub(act.ended_us) / 60_000_000 {
        minutes @ ..120 => format!("{minutes} min"),
        minutes @ ..2880 => format!("{} h", minutes / 60),
        minutes => format!("{} d", minutes / 1440),
    };
    match act.outcome {
        Outcome::Ok => format!("{}, {age} ago", act.aim.verb),
        other => format!("{} {}, {age} ago", act.aim.verb, other.name()),
    }
}
