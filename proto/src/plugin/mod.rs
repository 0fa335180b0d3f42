//! A plug-in's declaration, `plugin.yaml`, and the result that its programs may write.

mod manifest_validation;

pub use manifest_validation::{PluginProgramFileProperties, check_plugin_name};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The name of the declaration in a plug-in's folder.
pub const MANIFEST_FILE: &str = "plugin.yaml";
/// The size limit of the declaration.
pub const MANIFEST_BYTES_MAX: usize = 64 << 10;
/// The size limit of a plug-in's archive.
pub const ARCHIVE_BYTES_MAX: u64 = 256 << 20;
/// The limit of files and directories in a plug-in.
pub const ARCHIVE_ENTRIES_MAX: usize = 20_000;
/// The size limit of a program's result.
pub const RESULT_BYTES_MAX: usize = 64 << 10;

/// The content of `plugin.yaml`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginManifest {
    /// The plug-in's name. The name of each of its jobs must start with this name and an
    /// underscore.
    pub name: String,
    /// The version, for display only. The cluster identifies a version of a plug-in by its SHA-256.
    #[serde(default = "first_version")]
    pub version: String,
    /// The jobs by name.
    pub jobs: BTreeMap<String, PluginJob>,
}

fn first_version() -> String {
    "1".to_owned()
}

/// The kind of a plug-in's job, which determines what the job may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PluginJobAccessMode {
    /// The job changes nothing.
    Read,
    /// The job may change the plug-in's own part of the cluster configuration.
    Modify,
    /// The job may change files in the folders that its `writes` field lists.
    Act,
}

/// One job of a plug-in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginJob {
    /// The job's kind, which determines what the job may change.
    pub kind: PluginJobAccessMode,
    /// A one-line description, which is shown in the list of jobs.
    pub summary: String,
    /// The command line. Its first item is the program, as an absolute path or a path in the
    /// plug-in's folder.
    pub run: Vec<String>,
    /// The help text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The job's own parameters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub params: Vec<PluginParam>,
    /// Example calls for the job's help text, each a map from parameter names to values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<Map<String, Value>>,
    /// The user groups that may run the job, in addition to root and the administrator group
    /// `exaadm`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The nodes on which the job runs, as one node selector or a list of them. The default is all
    /// nodes.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub nodes: Value,
    /// The `batch` of a call that gives none: a number or a percentage.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub batch: Value,
    /// The locks that the job takes, as paths below `plugin/NAME`. A path may contain `{parameter}`
    /// placeholders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locks: Option<Vec<String>>,
    /// The folders in which a job of the kind `act` may change files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writes: Vec<String>,
    /// Whether the job runs on one node only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub once: bool,
    /// Whether the program is also started for a dry run. Only a job of the kind `act` may set
    /// this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The time limit on each node.
    #[serde(default = "default_number::<300>")]
    pub timeout_s: u64,
    /// The limit on the total memory of the job's processes on one node.
    #[serde(default = "default_number::<512>")]
    pub memory_mib: u64,
    /// The limit of processes on a node.
    #[serde(default = "default_number::<64>")]
    pub processes: u64,
}

const fn default_number<const NUMBER: u64>() -> u64 {
    NUMBER
}

/// A parameter of a plug-in's job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginParam {
    /// The parameter's name, which is also the name of its `{placeholder}` in the job's command
    /// line.
    pub name: String,
    /// The type.
    #[serde(rename = "type", default)]
    pub kind: PluginParamType,
    /// The help text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub about: String,
    /// Whether the value is a secret, which is kept out of the job history, logs and the program's
    /// command line.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
    /// Whether a caller may omit the parameter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The value for a call that omits the parameter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<Value>,
    /// The values that a caller may give. Without any, all values of the type are allowed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<Value>,
}

impl PluginParam {
    /// Whether each call must give the parameter.
    pub fn is_mandatory(&self) -> bool {
        !self.optional && self.default.is_none()
    }

    /// Whether `choices` allows the value.
    pub fn allows(&self, value: &Value) -> bool {
        self.choices.is_empty() || self.choices.contains(value)
    }
}

/// The type of a plug-in's parameter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PluginParamType {
    /// One line of text.
    #[default]
    Line,
    /// Several lines of text.
    Text,
    /// Lower-case letters, digits, `_` and `-`.
    Name,
    /// An integer.
    Int,
    /// A number.
    Float,
    /// True or false.
    Bool,
    /// A list of lines.
    Lines,
    /// A list of any values.
    List,
    /// A map.
    Dict,
    /// Any value.
    Object,
}

impl PluginJob {
    /// Whether the parameter's value becomes part of an argument or a lock, where others see it.
    pub fn exposes(&self, param: &str) -> bool {
        let mut words = self.run.iter().chain(self.locks.iter().flatten());
        words.any(|word| crate::placeholders::mentions(word, param))
    }

    /// Whether the job runs on one node only, which a `modify` job always does.
    pub fn runs_on_single_node(&self) -> bool {
        self.once || self.kind == PluginJobAccessMode::Modify
    }

    /// The selectors in `nodes`. `None` if one of them is neither a text nor a number.
    pub fn node_selectors(&self) -> Option<Vec<String>> {
        let text = |value: &Value| match value {
            Value::String(text) if !text.is_empty() => Some(text.clone()),
            Value::Number(id) => Some(id.to_string()),
            _ => None,
        };
        match &self.nodes {
            Value::Null => Some(vec!["all".to_owned()]),
            Value::Array(list) if !list.is_empty() => list.iter().map(text).collect(),
            single => text(single).map(|selector| vec![selector]),
        }
    }
}

/// The object that a program may write to the file `$TIEBEAM_RESULT`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginResultFile {
    /// The value to return as the job's output. If it is absent, the output is the text that the
    /// program printed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// The reason why the run has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Warnings for the caller.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// A JSON merge patch (RFC 7396) for `app/NAME`, the plug-in's own part of the cluster
    /// configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merge: Option<Map<String, Value>>,
    /// The key path of each value in `merge` that contains a secret. The daemon sets this field
    /// after the program has run. The job fails unless the configuration's schema marks each of
    /// these paths as secret.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secret_paths: Vec<Vec<String>>,
}
