//! Describes a job's changes and parameters in words. The console's lists show these instead of
//! truncated JSON.

use serde_json::Value;
use tiebeam_core::ConfigPath;
use tiebeam_proto::record::{Change, ChangeOp, JobRecord};
use tiebeam_proto::timeline::rows;
use tiebeam_proto::timeline::rows::ellipsize;

const LISTED_MAX: usize = 3;
const VALUE_CHARS_MAX: usize = 60;
/// The parameters that are left out of a job's summary, because the `target` field of the job's row
/// already shows them.
const TARGET_PARAMS: [&str; 5] = ["devices", "device", "db_name", "path", "name"];

pub(crate) fn describe_changes(changes: &[Change]) -> String {
    let mut phrases = Vec::from_iter(changes.iter().take(LISTED_MAX).map(describe_change));
    phrases.extend(
        (changes.len() > LISTED_MAX).then(|| format!("{} more", changes.len() - LISTED_MAX)),
    );
    phrases.join("; ")
}

/// Narrows an addition to the value that the user set, by descending through maps that have a
/// single entry. The history records an addition at the topmost config path that it created.
fn narrow_addition_to_leaf(change: &Change) -> Change {
    let mut change = change.clone();
    while let (ChangeOp::Add, Some(Value::Object(map))) = (change.op, &change.value)
        && let [(name, value)] = Vec::from_iter(map)[..]
        && name != "secret"
    {
        let path = ConfigPath::from_unchecked(&change.path).child(name).as_str().to_owned();
        change = Change { path, value: Some(value.clone()), op: ChangeOp::Add, old: None };
    }
    change
}

fn describe_change(change: &Change) -> String {
    let change = &narrow_addition_to_leaf(change);
    let is_scalar = |value: &Value| !value.is_object() && !value.is_array();
    if change.old.iter().chain(&change.value).all(is_scalar) {
        return rows::change(change);
    }
    let path = &change.path;
    match (change.op, change.value.as_ref().and_then(describe_value)) {
        (ChangeOp::Remove, _) => format!("removed {path}"),
        (_, Some(value)) => format!("set {path} to {value}"),
        (ChangeOp::Add, None) => format!("added {path}"),
        (ChangeOp::Replace, None) => format!("changed {path}"),
    }
}

pub(crate) fn describe_params(record: &JobRecord) -> String {
    let own = record.parameters.iter().filter(|(name, _)| !TARGET_PARAMS.contains(&name.as_str()));
    let phrases =
        own.filter_map(|(name, value)| Some(format!("{name}: {}", describe_value(value)?)));
    Vec::from_iter(phrases.take(LISTED_MAX)).join("; ")
}

/// Spells out a scalar or a list of scalars. Returns `None` for a value that needs JSON.
fn describe_value(value: &Value) -> Option<String> {
    let text = match value {
        Value::Object(_) => return None,
        Value::Array(list) if list.is_empty() => "none".to_owned(),
        Value::Array(list) => {
            list.iter().map(describe_value).collect::<Option<Vec<_>>>()?.join(" ")
        }
        scalar => rows::shown(scalar),
    };
    Some(ellipsize(&text, VALUE_CHARS_MAX))
}
