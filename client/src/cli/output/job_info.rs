//! The parts of a `job_info` response that the command line decides by.

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_proto::Stage;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct JobInfo {
    pub job: Option<String>,
    pub name: Option<String>,
    /// The id of the parent job.
    pub whole: Option<String>,
    pub key: Option<String>,
    pub outcome: Option<String>,
    /// A child job has its progress here and in `text`.
    pub percent: Option<u64>,
    pub text: Option<String>,
    /// This has several forms.
    pub progress: Value,
    #[serde(deserialize_with = "or_default")]
    stages: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_default")]
    pub commands: Vec<Command>,
    #[serde(deserialize_with = "or_default")]
    pub live: BTreeMap<String, LiveOutput>,
    /// The running child jobs.
    #[serde(deserialize_with = "or_default")]
    pub parts: Vec<JobInfo>,
    #[serde(deserialize_with = "or_default")]
    pub result: JobResult,
    #[serde(deserialize_with = "or_default")]
    pub waiting: Option<Waiting>,
}

#[derive(Debug, Deserialize)]
pub struct Waiting {
    /// This continues "It waits for".
    pub text: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Command {
    pub name: String,
    pub node: u32,
    pub result: String,
    pub started: Option<String>,
    pub ended: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct LiveOutput {
    pub node: u32,
    pub output: String,
    pub output_bytes: u64,
}

#[derive(Debug, Default, Deserialize)]
pub struct JobResult {
    pub result_desc: Option<String>,
}

/// A summary has a count where a record has a list, and that must not hide the other fields.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(from).unwrap_or_default())
}

impl JobInfo {
    pub fn read(response: &Value) -> JobInfo {
        JobInfo::deserialize(response).unwrap_or_default()
    }

    pub fn time_of(&self, stage: Stage) -> Option<&String> {
        self.stages.get(stage.name())?.as_ref()
    }

    /// The latest stage that has a time.
    pub fn stage(&self) -> Option<Stage> {
        Stage::ALL.into_iter().rfind(|stage| self.time_of(*stage).is_some())
    }
}

impl Command {
    pub fn is_open(&self) -> bool {
        self.result == "open"
    }
}
