//! Hides from a permit's holder the values that were stored in clear at a path which is a secret
//! now.

use crate::Run;
use crate::shared::app_config_writes::{secret_paths, value_at};
use crate::shared::config_path_permits::paths_revealable_by;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::declaration::Caller;
use tiebeam_core::saved_plans::is_redacted_secret;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::canonical;
use tiebeam_proto::record::{Change, JobRecord};
use tiebeam_proto::whole_floats::parse_record;

/// Whether `config_get` withholds a part of this value from some callers. Otherwise all who may
/// read `at` get the same answer.
pub fn has_withheld_part(config: &ConfigTree, at: &ConfigPath, value: &Value) -> bool {
    let secrets = secret_paths(config, at, value);
    secrets.iter().filter_map(|it| value_at(value, at, it)).any(|part| !is_redacted_secret(part))
}

pub struct Redactor {
    config: ConfigTree,
    /// The paths whose old values the caller may read.
    open: BTreeSet<ConfigPath>,
}

impl Redactor {
    pub(crate) fn new(run: &Run) -> Redactor {
        Redactor::of(&run.state(), run.caller_and_time())
    }

    pub fn of(state: &State, caller: Caller<'_>) -> Redactor {
        let open = match state.can_see_all_jobs(caller.user) {
            true => [ConfigPath::root()].into(),
            false => paths_revealable_by(state, caller),
        };
        Redactor { config: state.config.clone(), open }
    }

    pub(crate) fn redact(&self, at: &ConfigPath, value: &mut Value) {
        if at.is_within(&self.open) {
            return;
        }
        for secret in secret_paths(&self.config, at, value) {
            let mut names = secret.segments().skip(at.depth());
            if let Some(part) = names.try_fold(&mut *value, |map, name| map.get_mut(&*name))
                && !is_redacted_secret(part)
                && part.get("$secret").is_none()
                && !secret.is_within(&self.open)
            {
                *part = json!({"secret": "withheld"});
            }
        }
    }

    pub(crate) fn redact_changes(&self, mut changes: Vec<Change>) -> Vec<Change> {
        for Change { path, old, value, .. } in &mut changes {
            let at = ConfigPath::from_unchecked(path);
            [old, value].into_iter().flatten().for_each(|value| self.redact(&at, value));
        }
        changes
    }

    /// A colleague's canonical record, as `viewer` may read it. `None` if that is all of it.
    pub fn redact_shared(&self, viewer: &Visibility, canonical: &[u8]) -> Option<Vec<u8>> {
        if viewer.sees_all || viewer.teams.is_empty() {
            return None;
        }
        let whole =
            json!(parse_record(canonical).filter(|it| !viewer.owns_job(&it.user, &it.job))?);
        let mut record = whole.clone();
        self.redact_parts(&mut record);
        if whole["name"] == "config_get"
            && let Some(path) = whole["parameters"]["path"].as_str()
            && let Some(value) = record.pointer_mut("/result/result_output")
        {
            self.redact(&ConfigPath::parse(path).unwrap_or_default(), value);
        }
        (record != whole).then(|| canonical::to_vec(&record))
    }

    /// The same for a record that is parsed already.
    pub fn shared_record(&self, viewer: &Visibility, record: Arc<JobRecord>) -> Arc<JobRecord> {
        if viewer.sees_all || viewer.owns_job(&record.user, &record.job) {
            return record;
        }
        let redacted = self.redact_shared(viewer, &canonical::of_sorted(&*record));
        redacted.and_then(|it| parse_record(&it)).map_or(record, Arc::new)
    }

    /// Parameters, diffs and outputs hold a value beside its `path`, or under its path as the key.
    fn redact_parts(&self, part: &mut Value) {
        let of_values =
            |path: &str| ConfigPath::parse(path).ok().filter(|it| it.section() == "app");
        let beside = part["path"].as_str().and_then(of_values);
        match part {
            Value::Array(items) => items.iter_mut().for_each(|item| self.redact_parts(item)),
            Value::Object(members) => {
                for (key, member) in members {
                    let is_value = ["old", "value"].contains(&key.as_str());
                    match beside.clone().filter(|_| is_value).or_else(|| of_values(key)) {
                        Some(at) => self.redact(&at, member),
                        None => self.redact_parts(member),
                    }
                }
            }
            _ => {}
        }
    }

    /// Reduces a job's record to its changes at or below `at`. If any change is dropped, the job's
    /// reason is dropped too, because it may describe other paths.
    pub(crate) fn restrict_to_path(
        &self,
        mut record: JobRecord,
        at: &ConfigPath,
    ) -> Option<JobRecord> {
        let changes = tiebeam_core::config::diff::changes_within(&record.change, at);
        if *changes != *record.change {
            record.reason = None;
        }
        record.change = self.redact_changes(changes).into();
        (!record.change.is_empty()).then_some(record)
    }
}
