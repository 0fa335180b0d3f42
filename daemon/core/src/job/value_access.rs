//! The values below `app` that a call touches. Its rights, locks and secrets follow from them.

use crate::ConfigPath;
use serde_json::Value;

#[derive(Default)]
pub struct ValueAccess<'a> {
    /// The paths that get a value, each with that value if the call gives it.
    pub set: Vec<(ConfigPath, Option<&'a Value>)>,
    pub delete: Vec<ConfigPath>,
    pub read: Vec<ConfigPath>,
    /// The parameter that holds the given values.
    pub param: &'static str,
    /// Whether the given values are merged into the stored ones, which is a right of its own.
    pub merges: bool,
    /// Whether a null among the given values deletes its key.
    pub null_removes: bool,
}

impl<'a> ValueAccess<'a> {
    /// For a job with the parameters `path` and `value`.
    pub fn setting(path: ConfigPath, value: Option<&'a Value>) -> ValueAccess<'a> {
        ValueAccess { set: vec![(path, value)], param: "value", ..ValueAccess::default() }
    }

    pub fn given(&self) -> Vec<(ConfigPath, &'a Value)> {
        self.set.iter().filter_map(|(path, value)| Some((path.clone(), (*value)?))).collect()
    }

    pub fn written(&self) -> impl Iterator<Item = &ConfigPath> {
        self.set.iter().map(|(path, _)| path).chain(&self.delete)
    }

    /// The entry of a permit's `may` that the paths of `set` need.
    pub fn right_to_set(&self) -> &'static str {
        if self.merges { "config_merge" } else { "config_set" }
    }

    /// Each path, with the entry of `may` that it needs.
    pub fn rights(&self) -> impl Iterator<Item = (&'static str, &ConfigPath)> {
        let set = self.set.iter().map(|(path, _)| (self.right_to_set(), path));
        let delete = self.delete.iter().map(|path| ("config_delete", path));
        set.chain(delete).chain(self.read.iter().map(|path| ("config_get", path)))
    }
}
