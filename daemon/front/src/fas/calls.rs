//! The calls that the routes make in the name of their caller.

use super::Result;
use super::format::{items, text};
use crate::api_v1::{ApiHttpError, run_unrecorded_read_job};
use crate::rpc::dispatch::DispatchContext;
use crate::rpc::job_calls::{JobCall, JobInfo};
use http::StatusCode;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::{ErrorCode, Params, ResultObject, RpcError};

/// A job's parameter, and the key of the request that it comes from.
const REQUEST_KEYS: [(&str, &str); 5] = [
    ("devices", "xnames"),
    ("filter.groups", "groups"),
    ("filter.partitions", "partitions"),
    ("filter.types", "deviceTypes"),
    ("expires_in_s", "expirationTime"),
];

pub struct Calls(pub DispatchContext);

fn with_request_key(error: RpcError) -> ApiHttpError {
    match REQUEST_KEYS.iter().find(|(field, _)| error.field.as_deref() == Some(field)) {
        Some((_, key)) => RpcError::invalid(key, error.with_hint()).into(),
        None => error.into(),
    }
}

impl Calls {
    pub async fn call(&self, method: &str, arguments: Vec<Value>) -> Result<Value> {
        let answer = self.0.dispatch_rpc_call(method, Params::Positional(arguments)).await;
        answer.map_err(with_request_key)
    }

    pub async fn run_job(&self, call: JobCall<'_>) -> Result<ResultObject> {
        self.0.run_job(call).await.map_err(with_request_key)
    }

    /// A job's record; `None` if there is none that the caller may see.
    pub async fn record(&self, job: &str) -> Result<Option<JobInfo>> {
        match self.0.job_info(job).await {
            Err(error) if error.code == ErrorCode::UnknownJobId => Ok(None),
            record => Ok(Some(record?)),
        }
    }

    /// The records of the running jobs of this name, and of the last `limit` that have ended.
    pub async fn jobs(&self, name: &str, limit: usize) -> Result<Vec<JobInfo>> {
        let page = self.call("job_history", vec![json!({"name": name, "limit": limit})]).await?;
        let mut records = Vec::new();
        for summary in items(&page["records"]) {
            records.extend(self.record(text(&summary["job"])).await?);
        }
        Ok(records)
    }

    /// The map at a path of the configuration; empty if there is none.
    pub async fn config(&self, path: &str) -> Result<Map<String, Value>> {
        match run_unrecorded_read_job(&self.0, "config_get", json!({"path": path})).await {
            Ok(Value::Object(entries)) => Ok(entries),
            // The job fails for a path without a value.
            Ok(_) | Err(ApiHttpError(StatusCode::BAD_GATEWAY, _)) => Ok(Map::new()),
            Err(error) => Err(error),
        }
    }

    /// The rows of `device_list` by name; empty for a caller who may not list devices.
    pub async fn devices(&self) -> Result<BTreeMap<String, Value>> {
        let table = match run_unrecorded_read_job(&self.0, "device_list", json!({})).await {
            Err(ApiHttpError(StatusCode::FORBIDDEN, _)) => Value::Null,
            table => table?,
        };
        Ok(items(&table["rows"])
            .map(|row| (text(&row["device"]).to_owned(), row.clone()))
            .collect())
    }
}
