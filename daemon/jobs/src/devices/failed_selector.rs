//! The selector `failed:JOB`: the devices on which a job did not succeed.

use super::access_rights::visible_registry;
use super::shared_params::DEVICES;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_devices::hostlist::{self, compress_names};
use tiebeam_devices::selector::{failed_job, split_selectors};
use tiebeam_proto::error::shown;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::record::{JobRecord, Mode};
use tiebeam_proto::{Outcome, RpcError};

#[derive(Default)]
pub struct Failures {
    /// The devices that have failed, were never begun, or were declined but not put aside.
    pub failed: BTreeSet<String>,
    /// A retry could act twice on these.
    pub unknown: BTreeSet<String>,
}

impl Failures {
    pub(super) fn of_action(output: &Value) -> Failures {
        let mut found = Failures::default();
        for (name, row) in output.as_object().into_iter().flatten() {
            if row["result"] == Outcome::Indeterminate.name() || row["may_still_run"] == true {
                found.unknown.insert(name.clone());
            } else if row["result"] != Outcome::Ok.name() && row["put_aside"] != true {
                found.failed.insert(name.clone());
            }
        }
        found
    }

    fn of_update(output: &Value) -> Failures {
        let with = |results: &[&str]| {
            let rows = output["rows"].as_array().into_iter().flatten();
            let rows = rows.filter(|row| results.iter().any(|it| row["result"] == *it));
            let names = rows.filter_map(|row| hostlist::expand(row["devices"].as_str()?).ok());
            BTreeSet::from_iter(names.flatten())
        };
        let mut failed = with(&["failed", "declined", "not_run"]);
        failed.extend(output["held"].as_object().into_iter().flat_map(|it| it.keys().cloned()));
        let unknown = with(&["unknown", "running"]);
        Failures { failed: &failed - &unknown, unknown }
    }

    /// # Errors
    /// What keeps the job from having such a list, as the end of a sentence.
    pub fn of(record: &JobRecord) -> Result<Failures, &'static str> {
        let outcome = record.outcome.ok_or("has not ended")?;
        let output = record.result.result_output.as_deref().filter(|it| it.is_object());
        match (&*record.name, output) {
            _ if record.mode == Mode::DryRun => Err("is a dry run"),
            ("firmware_update", Some(output)) if output["held"].is_object() => {
                Ok(Failures::of_update(output))
            }
            ("firmware_update", _) if outcome == Outcome::Ok => Err("is only a plan"),
            ("device_power" | "device_reboot" | "device_run", Some(output)) => {
                let mut found = Failures::of_action(output);
                if outcome == Outcome::Indeterminate && found.unknown.is_empty() {
                    found.unknown = std::mem::take(&mut found.failed);
                }
                Ok(found)
            }
            _ => Err("has no result for each device"),
        }
    }
}

/// The unchecked selectors of a call that may have `failed:JOB`.
fn selectors(job: &Declaration, params: &Params) -> Option<Vec<String>> {
    let given =
        params.get(DEVICES.name).filter(|_| job.plugin.is_none() && job.name != "permit_issue")?;
    let items = one_or_many(given);
    items.iter().map(|item| item.as_str().map(str::to_owned)).collect()
}

/// Replaces each `failed:JOB` in a call's `devices` by names, and returns warnings. `find` gives
/// only the jobs that the caller may see.
///
/// # Errors
/// A job has no list of failures, or nothing is selected.
pub fn resolve(
    state: &State,
    caller: Caller<'_>,
    (job, params): (&Declaration, &mut Params),
    find: impl Fn(&str) -> Option<Arc<JobRecord>>,
) -> Result<Vec<String>, RpcError> {
    let lists = selectors(job, params).unwrap_or_default();
    let wanted = BTreeSet::from_iter(
        split_selectors(&lists).filter_map(|it| Some((failed_job(it)?, it.starts_with('!')))),
    );
    let invalid = |text: String| RpcError::invalid(DEVICES.name, text);
    match wanted.len() {
        0 => return Ok(Vec::new()),
        1..=16 => {}
        _ => return Err(invalid("give `failed:JOB` for 16 jobs at most".to_owned())),
    }
    let registry = visible_registry(state, caller);
    let others = split_selectors(&lists).filter(|item| failed_job(item).is_none());
    let mut items = Vec::from_iter(others.map(str::to_owned));
    let mut warnings = Vec::new();
    for (id, is_negated) in wanted {
        let record = find(id).ok_or_else(|| invalid(format!("there is no job {}", shown(id))))?;
        let Failures { failed, unknown } = Failures::of(&record)
            .map_err(|why| invalid(format!("job {id} {why}, so `failed:` cannot use it")))?;
        let is_there = |name: &&String| registry.devices.contains_key(*name);
        let mut warn = |names: String, why: &str| {
            warnings.extend((!names.is_empty()).then(|| format!("{names:.300}: left out, {why}")));
        };
        let why = format!("because the outcome in job {id} is unknown");
        warn(compress_names(unknown.iter().map(String::as_str)), &why);
        if is_negated {
            items.extend(failed.union(&unknown).filter(is_there).map(|name| format!("!{name}")));
        } else {
            let gone = failed.iter().filter(|name| !is_there(name)).map(String::as_str);
            warn(compress_names(gone), "because you have no such device any more");
            items.extend(failed.iter().filter(is_there).cloned());
        }
    }
    if items.iter().all(|item| item.starts_with('!')) {
        warnings.insert(0, "no device is selected".to_owned());
        return Err(
            invalid(warnings.join("; ")).hint("name some devices, or put `all` before a `!`")
        );
    }
    // One name would count as the caller's own choice, even of a machine that is put aside.
    if let [only] = &items[..] {
        items.push(only.clone());
    }
    params.insert(DEVICES.name.to_owned(), items.into());
    Ok(warnings)
}
