//! The parameters of the jobs with several paths, as the rules for permits and approvals read them.

use super::secret_answers;
use crate::framework::params::{Strings, params};
use serde_json::Value;
use tiebeam_core::ConfigPath;
use tiebeam_core::job::declaration::Params;

pub(crate) const JOB: &str = "config_change";
pub(crate) const MOVE: &str = "config_move";

params! { struct Args<'a> {
    /// the new value of each path
    set: Option<&'a Params> = optional(Dict);
    /// the paths to delete
    delete: Strings<'a> = optional(Lines);
    /// for each path, the expected revision of the last change at or below it, or 0 if the path
    /// must not exist
    expect: Option<&'a Params> = optional(Dict);
    secrets: Strings<'a> = secret_answers::Args::secrets;
    plain: Strings<'a> = secret_answers::Args::plain;
}}

params! { struct MoveArgs {
    /// the path to rename, below `app`
    from: ConfigPath = mandatory(Path);
    /// its new path, which must not exist yet
    to: ConfigPath = mandatory(Path);
}}

/// Each path of a call of [`JOB`] or [`MOVE`], with the job that a permit must allow on it.
pub(crate) fn rights(job: &str, params: &Params) -> Vec<(&'static str, ConfigPath)> {
    if job != MOVE {
        return Args::read(params).rights();
    }
    let MoveArgs { from, to } = MoveArgs::read(params);
    vec![("config_get", from.clone()), ("config_delete", from), ("config_set", to)]
}

/// A text that is no path gives the root, which no permit or free path covers.
fn parse(text: &str) -> ConfigPath {
    ConfigPath::parse(text).unwrap_or_default()
}

impl<'a> Args<'a> {
    pub fn values(&self) -> Vec<(ConfigPath, &'a Value)> {
        self.set.into_iter().flatten().map(|(path, value)| (parse(path), value)).collect()
    }

    pub fn deleted(&self) -> Vec<ConfigPath> {
        self.delete.iter().map(parse).collect()
    }

    pub fn conditions(&self) -> Vec<(ConfigPath, &'a Value)> {
        self.expect.into_iter().flatten().map(|(path, revision)| (parse(path), revision)).collect()
    }

    pub fn written(&self) -> Vec<ConfigPath> {
        self.values().into_iter().map(|(path, _)| path).chain(self.deleted()).collect()
    }

    /// Each path, with the job that a permit must allow on it.
    pub fn rights(&self) -> Vec<(&'static str, ConfigPath)> {
        let set = self.values().into_iter().map(|(path, _)| ("config_set", path));
        let delete = self.deleted().into_iter().map(|path| ("config_delete", path));
        let expect = self.conditions().into_iter().map(|(path, _)| ("config_get", path));
        set.chain(delete).chain(expect).collect()
    }
}
