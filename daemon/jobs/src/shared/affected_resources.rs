//! Reads from a job's record which devices, paths or database the job was about. Notifications and
//! the console's lists show this, so that nobody has to open the job to learn it.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_devices::hostlist;
use tiebeam_history::search_filter::is_value_job;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{Change, JobRecord, locked_device, written_path};
use tiebeam_proto::timeline::rows::ellipsize;

/// Maximum number of devices that are listed as affected by a job. This limit and the following
/// ones keep a notification small enough for chat services and syslog.
const DEVICES_MAX: usize = 1000;
const PATHS_MAX: usize = 20;
const PATHS_SHOWN: usize = 3;
const TEXT_CHARS_MAX: usize = 120;
const ERROR_CHARS_MAX: usize = 200;
/// The jobs whose output has an entry for each device.
const DEVICE_ACTIONS: [&str; 3] = ["device_power", "device_reboot", "device_run"];

/// The things that a job acted on, changed or tried to change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AffectedResources {
    /// The names of devices.
    pub devices: Vec<String>,
    /// The affected paths in the configuration or in a bucket. Changes to device entries are listed
    /// in `devices` instead.
    pub paths: Vec<String>,
    pub database: Option<String>,
    /// The devices as a host list, or else the selectors that the caller gave.
    device_text: Option<String>,
    nodes: BTreeSet<u32>,
    name_param: Option<String>,
}

impl AffectedResources {
    pub fn from_record(record: &JobRecord) -> AffectedResources {
        let text_param = |name: &str| Some(record.parameters.get(name)?.as_str()?.to_owned());
        let selectors = device_selectors(record);
        let mut devices = devices_touched_by_job(record);
        if devices.is_empty() {
            devices = selectors.as_deref().map(plain_device_names).unwrap_or_default();
        }
        let host_list = hostlist::compress_names(devices.iter().map(String::as_str));
        let commands = record.commands.iter().filter(|command| command.name != "config_change");
        AffectedResources {
            devices: devices.into_iter().take(DEVICES_MAX).collect(),
            paths: changed_paths(record, text_param("path").or_else(|| first_changed_lock(record))),
            database: text_param("db_name"),
            device_text: Some(host_list).filter(|list| !list.is_empty()).or(selectors),
            nodes: commands.map(|command| command.node).collect(),
            name_param: text_param("name"),
        }
    }

    /// One short line, such as `web-[01-04]` or `app/web/port`.
    pub fn describe(&self) -> Option<String> {
        let text = self.device_text.clone().or_else(|| self.database.clone());
        let text = text.or_else(|| self.describe_paths()).or_else(|| self.name_param.clone());
        text.or_else(|| self.describe_nodes()).map(|text| ellipsize(&text, TEXT_CHARS_MAX))
    }

    fn describe_paths(&self) -> Option<String> {
        let shown = self.paths.get(..PATHS_SHOWN).unwrap_or(&self.paths).join(", ");
        let more = if self.paths.len() > PATHS_SHOWN { " and more" } else { "" };
        (!shown.is_empty()).then(|| shown + more)
    }

    fn describe_nodes(&self) -> Option<String> {
        let nodes = Vec::from_iter(self.nodes.iter().copied());
        (!nodes.is_empty()).then(|| super::node_selector::format_nodes(&nodes))
    }
}

/// The parameters of `config_change` may be hidden as a secret, so its locks name its paths.
fn first_changed_lock(record: &JobRecord) -> Option<String> {
    if !is_value_job(&record.name) || record.parameters.contains_key("path") {
        return None;
    }
    record.scheduling.locks.iter().find_map(|lock| written_path(lock)).map(str::to_owned)
}

fn device_selectors(record: &JobRecord) -> Option<String> {
    match record.parameters.get("devices").or(record.parameters.get("device"))? {
        Value::Array(list) => Some(Vec::from_iter(list.iter().filter_map(Value::as_str)).join(",")),
        other => other.as_str().map(str::to_owned),
    }
}

/// Expands device selectors that consist only of names and ranges, such as `web-[01-04]`, into
/// device names. Returns an empty set if any selector is of another kind.
fn plain_device_names(selectors: &str) -> BTreeSet<String> {
    let names = hostlist::expand(selectors).unwrap_or_default();
    let is_name = |name: &String| name != "all" && !name.contains([':', '=', '!', '*']);
    if names.iter().all(is_name) { names.into_iter().collect() } else { BTreeSet::new() }
}

/// The devices that the job locked, changed or reported on.
fn devices_touched_by_job(record: &JobRecord) -> BTreeSet<String> {
    let locked = record.scheduling.locks.iter().filter_map(|lock| locked_device(lock));
    let mut names = BTreeSet::from_iter(locked.map(str::to_owned));
    names.extend(record.change.iter().flat_map(changed_devices));
    let output = record.result.result_output.as_deref().unwrap_or(&Value::Null);
    if DEVICE_ACTIONS.contains(&&*record.name) {
        names.extend(map_keys(output));
    }
    if &*record.name == "firmware_update" {
        let rows = output["rows"].as_array().into_iter().flatten();
        let host_lists = rows.filter_map(|row| row["devices"].as_str());
        names.extend(host_lists.flat_map(|list| hostlist::expand(list).unwrap_or_default()));
    }
    names
}

fn map_keys(value: &Value) -> impl Iterator<Item = String> + '_ {
    value.as_object().into_iter().flat_map(|map| map.keys().cloned())
}

fn changed_devices(change: &Change) -> Vec<String> {
    match Vec::from_iter(change.path.split('/'))[..] {
        // Registering the first device creates the `devices` section, so the change has the
        // section's path and the device names are the keys of its value.
        ["devices"] => change.value.iter().chain(&change.old).flat_map(map_keys).collect(),
        ["devices", name, ..] => vec![name.to_owned()],
        _ => Vec::new(),
    }
}

/// The config paths that the job changed, or its parameter `path` if it changed nothing. If the job
/// had to create parents of `path`, the history records the change at the topmost new parent. This
/// function returns `path` for such a change.
fn changed_paths(record: &JobRecord, path_param: Option<String>) -> Vec<String> {
    let narrow = |change: &Change| match &path_param {
        Some(path) if path.starts_with(&format!("{}/", change.path)) => path.clone(),
        _ => sole_section_entry_path(change).unwrap_or_else(|| change.path.clone()),
    };
    let changes = record.change.iter().filter(|change| changed_devices(change).is_empty());
    let paths = Vec::from_iter(changes.take(PATHS_MAX).map(narrow));
    if paths.is_empty() { Vec::from_iter(path_param) } else { paths }
}

/// Returns the entry's path if the change sets a top-level config section to a single entry. Adding
/// a section's first entry creates the section, so that change is recorded under the section's
/// path.
fn sole_section_entry_path(change: &Change) -> Option<String> {
    let entries = change.value.as_ref().filter(|_| !change.path.contains('/'))?.as_object()?;
    let name = entries.keys().next().filter(|_| entries.len() == 1)?;
    Some(tiebeam_core::config::path::path(&[&change.path, name]).as_str().to_owned())
}

/// Whether the job is a `firmware_update` that made a plan, and updated nothing.
pub fn is_firmware_plan(record: &JobRecord) -> bool {
    &*record.name == "firmware_update"
        && record.outcome == Some(Outcome::Ok)
        && !super::saved_plan_records::applies_firmware_plan(&record.parameters)
}

/// Whether this is an internal job that only records state for another job, such as the hold
/// (reservation) on a machine during its update. A job that failed never counts as bookkeeping.
pub fn is_bookkeeping_job(record: &JobRecord) -> bool {
    let is_hold = ["device_claim", "device_return"].contains(&&*record.name);
    let is_backup_time = |change: &Change| change.path.ends_with("/backup_end_s");
    let notes_backup = &*record.name == "db_set" && record.change.iter().all(is_backup_time);
    record.request.is_internal()
        && record.outcome.is_none_or(|outcome| outcome == Outcome::Ok)
        && (is_hold || notes_backup)
}

/// Marks a job that nobody has started by hand. The rows of `what_happened` lack this mark, because
/// it would shift their columns in CSV.
pub fn mark_automatic(row: &mut Value, record: &JobRecord) {
    if record.request.is_internal() && record.request.peer.is_empty() {
        row["automatic"] = json!(true);
    }
}

/// Adds fields about the job to its row in a job list, if they apply. `target` and `devices` name
/// the things that the job affected. `planned` marks a job that only created a firmware update
/// plan, and `bookkeeping` marks an internal job that only recorded state for another job.
pub fn add_subject_fields(row: &mut Value, record: &JobRecord) {
    let subject = AffectedResources::from_record(record);
    if let Some(target) = subject.describe() {
        if subject.device_text.is_some() {
            row["devices"] = json!(target);
        }
        row["target"] = json!(target);
    }
    if is_firmware_plan(record) {
        row["planned"] = json!(true);
    }
    if is_bookkeeping_job(record) {
        row["bookkeeping"] = json!(true);
    }
}

/// The beginning of a job's error.
pub fn short_error(record: &JobRecord) -> Option<String> {
    let first_line = record.result.result_desc.as_deref()?.lines().next()?;
    Some(ellipsize(first_line, ERROR_CHARS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(name: &str, parameters: Value, more: Value) -> AffectedResources {
        let scheduling =
            json!({"base_revision": 1, "locks": [], "master": 11, "term": 1, "waited_us": 0});
        let record = json!({
            "format": 1, "job": "11.1", "kind": "act", "mode": "immediate", "name": name,
            "parameters": parameters, "request": {"path": "/", "peer": "", "protocol": "rest"},
            "scheduling": scheduling, "stages": {}, "user": "alice",
        });
        let record = tiebeam_core::config::tree::merge_patch(Some(record), &more);
        AffectedResources::from_record(&serde_json::from_value(record).unwrap())
    }

    #[test]
    fn a_job_is_described_by_its_most_specific_subject() {
        let output = |output: Value| json!({"result": {"result_code": 1, "result_output": output}});
        let added =
            |path: &str| json!({"change": [{"op": "add", "path": path, "value": {"a": 1}}]});
        let group = json!({"devices": ["group:web"]});
        let locked = json!({"scheduling": {"locks": ["write acts/n7"]}});
        let rows = output(json!({"rows": [{"devices": "n[1-2]"}, {"devices": "n3"}]}));
        for (name, parameters, more, described, device_count) in [
            ("device_power", group.clone(), json!({}), "group:web", 0),
            ("device_power", group.clone(), output(json!({"n1": {}, "n2": {}})), "n[1-2]", 2),
            ("device_power", json!({"devices": ["n[1-3]"]}), json!({}), "n[1-3]", 3),
            ("device_reboot", group, locked, "n7", 1),
            ("firmware_update", json!({"plan": "11.2"}), rows, "n[1-3]", 3),
            ("device_import", json!({}), added("devices"), "a", 1),
            ("config_set", json!({"path": "app/web/port"}), added("app/web"), "app/web/port", 0),
            ("config_set", json!({"path": "app/refused"}), json!({}), "app/refused", 0),
            ("config_merge", json!({"path": "app"}), added("app/web"), "app/web", 0),
            ("db_stop", json!({"db_name": "shop"}), added("databases/shop/x"), "shop", 0),
            ("feed_set", json!({"name": "a"}), added("feeds"), "feeds/a", 0),
            ("template_apply", json!({"name": "motd"}), json!({}), "motd", 0),
        ] {
            let found = subject(name, parameters, more);
            assert_eq!(found.describe().as_deref(), Some(described));
            assert_eq!(found.devices.len(), device_count, "{described}");
        }
        assert_eq!(subject("node_list", json!({}), json!({})).describe(), None);
    }
}
