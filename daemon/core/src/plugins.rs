//! Installed plug-ins, and the command line and locks of their jobs.
//!
//! The configuration entry `plugins/NAME` holds a plug-in's job declarations and its archive's
//! SHA-256. Every member can therefore list the jobs from its replicated state, and the diff of an
//! update shows any new rights.

use crate::bucket_files::FileDigestAndSize;
use crate::config::tree::ConfigTree;
use crate::file_digest::FileDigest;
use crate::job::declaration::Params;
use crate::job::path_lock::PathLock;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_proto::plugin::{PluginJob, PluginJobAccessMode};
use tiebeam_proto::{RpcError, placeholders};

pub const SECTION: &str = "plugins";
/// The maximum length of a parameter value that becomes part of a lock's path. The cost of a
/// conflict check is quadratic in the path's length.
const LOCK_VALUE_BYTES_MAX: usize = 255;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstalledPlugin {
    pub version: String,
    /// The archive's path in the bucket `plugins`.
    pub file: String,
    pub sha256: FileDigest,
    pub bytes: u64,
    pub jobs: BTreeMap<String, PluginJob>,
}

/// The version of a plug-in for which a call was admitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PluginVersionRef {
    pub name: String,
    pub version: String,
    pub sha256: FileDigest,
}

/// One job of one version of a plug-in.
#[derive(Debug)]
pub struct InstalledPluginJob {
    pub plugin: PluginVersionRef,
    pub archive_bytes: u64,
    pub name: String,
    pub spec: PluginJob,
}

pub fn plugin_entry(config: &ConfigTree, name: &str) -> Option<InstalledPlugin> {
    config.parse(&[SECTION, name])
}

pub fn plugin_names(config: &ConfigTree) -> Vec<String> {
    config.children(&[SECTION]).map(|(name, _)| name.to_string()).collect()
}

/// Reads only the digest and size of a plug-in's archive, which is cheaper than parsing the
/// plug-in's whole entry.
pub fn plugin_archive(config: &ConfigTree, name: &str) -> Option<FileDigestAndSize> {
    let entry = config.get_by_segments(&[SECTION, name])?;
    let sha256 = FileDigest::parse(entry.string_field("sha256")?)?;
    Some(FileDigestAndSize { sha256, bytes: entry.leaf_child_value("bytes")?.as_u64()? })
}

pub fn plugin_archives(config: &ConfigTree) -> Vec<FileDigestAndSize> {
    plugin_names(config).iter().filter_map(|name| plugin_archive(config, name)).collect()
}

impl InstalledPluginJob {
    /// Replaces the placeholders in `template` with parameter values. Returns `None` if the call
    /// omits one of those parameters.
    fn expand_placeholders(&self, template: &str, params: &Params) -> Option<String> {
        let value_of = |key: &str| {
            self.spec.params.iter().find(|param| param.name == key)?;
            Some(match params.get(key) {
                Some(Value::String(text)) => Ok(text.clone()),
                Some(other) => Ok(other.to_string()),
                None => Err(()),
            })
        };
        placeholders::expand(template, value_of).ok()
    }

    /// Builds the program's command line. An argument that refers to an omitted parameter is left
    /// out.
    ///
    /// # Errors
    /// A parameter's value would make an argument begin with `-`.
    pub fn build_command_line(&self, params: &Params) -> Result<Vec<String>, RpcError> {
        let mut arguments = Vec::new();
        for template in &self.spec.run {
            let Some(argument) = self.expand_placeholders(template, params) else { continue };
            if placeholders::causes_option_injection(template, &argument) {
                let name = template.trim_start_matches('{').split('}').next().unwrap_or_default();
                let why = "it may not begin with `-`, because the program would read an option";
                return Err(RpcError::invalid(name, why));
            }
            arguments.push(argument);
        }
        Ok(arguments)
    }

    /// Checks that the parameter values are safe to insert into the command line and into lock
    /// paths.
    ///
    /// # Errors
    /// A value is not among its choices or would begin an argument with `-`, or a value in a lock
    /// path is too long or has a control character.
    pub fn validate_param_values(&self, params: &Params) -> Result<(), RpcError> {
        for param in &self.spec.params {
            if params.get(&param.name).is_some_and(|value| !param.allows(value)) {
                let choices = Value::from(param.choices.clone());
                return Err(RpcError::invalid(&param.name, format!("give one of {choices}")));
            }
        }
        for name in params.keys() {
            let placeholder = format!("{{{name}}}");
            let is_in_lock = self.spec.locks.iter().flatten().any(|it| it.contains(&placeholder));
            let text = self
                .expand_placeholders(&placeholder, params)
                .filter(|_| is_in_lock)
                .unwrap_or_default();
            if text.len() > LOCK_VALUE_BYTES_MAX || text.contains(char::is_control) {
                return Err(RpcError::invalid(name, "it must be one line of 255 bytes at most"));
            }
        }
        self.build_command_line(params).map(drop)
    }

    /// Builds the job's locks from path templates that contain parameter placeholders. If the call
    /// omits a parameter, the path is cut off before that placeholder. A lock covers all paths
    /// below it, so the shorter path covers every value of the parameter.
    pub fn locks(&self, params: &Params) -> Vec<PathLock> {
        let plugin = &self.plugin.name;
        let by_default = (self.spec.kind == PluginJobAccessMode::Act).then(|| self.name.clone());
        let patterns = self.spec.locks.clone().unwrap_or_else(|| Vec::from_iter(by_default));
        let lock = |pattern: &String| {
            let names = pattern.split('/').map_while(|name| self.expand_placeholders(name, params));
            let names = names.filter(|name| !name.is_empty());
            PathLock::write(names.fold(format!("plugin/{plugin}"), |path, name| path + "/" + &name))
        };
        let mut locks = Vec::from_iter(patterns.iter().map(lock));
        if self.spec.kind == PluginJobAccessMode::Modify {
            locks.push(PathLock::write(format!("app/{plugin}")));
        }
        locks.sort();
        locks.dedup();
        locks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parameters_fill_arguments_and_locks() {
        let spec = json!({"kind": "act", "summary": "s", "locks": ["site/{site}/{page}"],
            "run": ["put", "{site}", "--page={page}", "{print}"],
            "params": [{"name": "site"}, {"name": "page", "type": "int"}]});
        let plugin = PluginVersionRef {
            name: "wiki".into(),
            version: "1".into(),
            sha256: FileDigest::of(b""),
        };
        let spec = PluginJob::deserialize(spec).unwrap();
        let job = InstalledPluginJob { plugin, archive_bytes: 0, name: "wiki_put".into(), spec };
        let params = |value: Value| value.as_object().cloned().unwrap();
        for (given, arguments, lock) in [
            (json!({"site": "a b", "page": -1}), "put|a b|--page=-1|{print}", "site/a b/-1"),
            (json!({"site": "{page}"}), "put|{page}|{print}", "site/{page}"),
            (json!({"page": 2}), "put|--page=2|{print}", "site"),
        ] {
            assert_eq!(
                job.build_command_line(&params(given.clone())).unwrap().join("|"),
                arguments
            );
            assert_eq!(job.locks(&params(given)), [PathLock::write(format!("plugin/wiki/{lock}"))]);
        }
        for site in ["-rf", "a\nb", &"a/".repeat(128)] {
            let error = job.validate_param_values(&params(json!({"site": site}))).unwrap_err();
            assert_eq!(error.field.as_deref(), Some("site"));
        }
    }
}
