//! The jobs that manage backup schedules, compatible with the legacy ConfD daemon. A backup
//! schedule is an ordinary schedule that runs `db_backup_start`. Its name is `db:DATABASE:NAME`, a
//! form that `schedule_add` does not accept.

use super::backup_params::{self, EXPIRE, LEVEL, VOLUME_ID, VOLUME_NAME, resolve_backup_volume};
use super::database_lookup::{self, DB_NAME, database_name};
use super::db_backup_start;
use crate::framework::params::params;
use crate::schedules::cron_pattern::{self, UTC, ZONE};
use crate::schedules::schedule_add::write_schedule;
use crate::schedules::schedule_config::{ScheduleConfig, all_schedules};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::schedules::SECTION;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::RpcError;

const NAME: Param = Param::mandatory("backup_name", ParamType::Line, "the schedule's name");
const NAME_CHARS_MAX: usize = 63;
const DEFAULT_CRON: &str = "0 * * * *";
const WEEKDAYS: [&str; 7] =
    ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

/// The fields of a cron pattern, in its order.
const CRON_FIELDS: [Param; 5] = [MINUTE, HOUR, DAY, MONTH, WEEKDAY];
const MINUTE: Param = Param::optional("minute", ParamType::IntOrLine, "as in cron (at first: 0)");
const HOUR: Param = Param::optional("hour", ParamType::IntOrLine, "as in cron (at first: *)");
const DAY: Param = Param::optional("day", ParamType::IntOrLine, "as in cron (at first: *)");
const MONTH: Param = Param::optional("month", ParamType::IntOrLine, "as in cron (at first: *)");
const WEEKDAY: Param =
    Param::optional("weekday", ParamType::IntOrLine, "as in cron; 0 is Sunday (at first: *)");
const ENABLED: Param = Param::optional("enabled", ParamType::Bool, "false pauses the schedule");

const MODIFY: Declaration = Declaration {
    kind: Declaration::MODIFY.kind,
    locks: |_, _| vec![PathLock::write(SECTION)],
    precheck: check_schedule_params,
    ..backup_params::READ
};

params! { struct AddArgs<'a> {
    db_name: &'a str = DB_NAME;
    backup_name: &'a str = NAME;
    backup_volume_name: Option<&'a str> = VOLUME_NAME;
    backup_volume_id: Option<i64> = VOLUME_ID;
    level: i64 = LEVEL;
    expire: Option<&'a str> = EXPIRE;
    minute: Option<&'a str> = MINUTE;
    hour: Option<&'a str> = HOUR;
    day: Option<&'a str> = DAY;
    month: Option<&'a str> = MONTH;
    weekday: Option<&'a str> = WEEKDAY;
    zone: Option<&'a str> = ZONE;
    enabled: Option<bool> = ENABLED;
}}

pub(crate) static ADD: Job = Job {
    declaration: Declaration {
        name: "db_backup_add_schedule",
        summary: "Back a database up by a schedule",
        description: "The backups run as jobs of yours, and `schedule_list` shows them. All \
            schedules of a database use one remote volume. Returns `{next}`, the first due time.",
        params: AddArgs::PARAMS,
        examples: &[r#"{"db_name": "shop", "backup_name": "full", "backup_volume_name": "depot",
            "level": 0, "expire": "2w", "hour": 2, "weekday": 0}"#],
        ..MODIFY
    },
    run: |run| Box::pin(add_schedule(run)),
};

params! { struct ChangeArgs<'a> {
    db_name: &'a str = DB_NAME;
    backup_name: &'a str = NAME;
    backup_volume_name: Option<&'a str> = Param { mandatory: false, ..VOLUME_NAME };
    backup_volume_id: Option<i64> = VOLUME_ID;
    level: Option<i64> = Param { mandatory: false, ..LEVEL };
    expire: Option<&'a str> = EXPIRE;
    minute: Option<&'a str> = MINUTE;
    hour: Option<&'a str> = HOUR;
    day: Option<&'a str> = DAY;
    month: Option<&'a str> = MONTH;
    weekday: Option<&'a str> = WEEKDAY;
    zone: Option<&'a str> = ZONE;
    enabled: Option<bool> = ENABLED;
}}

pub(crate) static CHANGE: Job = Job {
    declaration: Declaration {
        name: "db_backup_modify_schedule",
        summary: "Change a backup schedule",
        description: "What you leave out stays. The backups then run as jobs of yours.",
        params: ChangeArgs::PARAMS,
        examples: &[r#"{"db_name": "shop", "backup_name": "full", "hour": 3}"#],
        ..MODIFY
    },
    run: |run| {
        Box::pin(async move { write_backup_schedule(&run, Some(find_requested_schedule(&run)?)) })
    },
};

params! { struct RemoveArgs<'a> {
    db_name: &'a str = DB_NAME;
    backup_name: &'a str = NAME;
}}

pub(crate) static REMOVE: Job = Job {
    declaration: Declaration {
        name: "db_backup_remove_schedule",
        summary: "Remove a backup schedule",
        description: "The backups stay, and the database goes on archiving its WAL.",
        params: RemoveArgs::PARAMS,
        examples: &[r#"{"db_name": "shop", "backup_name": "full"}"#],
        ..MODIFY
    },
    run: |run| Box::pin(remove_schedule(run)),
};

fn backup_name(params: &Params) -> &str {
    AddArgs::read(params).backup_name
}

fn schedule_name(database: &str, backup_name: &str) -> String {
    format!("db:{database}:{backup_name}")
}

pub(super) fn schedule_path(database: &str, backup_name: &str) -> ConfigPath {
    path(&[SECTION, &schedule_name(database, backup_name)])
}

/// A database's schedules, by their `backup_name`.
pub fn backup_schedules(state: &State, database: &str) -> BTreeMap<String, ScheduleConfig> {
    let prefix = schedule_name(database, "");
    let own =
        |(name, schedule): (String, _)| Some((name.strip_prefix(&prefix)?.to_owned(), schedule));
    all_schedules(state).into_iter().filter_map(own).collect()
}

/// Says which backups are paused. Since when and by whom is only for those who may see that job.
pub(super) async fn describe_pause(run: &Run, database: &str) -> Option<String> {
    let state = run.state();
    let all = backup_schedules(&state, database);
    let paused = Vec::from_iter(all.iter().filter(|it| it.1.paused).map(|it| it.0.as_str()));
    let flag = |name: &&str| path(&[SECTION, &schedule_name(database, name), "paused"]);
    let revision = paused.iter().filter_map(|it| state.config.revision_at(&flag(it))).max()?;
    let query = crate::reader::ConfigChangeQuery {
        first_revision: revision,
        last_revision: Some(revision),
        owner: Some(run.caller_job_visibility()).filter(|viewer| !viewer.sees_all),
        ..Default::default()
    };
    let author = run.clone().run_history_scan(move |_, history| {
        let mut author = None;
        history.scan_config_changes(&query, &mut |found| {
            let job = tiebeam_proto::timeline::Seen::read(found.canonical);
            author = job.user.as_ref().map(|user| format!(" since {}, by {user}", job.at()));
            std::ops::ControlFlow::Break(())
        })?;
        Ok(json!(author))
    });
    let author = author.await.unwrap_or_default();
    let some =
        (paused.len() < all.len()).then(|| format!(" of the schedule {}", paused.join(", ")));
    Some(format!(
        "backups{} are paused{}",
        some.unwrap_or_default(),
        author.as_str().unwrap_or_default()
    ))
}

/// Converts a schedule to the parameters of `db_backup_add_schedule`, for display.
pub(super) fn describe_schedule(schedule: &ScheduleConfig) -> Value {
    let mut fields = schedule.params_without_secrets();
    fields.remove(DB_NAME.name);
    let cron = CRON_FIELDS.iter().zip(schedule.cron.split(' '));
    fields.extend(cron.map(|(field, value)| (field.name.to_owned(), json!(value))));
    fields.insert(ZONE.name.to_owned(), json!(schedule.zone));
    fields.insert(ENABLED.name.to_owned(), json!(!schedule.paused));
    Value::Object(fields)
}

/// Replaces each field of the pattern `cron` for which the job has a parameter. Full weekday names,
/// which the legacy ConfD daemon accepts, are shortened to three letters.
fn override_cron_fields(cron: &str, params: &Params) -> String {
    let field = |(param, old): (&Param, &str)| {
        let given = params.get(param.name).and_then(Value::as_str).unwrap_or(old).to_lowercase();
        let shorten = |text: String, day: &&str| text.replace(day, &format!("{day:.3}"));
        WEEKDAYS.iter().fold(given.replace(", ", ","), shorten)
    };
    Vec::from_iter(CRON_FIELDS.iter().zip(cron.split(' ')).map(field)).join(" ")
}

fn check_schedule_params(params: &Params) -> Result<(), RpcError> {
    if !(1..=NAME_CHARS_MAX).contains(&backup_name(params).chars().count()) {
        return Err(RpcError::invalid(NAME.name, format!("give 1 to {NAME_CHARS_MAX} characters")));
    }
    for (name, value) in
        params.iter().filter(|(name, _)| CRON_FIELDS.iter().any(|f| f.name == *name))
    {
        let cron =
            override_cron_fields(DEFAULT_CRON, &Params::from_iter([(name.clone(), value.clone())]));
        if cron.split(' ').count() != CRON_FIELDS.len()
            || cron_pattern::check_pattern(&cron).is_err()
        {
            let error = RpcError::invalid(name, "this is no field of a cron pattern");
            return Err(error.hint("give a number, a list such as 1,15, a range, */6 or *"));
        }
    }
    backup_params::check_expiry_params(params)
}

fn find_requested_schedule(run: &Run) -> Result<ScheduleConfig, JobError> {
    let mut schedules = backup_schedules(&run.state(), database_name(run.params()));
    let name = backup_name(run.params());
    let found = schedules.remove(name);
    let known = schedules.keys().map(String::as_str);
    Ok(found.ok_or_else(|| RpcError::no_such(NAME.name, "backup schedule", name, known))?)
}

fn write_backup_schedule(run: &Run, old: Option<ScheduleConfig>) -> Result<Value, JobError> {
    let state = run.state();
    let given = run.params();
    let args = ChangeArgs::read(given);
    let database = database_lookup::find_database(&state, given)?.name;
    run.has_config_path(&path(&["databases", &database, "id"]));
    let mut params = old.as_ref().map(ScheduleConfig::params_without_secrets).unwrap_or_default();
    for name in [DB_NAME.name, LEVEL.name, EXPIRE.name] {
        params.extend(given.get(name).map(|value| (name.to_owned(), value.clone())));
    }
    if args.backup_volume_name.is_some() || args.backup_volume_id.is_some() {
        params.insert(VOLUME_NAME.name.to_owned(), json!(resolve_backup_volume(&state, given)?.0));
    }
    // Require all backup schedules of a database to use the same remote volume. A database archives
    // its WAL to one volume at a time. Each switch to another volume starts a new WAL archive
    // there, which must begin with a full backup.
    for (other, schedule) in backup_schedules(&state, &database) {
        let volume = schedule.params_without_secrets().remove(VOLUME_NAME.name);
        if other != backup_name(given) && volume.as_ref() != params.get(VOLUME_NAME.name) {
            let why = format!("the schedule {other} uses another volume: remove it first");
            return Err(JobError::Declined(why));
        }
    }
    let cron = override_cron_fields(old.as_ref().map_or(DEFAULT_CRON, |old| &old.cron), given);
    cron_pattern::check_pattern(&cron)?;
    let zone = args.zone.or(old.as_ref().map(|old| &*old.zone)).unwrap_or(UTC);
    let job = db_backup_start::JOB.declaration.name;
    let schedule = ScheduleConfig {
        paused: !args.enabled.unwrap_or(old.as_ref().is_none_or(|old| !old.paused)),
        ..ScheduleConfig::new_owned_by_caller(run, (&cron, zone), job, &params)
    };
    let next = write_schedule(run, &schedule_name(&database, backup_name(given)), &schedule)?;
    Ok(json!({"next": next}))
}

async fn add_schedule(run: Run) -> Result<Value, JobError> {
    if find_requested_schedule(&run).is_ok() {
        let name = backup_name(run.params());
        let why = format!("the schedule {name} exists: use db_backup_modify_schedule");
        return Err(JobError::Declined(why));
    }
    write_backup_schedule(&run, None)
}

async fn remove_schedule(run: Run) -> Result<Value, JobError> {
    find_requested_schedule(&run)?;
    run.remove_config(&schedule_path(database_name(run.params()), backup_name(run.params())))?;
    Ok(Value::Null)
}
