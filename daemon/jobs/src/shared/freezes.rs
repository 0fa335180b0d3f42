//! The rule of change freezes: a job is declined if it begins during a freeze, and is frozen by
//! name or changes a frozen value.
//!
//! The rule reads the job's own State and start time, so a new master comes to the same verdict. It
//! adds nothing to the job's reads or locks.

use super::ways_back;
use crate::{JobError, Run};
use serde::Deserialize;
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::config::tree::TreeNode;
use tiebeam_core::freezes::{Freeze, SECTION, WAYS_BACK};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_proto::keys::FREEZE_OUTPUT;
use tiebeam_proto::path::{covers, overlap, unescape};
use tiebeam_proto::record::Change;
use tiebeam_proto::time::Time;
use tiebeam_proto::{FailureCause, Kind};

pub const JOB_PREFIX: &str = "cluster_freeze_";

/// What a freeze is asked about.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    Job(&'a str),
    Changes(&'a [Change]),
}

/// A freeze, and the job or path that it forbids.
struct Hit {
    name: String,
    freeze: Freeze,
    what: String,
}

impl Hit {
    fn message(&self) -> String {
        let Hit { name, freeze: Freeze { by, reason, until, .. }, what } = self;
        let until = until.to_rfc3339()[..16].replace('T', " ");
        format!("{by} has frozen {what} until {until} UTC ({name}, {reason:?})")
    }
}

/// The path of a change, or the frozen path below it if the change adds or removes a whole map.
fn changed_path(change: &Change, frozen: &str) -> Option<String> {
    if covers(frozen, &change.path) {
        return Some(change.path.clone());
    }
    let below = frozen.strip_prefix(&change.path)?.strip_prefix('/')?;
    let has_it = |side: &Value| {
        below.split('/').try_fold(side, |value, name| value.get(&*unescape(name))).is_some()
    };
    change.old.iter().chain(&change.value).any(has_it).then(|| frozen.to_owned())
}

/// The freezes that forbid the subject at this time. Every change asks this, so an entry is parsed
/// only after its list has matched.
fn hits(state: &State, subject: Subject<'_>, time: Time) -> Vec<Hit> {
    let (field, changes) = match subject {
        Subject::Job(_) => ("jobs", &[][..]),
        Subject::Changes(changes) => ("paths", changes),
    };
    let forbids = |listed: &str| match subject {
        Subject::Job(job) => (job == listed).then(|| job.to_owned()),
        Subject::Changes(_) => {
            let mut near = changes.iter().filter(|change| overlap(&change.path, listed));
            near.find_map(|change| changed_path(change, listed))
        }
    };
    let hits = state.config.children(&[SECTION]).filter_map(|(name, entry)| {
        let listed = entry.leaf_child_value(field)?.as_array()?;
        let what = listed.iter().filter_map(Value::as_str).find_map(forbids)?;
        let freeze = entry.parse::<Freeze>().filter(|freeze| freeze.is_active(time))?;
        Some(Hit { name: name.to_string(), freeze, what })
    });
    hits.collect()
}

/// The message of the first freeze that forbids one of the subjects, that the user has not
/// overridden, and that the call does not pass.
pub fn refusal(
    state: &State,
    subjects: &[Subject<'_>],
    (user, time): (&str, Time),
    passes: impl Fn(&Freeze) -> bool,
) -> Option<String> {
    let mut hits = subjects.iter().flat_map(|subject| hits(state, *subject, time));
    let hit =
        hits.find(|it| it.freeze.override_for(state, user, time).is_none() && !passes(&it.freeze));
    hit.map(|hit| hit.message())
}

/// Runs before the job's function.
pub(crate) fn check_job(job: &Declaration, run: &Run, dry_run: bool) -> Result<(), JobError> {
    let Some(begun) = start_during_freeze(job, run) else { return Ok(()) };
    if super::line_readers::is_reader(&run.state().config, job.name, run.params()) {
        return Ok(());
    }
    decide(job, run, Subject::Job(job.name), begun, dry_run)
}

/// Runs after the job's function, because only the diff says what a merge or a plug-in changes.
pub(crate) fn check_changes(job: &Declaration, run: &Run, dry_run: bool) -> Result<(), JobError> {
    let Some(begun) = start_during_freeze(job, run) else { return Ok(()) };
    decide(job, run, Subject::Changes(&run.config_changes()), begun, dry_run)
}

/// The job's start time, if a freeze holds then and can apply to such a job. A freeze is also
/// stored before and after its period, and must then not make each change compute its diff.
fn start_during_freeze(job: &Declaration, run: &Run) -> Option<Time> {
    let state = run.state();
    let mut entries = state.config.children(&[SECTION]).peekable();
    if job.kind == Kind::Read || run.is_follow_up || entries.peek().is_none() {
        return None;
    }
    let scheduled = run.environment().own_job().and_then(|job| job.record.stages.scheduled);
    let begun = scheduled.unwrap_or_else(|| run.clock().now());
    let period = |entry: &TreeNode| {
        let time = |key| Time::deserialize(entry.leaf_child_value(key)?).ok();
        Some(time("from")?..time("until")?)
    };
    entries.filter_map(|(_, entry)| period(entry)).any(|it| it.contains(&begun)).then_some(begun)
}

fn decide(
    job: &Declaration,
    run: &Run,
    subject: Subject<'_>,
    begun: Time,
    dry_run: bool,
) -> Result<(), JobError> {
    let state = run.state();
    let mut warnings = Vec::new();
    let changes = if let Subject::Changes(changes) = subject { changes } else { &[] };
    let call = (job.name, run.params());
    for hit in hits(&state, subject, begun) {
        let Hit { name, freeze, what } = &hit;
        warnings.push(if ways_back::passes(&state, run.history(), call, freeze, changes) {
            format!("{what} is frozen ({name}), but an undo passes")
        } else if let Some(id) = hit.freeze.override_for(&state, run.caller(), begun) {
            format!("this passes the freeze {name} by the override {id}")
        } else if dry_run {
            format!("{}; until then, this job is declined", hit.message())
        } else {
            let output = Some(json!({FREEZE_OUTPUT: name, "until": freeze.until}));
            let mut text = hit.message();
            if WAYS_BACK.contains(&job.name) {
                text += "; this would bring back a change that was taken back before the freeze";
            }
            return Err(JobError::Caused { cause: FailureCause::Frozen, text, output });
        });
    }
    warnings.into_iter().for_each(|text| run.warn_once(text));
    Ok(())
}
