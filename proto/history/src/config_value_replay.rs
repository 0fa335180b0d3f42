//! Reconstructs the value at one path of the configuration from the changes in a bundle.

use serde_json::{Map, Value};
use tiebeam_proto::path::unescape;
use tiebeam_proto::record::Change;
use tiebeam_proto::timeline::answers::touches;

/// The value at one config path, reconstructed from the config changes that have been replayed so
/// far.
#[derive(Clone, Debug)]
pub struct ReconstructedConfigValue<'a> {
    path: &'a str,
    pub value: Option<Value>,
    /// Whether a replayed change has set or removed the entire value. If not, `value` may lack keys
    /// that were written before the first replayed change.
    pub is_complete: bool,
}

impl<'a> ReconstructedConfigValue<'a> {
    pub fn new(path: &'a str) -> ReconstructedConfigValue<'a> {
        ReconstructedConfigValue { path, value: None, is_complete: false }
    }

    /// Applies the next change, in the order of revisions.
    pub fn apply(&mut self, change: &Change) {
        if !touches(change, self.path) {
            return;
        }
        if let Some(below) = self.path.strip_prefix(&change.path) {
            let member = |value, name: String| Value::as_object(value)?.get(&name);
            self.value =
                change.value.as_ref().and_then(|all| names(below).try_fold(all, member)).cloned();
            self.is_complete = true;
            return;
        }
        let mut names = Vec::from_iter(names(&change.path[self.path.len()..]));
        let Some(last) = names.pop() else { return };
        let mut parent = as_map(self.value.get_or_insert_default());
        for name in names {
            parent = as_map(parent.entry(name).or_insert(Value::Null));
        }
        match &change.value {
            Some(value) => parent.insert(last, value.clone()),
            None => parent.remove(&last),
        };
    }
}

/// The unescaped names in a part of a path.
fn names(path: &str) -> impl Iterator<Item = String> {
    let names = path.split('/').filter(|name| !name.is_empty());
    names.map(|name| unescape(name).into_owned())
}

/// The value as a map. Anything else is replaced by an empty one.
fn as_map(value: &mut Value) -> &mut Map<String, Value> {
    match value {
        Value::Object(map) => map,
        other => {
            *other = Value::Object(Map::new());
            as_map(other)
        }
    }
}
