//! The jobs that add, override, remove and list change freezes. `shared::freezes` has their rule.

use super::frozen_layers;
use crate::framework::error::{invalid_param, list_some};
use crate::framework::params::{Strings, params, with_kept_fields};
use crate::shared::wildcards;
use crate::shared::{approvals, owners};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::access::permits::Permit;
use tiebeam_core::access::user_name_reuse::account_creation_revision;
use tiebeam_core::config::path::path;
use tiebeam_core::config::schema_index::overlapping_schemas;
use tiebeam_core::freezes::{Freeze, Override, SECTION};
use tiebeam_core::job::declaration::{Caller, Declaration, ExecutionMode, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{ConfigPath, State, feature_level, schedules};
use tiebeam_proto::path::overlap;
use tiebeam_proto::record::Mode;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};

const FREEZES_MAX: usize = 100;
const TEAM_FREEZES_MAX: usize = 10;
/// The most paths, jobs and overrides of one freeze, each.
const ITEMS_MAX: usize = 64;
const DAY_S: i64 = 86_400;
const LENGTH_MAX_S: i64 = 90 * DAY_S;
const NAMED_MAX: usize = 5;

params! { struct AddArgs<'a> {
    /// the freeze's name
    name: &'a str = mandatory(Name);
    /// the frozen paths, in app or templates
    paths: Strings<'a> = optional(Lines).resettable();
    /// do not add the paths that templates read with `paths`, such as a service's defaults
    only: bool = optional(Bool);
    /// the frozen jobs: those of plug-ins, and those that act on databases, devices, files or nodes
    jobs: Strings<'a> = optional(Lines).resettable();
    /// the seconds for which the freeze lasts, at most 90 days
    for_s: Option<i64> = optional(Int).with_range(1, LENGTH_MAX_S);
    /// the end, such as 2027-01-11T09:00:00+01:00, in place of `for_s`
    until: Option<&'a str> = optional(Line);
    /// the beginning (default: now)
    from: Option<&'a str> = optional(Line).resettable();
    /// the group that may override the freeze, beside the administrators
    group: Option<&'a str> = optional(Name).resettable();
}}

params! { struct OverrideArgs<'a> {
    /// the freeze's name
    name: &'a str = mandatory(Name);
    /// the seconds for which the user passes, at most a day (default: 3600)
    for_s: i64 = optional(Int).with_range(1, DAY_S), default 3600;
    /// the user who passes, such as a pipeline (default: you)
    username: Option<&'a str> = optional(UserName);
}}

params! { struct RemoveArgs<'a> {
    /// the freeze's name
    name: &'a str = mandatory(Name);
}}

const CHANGE: Declaration = Declaration {
    group: "cluster",
    locks: |_, _| vec![PathLock::write(SECTION)],
    since_level: feature_level::FREEZES,
    ..Declaration::MODIFY
};

pub(crate) static ADD: Job = Job {
    declaration: Declaration {
        name: "cluster_freeze_add",
        summary: "Freeze paths or jobs for a time",
        description: "A job that begins during the freeze is declined if it is in `jobs`, or \
            changes a value in `paths`. The freeze also covers what a template reads with those \
            paths in the same `app/NAME`. Undo, rollback and revert pass, unless they bring back \
            what was taken back before the freeze. This job needs a \
            reason, which everybody can read. A freeze of this name that has not ended keeps each \
            field that you do not give, and null resets one. The job waits for changes of `paths` \
            that are under way, and returns `{name, from, until, paths}`.",
        params: AddArgs::PARAMS,
        examples: &[r#"{"name": "sale", "paths": ["app/shop"], "for_s": 259200}"#],
        locks: |_, params| {
            let paths = frozen_paths(params).unwrap_or_default();
            paths.iter().map(PathLock::read).chain([PathLock::write(SECTION)]).collect()
        },
        needs_reason: true,
        state_check: |state, caller, params| new_freeze(state, caller.now.wall, params).map(drop),
        ..CHANGE
    },
    run: |run| Box::pin(add(run)),
};

pub(crate) static OVERRIDE: Job = Job {
    declaration: Declaration {
        name: "cluster_freeze_override",
        summary: "Let one user pass a freeze for a time",
        description: "Administrators and the freeze's `group` may run this job, with a reason. The \
            override also covers the user's tokens. Rights and approvals still apply. Returns \
            `{name, user, until}`.",
        // The entry names this job, and a job of one log entry does not know its id.
        execution: ExecutionMode::Long,
        params: OverrideArgs::PARAMS,
        everyone: true,
        examples: &[r#"{"name": "sale", "for_s": 3600}"#],
        needs_reason: true,
        state_check: |state, caller, params| freeze_to_override(state, caller, params).map(drop),
        ..CHANGE
    },
    run: |run| Box::pin(add_override(run)),
};

pub(crate) static REMOVE: Job = Job {
    declaration: Declaration {
        name: "cluster_freeze_remove",
        summary: "End a freeze before its time",
        description: "The jobs that the freeze has declined do not run again.",
        params: RemoveArgs::PARAMS,
        examples: &[r#"{"name": "sale"}"#],
        state_check: |state, _, params| find(state, RemoveArgs::read(params).name).map(drop),
        ..CHANGE
    },
    run: |run| Box::pin(remove(run)),
};

pub(crate) static LIST: Job = Job {
    declaration: Declaration {
        name: "cluster_freeze_list",
        group: "cluster",
        summary: "List the change freezes",
        description: "Returns `[{name, by, reason, from, until, active, paths, jobs, group, \
            overrides}]`. Administrators and auditors get all `paths`, and others those that \
            overlap their permits. `overrides` has those that still hold, as `{user, until, job}`.",
        everyone: true,
        since_level: feature_level::FREEZES,
        ..Declaration::READ
    },
    run: |run| Box::pin(async move { Ok(list(&run)) }),
};

fn later(time: Time, seconds: i64) -> Time {
    Time(time.0.saturating_add(seconds * 1_000_000))
}

fn find(state: &State, name: &str) -> Result<Freeze, RpcError> {
    // Everybody may ask, and a team's freezes are its own.
    let all = state.config.children(&[SECTION]).filter(|it| it.1.string_field("team").is_none());
    let names = all.map(|(name, _)| &**name);
    let freeze = state.config.parse(&[SECTION, name]);
    freeze.ok_or_else(|| RpcError::no_such("name", "freeze", name, names))
}

fn exists(state: &State, at: &str) -> bool {
    state.config.get(&ConfigPath::from_unchecked(at)).is_some()
}

fn frozen_paths(params: &Params) -> Result<Vec<String>, RpcError> {
    let parse = |text: &str| match ConfigPath::parse(text) {
        Ok(at) if ["app", "templates"].contains(&at.section()) => Ok(at.to_string()),
        _ => Err(invalid_param("paths", "each path must lie in app or templates")
            .hint("give paths such as app/shop; `jobs` freezes other things")),
    };
    AddArgs::read(params).paths.iter().map(parse).collect()
}

fn period(args: &AddArgs<'_>, now: Time) -> Result<(Time, Time), RpcError> {
    let parse = |field: &str, text: &str| {
        Time::parse(text).ok_or_else(|| {
            invalid_param(field, format!("`{field}` is not a time"))
                .hint("give it with its zone, such as 2027-01-11T09:00:00+01:00")
        })
    };
    // A freeze must not reach back to a job that has begun.
    let from = args.from.map_or(Ok(now), |text| parse("from", text))?.max(now);
    let until = match (args.until, args.for_s) {
        (Some(text), None) => parse("until", text)?,
        (None, Some(seconds)) => later(from, seconds),
        _ => return Err(invalid_param("for_s", "give either `for_s` or `until`")),
    };
    if until <= from || until > later(from, LENGTH_MAX_S) {
        let text = format!("`until` must be after {from}, and at most 90 days later");
        return Err(invalid_param("until", text));
    }
    Ok((from, until))
}

/// The call with the fields that a freeze keeps until it has ended.
fn whole_call(state: &State, now: Time, given: &Params) -> Params {
    let args = AddArgs::read(given);
    let stored = find(state, args.name).ok().filter(|old| now < old.until).map(|old| {
        let until = args.for_s.is_none().then_some(old.until);
        json!({"paths": old.paths, "jobs": old.jobs, "group": old.group,
               "from": old.from, "until": until})
    });
    with_kept_fields(given, stored.unwrap_or_default())
}

/// The freeze that the parameters describe, without its author and reason.
fn new_freeze(state: &State, now: Time, given: &Params) -> Result<Freeze, RpcError> {
    let params = &whole_call(state, now, given);
    let args = AddArgs::read(params);
    let (paths, jobs) = (frozen_paths(params)?, args.jobs.to_vec());
    if paths.is_empty() && jobs.is_empty() {
        return Err(
            invalid_param("paths", "nothing would be frozen").hint("give `paths` or `jobs`")
        );
    }
    for (field, items) in [("paths", &paths), ("jobs", &jobs)] {
        if items.len() > ITEMS_MAX {
            return Err(invalid_param(field, format!("a freeze has at most {ITEMS_MAX} {field}")));
        }
    }
    // A freeze of a mistyped list would be accepted, and would freeze nothing.
    AddArgs::read(given)
        .paths
        .iter()
        .try_for_each(|it| wildcards::refuse(&state.config, "paths", it))?;
    if paths.iter().any(|it| it.contains(',') && !exists(state, it)) {
        let error = invalid_param("paths", "a path has `,`, and there is no value at it");
        return Err(error.hint(
            "give several paths as a list, such as '[app/a, app/b]'; a path covers all below it",
        ));
    }
    let job_fault = |name: &String| match name.as_str() {
        "db_failover" => Some("db_failover cannot be frozen, because it ends an outage".to_owned()),
        name => approvals::job_list_fault(state, name, "frozen"),
    };
    if let Some(fault) = jobs.iter().find_map(job_fault) {
        return Err(invalid_param("jobs", fault).hint("to freeze values, give `paths`"));
    }
    if let Some(group) = args.group.filter(|it| state.config.get(&path(&["groups", it])).is_none())
    {
        let groups = state.config.children(&["groups"]).map(|(name, _)| &**name);
        return Err(RpcError::no_such("group", "group", group, groups));
    }
    let (from, until) = period(&args, now)?;
    let replaced = find(state, args.name).ok().filter(|old| old.is_active(now));
    if replaced.is_some() && from > now {
        let error = invalid_param(
            "from",
            "a freeze of this name is active, and would be lifted until then",
        );
        return Err(error.hint("give the later freeze another name"));
    }
    // What was undone during the freeze stays undoable after its extension.
    let is_extension =
        |old: &&Freeze| old.jobs == jobs && paths.iter().all(|it| old.paths.contains(it));
    let from = replaced.as_ref().filter(is_extension).map_or(from, |old| old.from);
    // An extension must not lock out the person on call.
    let mut overrides = replaced.map(|old| old.overrides).unwrap_or_default();
    overrides.retain(|it| now < it.until);
    let (by, reason) = Default::default();
    Ok(Freeze {
        by,
        reason,
        from,
        until,
        paths,
        jobs,
        group: args.group.map(str::to_owned),
        overrides,
        team: None,
    })
}

async fn add(run: Run) -> Result<Value, JobError> {
    let (state, now) = (run.state(), run.clock().now());
    let AddArgs { name, paths, only, .. } = AddArgs::read(run.params());
    let permit =
        owners::acting_permits(&run, ADD.declaration.name).and_then(|it| it.into_iter().next());
    let is_extension = paths.is_empty() && AddArgs::read(run.params()).jobs.is_empty();
    let kept = find(&state, name).ok().filter(|_| is_extension).and_then(|old| old.team);
    let team = permit.as_ref().and_then(Permit::group).map(str::to_owned).or(kept);
    let mut freeze = Freeze {
        team: team.clone(),
        by: run.caller().to_owned(),
        reason: run.reason.as_deref().unwrap_or_default().to_owned(),
        ..new_freeze(&state, now, run.params())?
    };
    refuse_unknown_paths(&run, &freeze)?;
    if !paths.is_empty() && !only {
        frozen_layers::add_siblings(&run, &mut freeze.paths, ITEMS_MAX, permit.as_ref()).await;
    }
    run.depend_on(&path(&[SECTION]));
    for (other, old) in state.config.parse_children::<Freeze>(&[SECTION]) {
        if old.until <= now && other != name && (team.is_none() || old.team == team) {
            run.remove_config(&path(&[SECTION, &other]))?;
        }
    }
    run.set_config(&path(&[SECTION, name]), json!(freeze))?;
    let most = if team.is_some() { TEAM_FREEZES_MAX } else { FREEZES_MAX };
    let config = run.config();
    if config.children(&[SECTION]).filter(|it| it.1.string_field("team") == team.as_deref()).count()
        > most
    {
        return Err(JobError::Failed(format!("there are {most} freezes: remove one first")));
    }
    warn_of_planned_work(&run, &state, &freeze);
    Ok(json!({"name": name, "from": freeze.from, "until": freeze.until, "paths": freeze.paths}))
}

/// A freeze of a mistyped path would stop nothing. Nobody could answer the refusal of a schedule's
/// run, whose other paths must be frozen all the same.
fn refuse_unknown_paths(run: &Run, freeze: &Freeze) -> Result<(), JobError> {
    let state = run.state();
    let frozen =
        find(&state, AddArgs::read(run.params()).name).map(|old| old.paths).unwrap_or_default();
    let is_known = |text: &&String| {
        let at = ConfigPath::from_unchecked(text);
        let has_schema = overlapping_schemas(&state.config, &at).iter().any(|(covered, schema)| {
            let mut names = at.segments().skip(covered.depth());
            names.try_fold(&**schema, |part, name| part["properties"].get(&*name)).is_some()
        });
        at.depth() == 1 || exists(&state, text) || has_schema || frozen.contains(text)
    };
    let unknown = Vec::from_iter(freeze.paths.iter().filter(|it| !is_known(it)));
    let own = run.environment().own_job();
    if unknown.is_empty() || own.is_some_and(|job| job.record.mode == Mode::Scheduled) {
        return Ok(());
    }
    Err(JobError::Failed(format!(
        "`paths`: there is no value or schema at {}. Check the spelling, or freeze the path above",
        list_some(&unknown, NAMED_MAX)
    )))
}

fn warn_of_planned_work(run: &Run, state: &State, freeze: &Freeze) {
    let deferred = state.deferred.iter().map(|job| &state.jobs[job]);
    let viewer = run.caller_job_visibility();
    let deferred = deferred
        .filter(|job| viewer.can_see(&job.record) && freeze.may_decline_deferred(state, job));
    let deferred = Vec::from_iter(deferred.map(|job| &job.record.job));
    if !deferred.is_empty() {
        run.warn(format!(
            "the freeze may decline these deferred jobs: {}",
            list_some(&deferred, NAMED_MAX)
        ));
    }
    let names =
        Vec::from_iter(state.config.children(&[schedules::SECTION]).filter_map(|(name, entry)| {
            let job = &crate::find_available_job(state, entry.string_field("job")?)?.declaration;
            let params = serde_json::from_str(entry.string_field("params")?).ok()?;
            let team = entry.as_map()?.get("team").and_then(|it| it.parse());
            let runs = !schedules::is_paused(&state.config, name)
                && (viewer.sees_all || viewer.is_member_of(team.as_ref()));
            (runs && freeze.may_concern(job.name, &job.required_locks(state, &params)))
                .then_some(name)
        }));
    if !names.is_empty() {
        run.warn(format!(
            "the freeze may decline the runs of these schedules: {}",
            list_some(&names, NAMED_MAX)
        ));
    }
}

fn freeze_to_override(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<Freeze, RpcError> {
    let args = OverrideArgs::read(params);
    let freeze = find(state, args.name)?;
    let group = freeze.group.as_deref();
    if !state.can_cancel_any_job(caller.user)
        && !state.is_in_any_group(caller.user, group.as_slice())
        && !owners::owned(state, caller).any(|(_, team, _)| freeze.team.as_deref() == Some(team))
    {
        let others = group.map(|group| format!(" and the group {group}")).unwrap_or_default();
        let text = format!("only administrators{others} may override the freeze {}", args.name);
        return Err(RpcError::new(ErrorCode::Forbidden, text));
    }
    if freeze.until <= caller.now.wall {
        return Err(invalid_param("name", "this freeze has ended, so no override is needed"));
    }
    if args.username.is_some_and(|user| account_creation_revision(&state.config, user).is_none()) {
        return Err(invalid_param("username", "there is no such user"));
    }
    Ok(freeze)
}

async fn add_override(run: Run) -> Result<Value, JobError> {
    let (state, now) = (run.state(), run.clock().now());
    let OverrideArgs { name, for_s, username } = OverrideArgs::read(run.params());
    run.depend_on(&path(&[SECTION, name]));
    let mut overrides = freeze_to_override(&state, run.caller_and_time(), run.params())?.overrides;
    let (user, until) = (username.unwrap_or(run.caller()), later(now, for_s));
    overrides.retain(|other| now < other.until && other.user != user);
    if overrides.len() >= ITEMS_MAX {
        return Err(JobError::Failed(format!(
            "a freeze has at most {ITEMS_MAX} overrides at a time"
        )));
    }
    let account = account_creation_revision(&state.config, user).unwrap_or_default();
    overrides.push(Override { user: user.to_owned(), account, until, job: run.job_id() });
    run.set_config(&path(&[SECTION, name, "overrides"]), json!(overrides))?;
    Ok(json!({"name": name, "user": user, "until": until}))
}

async fn remove(run: Run) -> Result<Value, JobError> {
    let name = RemoveArgs::read(run.params()).name;
    run.depend_on(&path(&[SECTION]));
    find(&run.state(), name)?;
    run.remove_config(&path(&[SECTION, name]))?;
    Ok(Value::Null)
}

fn list(run: &Run) -> Value {
    let (state, now) = (run.state(), run.clock().now());
    let sees_all = state.can_see_all_jobs(run.caller());
    let permits = state.valid_user_permits(run.caller(), run.caller_and_time().now);
    let own = Vec::from_iter(permits.flat_map(|(_, permit)| &permit.paths));
    let is_seen = |freeze: &Freeze| {
        sees_all
            || freeze.team.is_none()
            || freeze.paths.iter().any(|at| own.iter().any(|it| overlap(it, at)))
    };
    let freezes = state.config.parse_children::<Freeze>(&[SECTION]).filter(|it| is_seen(&it.1));
    let rows = freezes.map(|(name, mut freeze)| {
        freeze.paths.retain(|frozen| sees_all || own.iter().any(|it| overlap(it, frozen)));
        let overrides = freeze.overrides.iter().filter(|it| now < it.until);
        let overrides =
            overrides.map(|it| json!({"user": it.user, "until": it.until, "job": it.job}));
        let mut row = json!({
            "name": name, "by": freeze.by, "reason": freeze.reason, "from": freeze.from,
            "until": freeze.until, "active": freeze.is_active(now), "jobs": freeze.jobs,
            "group": freeze.group, "overrides": Vec::from_iter(overrides),
        });
        if let Some(team) = freeze.team {
            row["team"] = team.into();
        }
        if sees_all || !freeze.paths.is_empty() {
            row["paths"] = json!(freeze.paths);
        }
        row
    });
    rows.collect()
}
