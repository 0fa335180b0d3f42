//! The calls of jobs that the routes beside RPC make, by types.

use super::dispatch::DispatchContext;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tiebeam_proto::record::ResultRecord;
use tiebeam_proto::{ErrorCode, Params, ResultObject, RpcError, keys};

/// A job's name, with the `kwargs` of `job_exec`.
#[derive(Default, Serialize)]
pub(crate) struct JobCall<'a> {
    #[serde(skip)]
    pub job: &'a str,
    #[serde(skip)]
    pub params: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_s: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub volatile: bool,
}

impl JobCall<'_> {
    pub fn new(job: &str, params: Value) -> JobCall<'_> {
        JobCall { job, params, ..JobCall::default() }
    }
}

/// The answer of `job_info`. An index gives one of its other fields.
#[derive(Default)]
pub(crate) struct JobInfo {
    pub result: ResultRecord,
    fields: Value,
}

impl JobInfo {
    /// A field of the job's output, or null.
    pub fn output(&self, key: &str) -> &Value {
        self.result.result_output.as_deref().map_or(&Value::Null, |it| &it[key])
    }
}

impl std::ops::Index<&str> for JobInfo {
    type Output = Value;

    fn index(&self, key: &str) -> &Value {
        &self.fields[key]
    }
}

fn parse<T: DeserializeOwned>(answer: Value) -> Result<T, RpcError> {
    serde_json::from_value(answer).map_err(|it| RpcError::new(ErrorCode::Internal, it.to_string()))
}

impl DispatchContext {
    /// Runs a job as `job_exec` does. Any outcome is `Ok`.
    pub(crate) async fn run_job(&self, call: JobCall<'_>) -> Result<ResultObject, RpcError> {
        let mut kwargs = json!(call);
        kwargs["params"] = call.params;
        let arguments = Params::Positional(vec![call.job.into(), kwargs]);
        let mut result: ResultObject = parse(self.dispatch_rpc_call("job_exec", arguments).await?)?;
        result.result_cause = result.result_cause.or_else(|| keys::cause_in_output(&result));
        Ok(result)
    }

    pub(crate) async fn job_info(&self, id: &str) -> Result<JobInfo, RpcError> {
        let arguments = Params::Positional(vec![id.into()]);
        let mut fields = self.dispatch_rpc_call("job_info", arguments).await?;
        let result: Option<ResultRecord> = parse(fields["result"].take())?;
        Ok(JobInfo { result: result.unwrap_or_default(), fields })
    }
}
