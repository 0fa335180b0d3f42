//! The options for starting a job, such as a reason, a deadline or a dry run. They are sent next to
//! the job's parameters in the `kwargs` object of `job_start` and `job_exec`.

use serde_json::{Map, Value, json};
use std::time::Duration;

/// Options for starting a job. By default the job runs immediately and leaves a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartOptions {
    /// The user's reason for running the job, stored in its history record.
    pub reason: Option<String>,
    /// The job is stopped if it has not finished in this time (whole seconds).
    pub deadline: Option<Duration>,
    /// Only report what the job would do, and change nothing.
    pub dry_run: bool,
    /// Leave no record in the history. Allowed for read-only jobs, and for dry runs of values.
    pub volatile: bool,
    /// The idempotency key, at most 64 characters. By default the client generates a new key for
    /// each job. Set it only if another process may submit the same job.
    pub request_id: Option<String>,
    /// The earliest start of the job, as an RFC 3339 time. The job begins within an hour after that
    /// time. To allow a different delay, give an ISO 8601 interval with a duration in seconds:
    /// `2026-11-22T01:00:00Z/PT600S`. A duration alone, `PT600S`, limits the wait for locks.
    pub not_before: Option<String>,
    /// The change is undone unless confirmed in this time (whole seconds).
    pub confirm_within: Option<Duration>,
    /// The id of a dry run. The job does exactly what that dry run showed, or ends in conflict.
    pub plan: Option<String>,
    /// For a change of values, the paths that are secrets. They are encrypted from now on.
    pub secrets: Vec<String>,
    /// For a change of values, the paths that only look like secrets.
    pub plain: Vec<String>,
}

impl StartOptions {
    /// Options for an unrecorded (volatile) read, which leaves no record in the history.
    pub fn volatile() -> StartOptions {
        StartOptions { volatile: true, ..StartOptions::default() }
    }

    /// The `kwargs` of `job_start` and `job_exec`.
    pub(crate) fn to_rpc_kwargs(
        &self,
        params: Value,
        request_id: &str,
        wait_s: Option<u64>,
    ) -> Value {
        let mut params = if params.is_null() { json!({}) } else { params };
        for (name, paths) in [("secrets", &self.secrets), ("plain", &self.plain)] {
            if let Some(params) = params.as_object_mut().filter(|_| !paths.is_empty()) {
                params.insert(name.to_owned(), json!(paths));
            }
        }
        let mut kwargs = Map::from_iter([("params".to_owned(), params)]);
        let mut put = |key: &str, value: Option<Value>| {
            if let Some(value) = value {
                kwargs.insert(key.to_owned(), value);
            }
        };
        put("dry_run", self.dry_run.then_some(Value::Bool(true)));
        put("volatile", self.volatile.then_some(Value::Bool(true)));
        put("reason", self.reason.as_ref().map(|text| json!(text)));
        put("deadline_s", self.deadline.map(|time| json!(time.as_secs())));
        put("confirm_within_s", self.confirm_within.map(|time| json!(time.as_secs())));
        let time = self.not_before.as_deref();
        let interval = time.and_then(|text| {
            let (start, seconds) = text.strip_suffix('S')?.split_once("PT")?;
            let start = if start.is_empty() { None } else { Some(start.strip_suffix('/')?) };
            Some((start, seconds.parse::<u64>().ok()?))
        });
        put("not_before", interval.map_or(time, |(start, _)| start).map(Value::from));
        put("start_within_s", interval.map(|(_, seconds)| json!(seconds)));
        put("plan", self.plan.as_ref().map(|text| json!(text)));
        put("wait_s", wait_s.map(|seconds| json!(seconds)));
        // An unrecorded (volatile) read sends no request id, because the cluster stores nothing for
        // such a read and repeating it is harmless.
        put("request_id", (!self.volatile).then(|| json!(request_id)));
        Value::Object(kwargs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kwargs_omit_unset_options() {
        let plain = StartOptions::default().to_rpc_kwargs(Value::Null, "k", None);
        assert_eq!(plain, json!({"params": {}, "request_id": "k"}));
        let options = StartOptions {
            reason: Some("ticket 4711".into()),
            deadline: Some(Duration::from_secs(90)),
            dry_run: true,
            ..StartOptions::volatile()
        };
        assert_eq!(
            options.to_rpc_kwargs(json!({"a": 1}), "k", Some(5)),
            json!({"params": {"a": 1}, "reason": "ticket 4711", "deadline_s": 90, "dry_run": true,
                   "volatile": true, "wait_s": 5})
        );
    }
}
