//! The permits in a diff, and the way back from such a change. Permits have no names and lie
//! outside the configuration, so they are compared by content.

use super::template_changes::with_config;
use crate::framework::error::list_some;
use crate::reader::TimelineScanFilter;
use crate::{JobError, Run};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use tiebeam_core::State;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::config::path::path;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::path::covers;
use tiebeam_proto::record::{Change, ChangeOp, JobRecord};
use tiebeam_proto::whole_floats::parse_record;

/// The first name of such a change's path, and the lock of the jobs that make it.
pub(crate) const SECTION: &str = "permits";
/// The jobs that change permits together with the configuration.
const JOBS: [&str; 2] = ["cluster_apply", "config_undo"];

/// Entries by their text, which sorts them.
pub(crate) type Entries = BTreeMap<String, Value>;

fn text_of(fields: &Value) -> String {
    format!("{} {fields}", fields["to"].as_str().unwrap_or_default())
}

pub(crate) fn entry(permit: &Permit) -> (String, Value) {
    let mut fields = json!({"to": permit.to, "may": BTreeSet::from_iter(&permit.may)});
    for (key, list) in [("devices", &permit.devices), ("paths", &permit.paths)] {
        if !list.is_empty() {
            fields[key] = json!(BTreeSet::from_iter(list));
        }
    }
    if !permit.r#where.is_empty() {
        fields["where"] = json!(permit.r#where);
    }
    if permit.reveal {
        fields["reveal"] = json!(true);
    }
    if permit.free {
        fields["free"] = json!(true);
    }
    if let Some(bytes) = permit.bytes_max {
        fields["bytes_max"] = json!(bytes);
    }
    (text_of(&fields), fields)
}

/// The permits that end neither by time nor by use, and whose holder is there.
pub(crate) fn lasting(state: &State) -> impl Iterator<Item = (&u64, &Permit)> {
    state.permits.issued.iter().filter(|(_, permit)| {
        permit.expires_us.is_none()
            && permit.uses.is_none()
            && state.config.get_by_segments(&permit.holder_config_path()).is_some()
            && state.keeps_permit(permit)
    })
}

pub(crate) fn entries(state: &State) -> Entries {
    lasting(state).map(|(_, permit)| entry(permit)).collect()
}

fn holder_path(fields: &Value) -> String {
    path(&[SECTION, fields["to"].as_str().unwrap_or_default()]).to_string()
}

/// Adds one change to the job's diff for each holder whose permits differ in `after`.
pub(crate) fn show(run: &Run, after: &State) {
    let mut by_holder = BTreeMap::<String, [Vec<Value>; 2]>::new();
    for (side, entries) in [entries(&run.state()), entries(after)].into_iter().enumerate() {
        for fields in entries.into_values() {
            by_holder.entry(holder_path(&fields)).or_default()[side].push(fields);
        }
    }
    for (path, [old, new]) in by_holder.into_iter().filter(|(_, [old, new])| old != new) {
        let op = match (old.is_empty(), new.is_empty()) {
            (true, _) => ChangeOp::Add,
            (_, true) => ChangeOp::Remove,
            _ => ChangeOp::Replace,
        };
        let [old, value] = [old, new].map(|list| (!list.is_empty()).then(|| json!(list)));
        let change = Box::new(Change { op, path, old, value });
        run.add_state_write(PlannedStateWrite::Shown { change });
    }
}

/// The changes of permits that a job has made. Only its output has them.
pub(crate) fn of_record(record: &JobRecord) -> Vec<Change> {
    let output = record.result.result_output.as_deref().filter(|_| JOBS.contains(&&*record.name));
    let diff = output.and_then(|it| it.get("changes").unwrap_or(it).as_array());
    let is_of_permits = |it: &&Value| it["path"].as_str().is_some_and(|at| covers(SECTION, at));
    let changes = diff.into_iter().flatten().filter(is_of_permits);
    changes.filter_map(|it| Change::deserialize(it).ok()).collect()
}

fn sides(change: &Change) -> [Entries; 2] {
    [&change.old, &change.value].map(|side| {
        let all = side.as_ref().and_then(Value::as_array).into_iter().flatten();
        all.map(|fields| (text_of(fields), fields.clone())).collect()
    })
}

fn entries_at(all: &Entries, path: &str) -> Entries {
    let own = all.iter().filter(|(_, fields)| holder_path(fields) == path);
    own.map(|(text, fields)| (text.clone(), fields.clone())).collect()
}

/// Issues a permit with the checks of `permit_issue`, and adds it to `state`.
async fn issue(run: &Run, state: &mut State, fields: &Value) -> Result<(), JobError> {
    let job = crate::find_job("permit_issue").expect("it is in the catalogue");
    let given = fields.as_object().cloned().unwrap_or_default();
    let nested = run.fork(run.caller(), check_params(&job.declaration, &given)?, state.clone());
    (job.run)(nested.clone()).await?;
    let (writes, warnings) = nested.take_writes_and_warnings();
    warnings.into_iter().for_each(|warning| run.warn(warning));
    for write in writes {
        if let PlannedStateWrite::Permit { id, permit } = &write {
            state.permits.issued.insert(*id, Permit::clone(permit));
            state.permits.last = *id;
        }
        run.add_state_write(write);
    }
    Ok(())
}

/// Revokes what these changes have issued, and issues what they have revoked. The job's changes of
/// users must be made by then. Returns whether there was anything to do.
pub(crate) async fn take_back(run: &Run, changes: &[Change]) -> Result<bool, JobError> {
    let present = entries(&run.state());
    let mut state = with_config(&run.state(), run.config());
    let mut has_changed = false;
    for change in changes {
        let ([old, new], now) = (sides(change), entries_at(&present, &change.path));
        let issued = Vec::from_iter(new.keys().filter(|it| !old.contains_key(*it)));
        let is_due = |text: &String| !new.contains_key(text) && !now.contains_key(text);
        let revoked = Vec::from_iter(old.iter().filter(|(text, _)| is_due(text)));
        // Somebody has ended or replaced such a permit. An older one must not undo that, and the
        // replacement may allow what the undo is to take away.
        let has_successor = now.keys().any(|it| !old.contains_key(it) && !new.contains_key(it));
        if issued.iter().any(|it| !now.contains_key(*it)) && (has_successor || !revoked.is_empty())
        {
            return Err(JobError::Conflict(format!("{} was changed again since", change.path)));
        }
        for text in issued {
            let before = run.state();
            if let Some((&id, _)) = lasting(&before).find(|(_, it)| entry(it).0 == *text) {
                state.permits.issued.remove(&id);
                run.add_state_write(PlannedStateWrite::PermitRevoke { id });
                has_changed = true;
            }
        }
        for (_, fields) in revoked {
            issue(run, &mut state, fields).await.map_err(|why| {
                JobError::Failed(format!("{} cannot be issued again: {why}", change.path))
            })?;
            has_changed = true;
        }
    }
    show(run, &state);
    Ok(has_changed)
}

/// Names the holders whose permits a definition or an undo has changed after this revision, and
/// that differ by that.
pub(crate) async fn describe_changed_since(
    run: &Run,
    revision: u64,
) -> Result<Option<String>, JobError> {
    let present = entries(&run.state());
    if run.state().permits.last == 0 {
        return Ok(None);
    }
    let since = run.history().record_of_revision(revision)?.and_then(|it| it.stages.submitted);
    let holders = run.clone().run_history_scan(move |_, history| {
        let mut records = Vec::new();
        for name in JOBS {
            let filter =
                TimelineScanFilter { name: Some(name.into()), since, ..Default::default() };
            history.scan_records(&filter, None, &mut |found| {
                let record = parse_record(found.canonical);
                let later = record.filter(|it| it.scheduling.base_revision >= revision);
                records.extend(later.map(|it| (it.stages.finished, of_record(&it))));
                ControlFlow::Continue(())
            })?;
        }
        records.sort_by_key(|(finished, _)| std::cmp::Reverse(*finished));
        let changes = records.iter().flat_map(|(_, changes)| changes);
        let mut oldest = BTreeMap::from_iter(changes.map(|it| (&it.path, it)));
        oldest.retain(|path, change| sides(change)[0] != entries_at(&present, path));
        Ok(json!(Vec::from_iter(oldest.into_keys())))
    });
    let holders = Vec::<String>::deserialize(holders.await?).unwrap_or_default();
    Ok((!holders.is_empty()).then(|| {
        let holders = list_some(&holders, 20);
        format!("{holders}: permits are not rolled back; undo the definition's job, or apply it")
    }))
}
