//! `schedule_add`: creates or changes a schedule.

use super::cron_pattern::{self, CRON, CronPattern, ZONE};
use super::schedule_config::{self, SECRETS_KEY, ScheduleConfig, all_schedules, name_param};
use crate::framework::params::{params, with_kept_fields};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::job::deferred::START_WINDOW_S;
use tiebeam_core::schedules::SECTION;
use tiebeam_devices::network_address::is_valid_identifier;
use tiebeam_devices::selector;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};

const SCHEDULES_MAX: usize = 1_000;
/// Maximum number of schedules that one user may own. Administrators (root and the group `exaadm`)
/// are exempt.
const SCHEDULES_PER_USER_MAX: usize = 20;
const PARAMS_BYTES_MAX: usize = 4_096;
const YEAR_S: i64 = 365 * 86_400;

params! { struct Args<'a> {
    name: &'a str = schedule_config::NAME;
    cron: &'a str = CRON;
    /// the name of the job to run
    job: &'a str = mandatory(Line);
    /// that job's parameters, at most 4 KiB
    params: Option<&'a Params> = optional(Dict).resettable();
    zone: Option<&'a str> = ZONE.resettable();
    /// a run that cannot begin within this many seconds times out (default: 3600)
    start_within_s: u64 = optional(Int).with_range(1, YEAR_S).resettable(), default START_WINDOW_S;
    /// the deadline of each run, in seconds (default: that of the job)
    deadline_s: Option<u64> = optional(Int).with_range(1, YEAR_S).resettable();
    /// whether the schedule is paused (default: false)
    paused: bool = optional(Bool).resettable();
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "schedule_add",
        summary: "Run a job by a cron pattern, or change such a schedule",
        description: "Each run is a job of yours, so you can schedule only what you may run. A \
            schedule that exists keeps each field that you do not give, and null resets one. Its \
            `params` stay only with the same job. Secret parameters are encrypted, and \
            `{secret: withheld}` keeps one of your own schedule. Returns \
            `{next, times}`: the first due time in UTC, and the first three.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "df", "cron": "30 2 * * *", "job": "command_run",
            "params": {"argv": ["/usr/bin/df"]}}"#],
        precheck: check_schedule_params,
        state_check: |state, caller, params| {
            let call = whole_call(state, caller.user, params);
            // Only the job can open a secret that stays.
            match kept_secret_names(&call).is_empty() {
                true => check_caller_may_run(state, caller, &call),
                false => Ok(()),
            }
        },
        extra_secrets: |state, params| match parse_scheduled_job(state, params) {
            Ok((job, params)) if job.secret_param_names(state, &params).is_empty() => Vec::new(),
            _ => Vec::from_iter(Args::read(params).params.map(|_| "params")),
        },
        ..schedule_config::MODIFY
    },
    run: |run| Box::pin(schedule_add(run)),
};

/// The declaration and the validated parameters of the job to schedule.
fn parse_scheduled_job(
    state: &State,
    params: &Params,
) -> Result<(&'static Declaration, Params), RpcError> {
    let args = Args::read(params);
    let name = args.job;
    let job = crate::find_available_job(state, name).ok_or_else(|| {
        let names = crate::available_jobs(state).into_iter().map(|job| job.declaration.name);
        RpcError::no_such("job", "job", name, names)
    })?;
    if name == JOB.declaration.name {
        return Err(RpcError::invalid("job", "a schedule cannot add schedules"));
    }
    let given = args.params.cloned().unwrap_or_default();
    let mut checked = check_params(&job.declaration, &given).map_err(wrap_as_params_field_error)?;
    if let Some(devices) = checked.get("devices").filter(|_| job.declaration.plugin.is_none()) {
        let lists = Vec::from_iter(selector::json_array_strings(devices).map(str::to_owned));
        selector::refuse_failed("params", &lists)?;
    }
    if crate::shared::free_permits::issues_one(name, &checked) {
        return Err(RpcError::invalid("params", "a schedule cannot issue permits with `free`"));
    }
    // Each run takes the defaults of the plug-in's version at that time.
    checked.retain(|name, _| given.contains_key(name));
    if json!(checked).to_string().len() > PARAMS_BYTES_MAX {
        return Err(RpcError::invalid("params", "a schedule holds 4 KiB of parameters at most"));
    }
    Ok((&job.declaration, checked))
}

/// Rewrites a validation error of the scheduled job so that it names `params`, the parameter of
/// `schedule_add` that holds that job's parameters.
fn wrap_as_params_field_error(error: RpcError) -> RpcError {
    RpcError { message: format!("`params`: {}", error.message), ..error.field("params") }
}

fn check_schedule_params(params: &Params) -> Result<(), RpcError> {
    if !is_valid_identifier(name_param(params), 63) {
        return Err(RpcError::invalid("name", "give up to 63 letters, digits, `.`, `_` and `-`"));
    }
    cron_pattern::check_pattern(cron_pattern::pattern_param(params))?;
    Ok(())
}

fn check_caller_may_run(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<(), RpcError> {
    let (job, params) = parse_scheduled_job(state, params)?;
    let needs = crate::rights_with_permit_scope(state, caller, job, &params);
    state.authorize(caller.user, &needs).map_err(|denied| {
        RpcError::new(ErrorCode::Forbidden, format!("{}: {denied}", job.name))
            .field("job")
            .hint("you can schedule only what you may run")
    })?;
    (job.state_check)(state, caller, &params).map_err(wrap_as_params_field_error)
}

/// Creates or replaces the schedule `name`, and returns its first due time. Declines the job if the
/// cluster or the caller has reached the maximum number of schedules.
pub(crate) fn write_schedule(
    run: &Run,
    name: &str,
    schedule: &ScheduleConfig,
) -> Result<Option<Time>, JobError> {
    let zones = |zone: &str| run.clock().time_zone(zone);
    let pattern = CronPattern::parse(&schedule.cron, &schedule.zone, &zones)?;
    run.depend_on(&path(&[SECTION]));
    let state = run.state();
    if stored_schedule(&state, name).is_none_or(|old| old.cron != schedule.cron) {
        cron_pattern::check_unambiguous(&schedule.cron)?;
    }
    cron_pattern::warning(&schedule.cron).into_iter().for_each(|warning| run.warn(warning));
    let mut others = all_schedules(&state);
    others.retain(|(other, _)| other != name);
    if others.len() >= SCHEDULES_MAX {
        let why = format!("the cluster has {SCHEDULES_MAX} schedules; remove one");
        return Err(JobError::Declined(why));
    }
    let own = others.iter().filter(|(_, other)| other.is_owned_by(&state, run.caller()));
    if own.count() >= SCHEDULES_PER_USER_MAX && !state.can_cancel_any_job(run.caller()) {
        let why = format!("you have {SCHEDULES_PER_USER_MAX} schedules; remove one");
        return Err(JobError::Declined(why));
    }
    run.set_config(&path(&[SECTION, name]), json!(schedule))?;
    Ok(pattern.next_after(run.clock().now()).filter(|_| !schedule.paused))
}

fn stored_schedule(state: &State, name: &str) -> Option<ScheduleConfig> {
    state.config.parse(&[SECTION, name])
}

/// The call with the fields that the schedule keeps. Its secrets are placeholders.
fn whole_call(state: &State, user: &str, given: &Params) -> Params {
    let args = Args::read(given);
    let old = stored_schedule(state, args.name).filter(|old| old.is_accessible_to(state, user));
    let stored = old.map(|old| {
        let params = (old.job == args.job).then(|| old.params_without_secrets());
        json!({"params": params, "zone": old.zone, "paused": old.paused,
               "start_within_s": old.start_within_s, "deadline_s": old.deadline_s})
    });
    with_kept_fields(given, stored.unwrap_or_default())
}

fn kept_secret_names(call: &Params) -> Vec<String> {
    let params = Args::read(call).params.into_iter().flatten();
    params.filter(|(_, value)| **value == withheld()).map(|(name, _)| name.clone()).collect()
}

fn withheld() -> Value {
    json!({"secret": "withheld"})
}

/// Puts the stored secrets in the places of their placeholders. Whoever saves a schedule owns it,
/// and could make it show them, so they stay only with their owner and their job.
fn open_kept_secrets(run: &Run, call: &mut Params) -> Result<(), JobError> {
    let (state, names) = (run.state(), kept_secret_names(call));
    if names.is_empty() {
        return Ok(());
    }
    let args = Args::read(run.params());
    let is_same = stored_schedule(&state, args.name)
        .is_some_and(|old| old.job == args.job && old.is_owned_by(&state, run.caller()));
    let entry = state.config.get_by_segments(&[SECTION, args.name]).filter(|_| is_same);
    let sealed = entry.and_then(|it| it.leaf_child_value(SECRETS_KEY)).and_then(sealed_ciphertext);
    let stored = sealed.map(|it| run.secrets().open(it)).transpose()?.unwrap_or_default();
    let declined = |name: &str| {
        JobError::Declined(format!(
            "give the secret `{name}` in `params` again: it stays only with the schedule's owner \
             and job, and only as a secret"
        ))
    };
    for name in &names {
        call["params"][name] = stored.get(name).ok_or_else(|| declined(name))?.clone();
    }
    let (job, params) = parse_scheduled_job(&state, call)?;
    let secret = job.secret_param_names(&state, &params);
    names
        .iter()
        .find(|name| !secret.contains(&name.as_str()))
        .map_or(Ok(()), |it| Err(declined(it)))
}

async fn schedule_add(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let name = name_param(run.params());
    if stored_schedule(&state, name).is_some_and(|it| !it.is_accessible_to(&state, run.caller())) {
        let why = format!("another user has a schedule {name}; choose another name");
        return Err(JobError::Declined(why));
    }
    let mut call = whole_call(&state, run.caller(), run.params());
    open_kept_secrets(&run, &mut call)?;
    if call != *run.params() {
        check_caller_may_run(&state, run.caller_and_time(), &call)?;
    }
    let args = Args::read(&call);
    let (job, mut params) = parse_scheduled_job(&state, &call)?;
    let mut secrets = Params::new();
    for name in job.secret_param_names(&state, &params) {
        let secret = params.insert(name.to_owned(), withheld());
        secrets.insert(name.to_owned(), secret.unwrap_or_default());
    }
    let when = (args.cron, cron_pattern::zone_param(&call));
    let schedule = ScheduleConfig {
        start_within_s: args.start_within_s,
        deadline_s: args.deadline_s,
        paused: args.paused,
        ..ScheduleConfig::new_owned_by_caller(&run, when, job.name, &params)
    };
    let next = write_schedule(&run, name, &schedule)?;
    if !secrets.is_empty() {
        run.set_secret(&path(&[SECTION, name, SECRETS_KEY]), &Value::Object(secrets))?;
    }
    let pattern = CronPattern::parse(when.0, when.1, &|zone| run.clock().time_zone(zone))?;
    let later = next.into_iter().flat_map(|next| pattern.times_after(next).take(2));
    Ok(json!({"next": next, "times": Vec::from_iter(next.into_iter().chain(later))}))
}
