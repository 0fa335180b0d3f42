//! Adds each device's last action, and the action that an advice rule recommends, to the rows of
//! `device_status`.

use super::access_rights::CallerDevicePermits;
use super::action::action_context::DeviceActionContext;
use super::action::action_params::{DeviceActionParams, RULE, SharedArgs};
use super::action::preconditions::decline_if;
use super::action::restart_limit_reason;
use super::probe_requests;
use crate::shared::batch_limits::Work;
use crate::shared::freezes::{self, Subject};
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::device_action_state::PastDeviceAction;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::declaration::{Caller, Params};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::Device;
use tiebeam_devices::probe_protocol::DevicePollRequest;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::remediation_advice::DeviceStatusRemediationRule;
use tiebeam_devices::slurm_node_state::is_put_aside;
use tiebeam_devices::status_report::StatusQuery;
use tiebeam_proto::limits::PROBE_TIMEOUT_S_MAX;
use tiebeam_proto::{Outcome, RpcError};

/// Maximum age in seconds of the cached probe results that are used to find out whether an advice
/// rule recommended a device action. Cached results suffice, because a user who follows the advice
/// has usually just seen it in `device_status`, which probed the device.
const ADVICE_MAX_AGE_S: u64 = 30;

/// The parameters of the job that an advice rule recommends for a device. Returns `None` if the
/// rule names no job.
pub(super) fn recommended_action_params(
    rule: &DeviceStatusRemediationRule,
    device: &str,
) -> Result<Option<(DeviceActionParams, Params)>, RpcError> {
    let Some(job) = &rule.job else { return Ok(None) };
    let job = crate::find_job(job).filter(|job| job.declaration.has_preview);
    let job = job
        .ok_or_else(|| RpcError::invalid("do", "give device_reboot, device_power or device_run"))?;
    let mut params = rule.with.clone();
    if params.insert("devices".to_owned(), json!(device)).is_some() {
        return Err(RpcError::invalid("with", "leave `devices` out: the row names the device"));
    }
    params.insert(RULE.name.to_owned(), json!(rule.name));
    // Convert a boolean in the power parameter `to` back to "on" or "off". A rule may be written in
    // YAML, which reads those words as booleans.
    if let Some(is_on) = params.get("to").and_then(Value::as_bool) {
        params.insert("to".to_owned(), json!(if is_on { "on" } else { "off" }));
    }
    Ok(Some((DeviceActionParams::parse(&check_params(&job.declaration, &params)?)?, params)))
}

/// The device health checks that the advice rules' conditions refer to.
pub(super) fn checks_used_by_rules(rules: &[DeviceStatusRemediationRule]) -> Vec<CheckKind> {
    rules.iter().flat_map(|rule| rule.filter.checks.clone()).collect()
}

/// The name of the advice rule that currently recommends this action for the device, if any.
pub(super) async fn find_recommending_rule(
    run: &Run,
    registry: &DeviceRegistry,
    call: &DeviceActionParams,
    device: &Device,
) -> Option<String> {
    let rules = registry.advice_rules();
    let is_same = |(own, _): (DeviceActionParams, Params)| {
        (own.job, &own.verb_name) == (call.job, &call.verb_name)
    };
    let advises = |rule: &DeviceStatusRemediationRule| {
        recommended_action_params(rule, &device.target.name).ok().flatten().is_some_and(is_same)
    };
    if !rules.iter().any(advises) {
        return None;
    }
    let row = probe_row(run, registry, (device, &rules), ADVICE_MAX_AGE_S).await?;
    let first = rules.into_iter().find(|rule| rule.filter.matches(&row));
    first.filter(advises).map(|rule| rule.name)
}

/// Declines a job whose `rule` no longer applies. The job may have waited for a long time.
pub(super) async fn check_rule_applies(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let DeviceActionContext { run, registry, device, .. } = machine;
    let Some(name) = SharedArgs::read(run.params()).rule else { return Ok(()) };
    let rules = [registry.find_advice_rule(name)?];
    let row = probe_row(run, registry, (device, &rules), 0).await.unwrap_or_default();
    machine.ensure_not_stopped()?;
    let [DeviceStatusRemediationRule { filter, .. }] = rules;
    let why = || format!("the rule {name} does not apply: {}", filter.describe_tested_values(&row));
    decline_if((!filter.matches(&row)).then(why))
}

/// The device's row of `device_status`, with all that these rules test.
async fn probe_row(
    run: &Run,
    registry: &DeviceRegistry,
    (device, rules): (&Device, &[DeviceStatusRemediationRule]),
    max_age_s: u64,
) -> Option<Value> {
    let mut query = StatusQuery::parse(registry, &[], &Value::Null).ok()?;
    query.hidden_checks = checks_used_by_rules(rules);
    let base = DevicePollRequest {
        timeout_s: PROBE_TIMEOUT_S_MAX.unsigned_abs(),
        max_age_s,
        ..DevicePollRequest::default()
    };
    let devices = std::slice::from_ref(device);
    let findings = probe_requests::collect_status_reports(
        run,
        registry,
        (&query, devices),
        &base,
        BTreeMap::new(),
    )
    .await;
    Some(query.build_table(devices, findings, |_, _| ())["rows"][0].clone())
}

/// Annotates status rows with past actions and advice for one caller.
pub(super) struct DeviceRemediationAdviser<'a> {
    run: &'a Run,
    state: &'a State,
    caller: Caller<'a>,
    viewer: Visibility,
    rights: CallerDevicePermits<'a>,
    /// Each advice rule, with two counts of the device actions that the rule recommended: the
    /// successful ones, and the total.
    rules: Vec<(DeviceStatusRemediationRule, (usize, usize))>,
}

impl<'a> DeviceRemediationAdviser<'a> {
    /// Creates an adviser for the job's caller. `visible` holds the devices that the caller may
    /// see, and only actions on those devices count towards a rule's success rate.
    pub fn new(
        state: &'a State,
        run: &'a Run,
        visible: &DeviceRegistry,
    ) -> DeviceRemediationAdviser<'a> {
        let caller = run.caller_and_time();
        let viewer = run.caller_job_visibility();
        let counted = |rule: DeviceStatusRemediationRule| {
            let record = rule
                .success_counts(visible.devices.keys().map(|name| state.past_device_actions(name)));
            (rule, record)
        };
        let rules = visible.advice_rules().into_iter().map(counted).collect();
        DeviceRemediationAdviser {
            run,
            state,
            caller,
            viewer,
            rights: CallerDevicePermits::for_caller(state, caller, visible),
            rules,
        }
    }

    /// Adds the device's last action and the matching advice to its status row. If `lists_acts` is
    /// set, also adds all retained past actions.
    pub fn annotate_status_row(
        &self,
        device: &Device,
        row: &mut Value,
        lists_acts: bool,
        only_rule: Option<&str>,
    ) {
        let acts = self.state.past_device_actions(&device.target.name);
        if let Some(last) = acts.last() {
            row["last_act"] = json!(describe_past_action(last, self.caller.now.clock_us));
        }
        if lists_acts && !acts.is_empty() {
            row["acts"] = acts.iter().rev().map(|act| self.past_action_to_json(act)).collect();
        }
        let hold = device.entry.held.as_ref();
        hold.iter().for_each(|hold| row["advice"] = json!(hold.to_string()));
        let fitting = self.rules.iter().find(|(rule, _)| rule.filter.matches(row));
        let fitting = fitting.filter(|(rule, _)| only_rule.is_none_or(|name| rule.name == name));
        if only_rule.is_some() {
            row["up_s"] = json!(device.entry.boot_timeout_s());
        }
        if let Some((rule, record)) =
            fitting.filter(|_| hold.is_none_or(|h| h.by == self.caller.user && !h.strict))
        {
            row["advice.because"] = json!(rule.filter.describe_tested_values(row));
            row["advice.rule"] = json!(rule.name);
            let refusal = self.add_advice_to_row(device, rule, *record, row).err();
            if only_rule.is_some()
                && let Some(why) = refusal.or_else(|| self.freeze_of(rule.job.as_deref()?))
            {
                row["advice.refusal"] = json!(why);
            }
        }
    }

    /// The error says why the caller cannot follow the advice, unless that passes by itself.
    fn add_advice_to_row(
        &self,
        device: &Device,
        rule: &DeviceStatusRemediationRule,
        (worked, all): (usize, usize),
        row: &mut Value,
    ) -> Result<(), String> {
        let Ok(Some((call, params))) = recommended_action_params(rule, &device.target.name) else {
            row["advice"] = json!(rule.say.as_deref().map(tiebeam_devices::check::sanitize_line));
            return Err(format!("the rule {} names no job", rule.name));
        };
        if let Some(why) = self.state.device_busy_reason(&device.target.name) {
            row["advice"] = json!(why);
            return Ok(());
        }
        if let Some(why) = put_aside_reason(device, rule, row)
            && call.work() != Work::PowerOff
        {
            row["advice"] = json!(why);
            return Ok(());
        }
        let over_limit = restart_limit_reason(self.state, device, self.caller.now.clock_us);
        if let Some(why) = over_limit.filter(|_| call.is_restart()) {
            let why = format!("a person should look: {why}");
            row["advice"] = json!(why);
            return Err(why);
        }
        let verb = if call.job == "device_reboot" {
            String::new()
        } else {
            format!(" {}", call.verb_name)
        };
        let record =
            if all == 0 { String::new() } else { format!(": worked {worked} of {all} times") };
        row["advice"] = json!(format!("{}{verb}{record}", call.job));
        let has_permit =
            || !call.covering_permits(&self.rights, std::slice::from_ref(device)).is_empty();
        if !self.state.may_issue_permits(self.caller.user) && !has_permit() {
            return Err(format!("no permit allows you {} on this device", call.job));
        }
        row["advice.call"] = json!({"job": call.job, "params": params});
        Ok(())
    }

    fn freeze_of(&self, job: &str) -> Option<String> {
        freezes::refusal(
            self.state,
            &[Subject::Job(job)],
            (self.caller.user, self.caller.now.wall),
            |_| false,
        )
    }

    fn past_action_to_json(&self, act: &PastDeviceAction) -> Value {
        let team = || self.run.history().job_record(&act.job)?.team.clone();
        let job = self.viewer.can_see_job(&act.user, &act.job, team).then_some(&act.job);
        json!({"act": act.aim.verb, "outcome": act.outcome, "time": act.time, "job": job})
    }
}

fn put_aside_reason(
    device: &Device,
    rule: &DeviceStatusRemediationRule,
    row: &Value,
) -> Option<String> {
    // If Slurm has not answered, both cells have the same word for that.
    let in_slurm = row["slurm"].as_str().zip(row["reason"].as_str()).filter(|(state, reason)| {
        is_put_aside(state, reason) && !rule.tests_reason() && state != reason
    });
    let held = device.entry.held.as_ref().map(ToString::to_string);
    held.or(in_slurm.map(|(_, reason)| format!("put aside in Slurm: {reason}")))
}

fn describe_past_action(act: &PastDeviceAction, clock_us: u64) -> String {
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
