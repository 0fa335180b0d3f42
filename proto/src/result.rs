//! The result object of a job, with exactly the keys that clients may receive.

use crate::FailureCause;
use crate::outcome::{Outcome, UNFINISHED};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The response of `job_result` and `job_exec`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResultObject {
    /// The outcome's code, from 0 (`OK`) to 7 (`INDETERMINATE`). The code is 5 while the job runs.
    pub result_code: i64,
    /// The name of the result code.
    pub result_name: String,
    /// `Success`, or the error text.
    pub result_desc: String,
    /// Why the job has not ended ok, if that is one of the causes that have a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_cause: Option<FailureCause>,
    /// The job's id.
    pub result_jobid: String,
    /// Whatever the job returns, if anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_output: Option<Value>,
    /// The config revision that the job created, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_revision: Option<u64>,
    /// Warnings, if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub result_warnings: Vec<String>,
    /// Members that had not applied the change when it was committed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub result_nodes_pending: Vec<u32>,
    /// The plan of a dry run: `{base_revision, diff, commands, locks}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_plan: Option<Value>,
}

impl ResultObject {
    /// `None` while the job runs.
    pub fn outcome(&self) -> Option<Outcome> {
        Outcome::ALL.into_iter().find(|it| it.code() == self.result_code)
    }

    /// The result of a job that is still running.
    pub fn unfinished(job: &str) -> ResultObject {
        ResultObject {
            result_code: UNFINISHED,
            result_name: "UNFINISHED".to_owned(),
            result_desc: "The job has not finished yet".to_owned(),
            result_cause: None,
            result_jobid: job.to_owned(),
            result_output: None,
            result_revision: None,
            result_warnings: Vec::new(),
            result_nodes_pending: Vec::new(),
            result_plan: None,
        }
    }

    /// The result of a finished job, without output. `error` is the message for any outcome other
    /// than ok.
    pub fn finished(job: &str, outcome: Outcome, error: Option<&str>) -> ResultObject {
        ResultObject {
            result_code: outcome.code(),
            result_name: outcome.result_name(),
            result_desc: error.unwrap_or("Success").to_owned(),
            ..ResultObject::unfinished(job)
        }
    }
}
