//! A plug-in's declaration, `plugin.yaml`, and the result that its programs may write.

mod manifest_validation;

pub use manifest_validation::{ProgramFile, check_plugin_name};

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
    /// The first word of each job's name.
    pub name: String,
    /// A label for people. The cluster tells versions apart by their SHA-256.
    #[serde(default = "first_version")]
    pub version: String,
    /// The jobs by name.
    pub jobs: BTreeMap<String, PluginJob>,
}

fn first_version() -> String {
    "1".to_owned()
}

/// The kind of a plug-in's job, which limits its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PluginJobKind {
    /// Nothing.
    Read,
    /// The plug-in's part of the configuration.
    Modify,
    /// The folders in `writes`.
    Act,
}

/// One job of a plug-in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginJob {
    /// The kind, which limits the job's writes.
    pub kind: PluginJobKind,
    /// One line for the list of jobs.
    pub summary: String,
    /// The program, in the folder or by its absolute path, and its arguments.
    pub run: Vec<String>,
    /// The help text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The job's own parameters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub params: Vec<PluginParam>,
    /// Sets of parameters for the help.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<Map<String, Value>>,
    /// The groups that may run the job, beside root and exaadm.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// A selector of nodes, or a list of them.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub nodes: Value,
    /// Paths below `plugin/NAME`, with placeholders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locks: Option<Vec<String>>,
    /// The folders that an act may change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writes: Vec<String>,
    /// Whether the job runs on one node only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub once: bool,
    /// Whether a dry run of an act starts the program.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The time limit on each node.
    #[serde(default = "default_number::<300>")]
    pub timeout_s: u64,
    /// The memory limit of all its processes on a node.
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
    /// The key in `params`, and the name of its placeholder.
    pub name: String,
    /// The type.
    #[serde(rename = "type", default)]
    pub kind: PluginParamType,
    /// The help text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub about: String,
    /// Whether the value stays out of records, logs and arguments.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
    /// Whether a caller may leave it out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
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
    /// Whether the job runs on one node only, which a `modify` job always does.
    pub fn runs_once(&self) -> bool {
        self.once || self.kind == PluginJobKind::Modify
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
pub struct ProgramResult {
    /// The job's output, in place of the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// The reason why the run has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Warnings for the caller.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// A merge patch (RFC 7396) for `app/NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merge: Option<Map<String, Value>>,
    /// The keys that lead to each value in `merge` that contains a secret. The node sets them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secret_paths: Vec<Vec<String>>,
}
