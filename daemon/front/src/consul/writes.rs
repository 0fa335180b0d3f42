//! `PUT` and `DELETE /v1/kv/KEY`. A write of a value is an ordinary job, and one of a lock key is a
//! transaction of one step. `false` means a failed `cas`, `acquire` or `release`.

use super::backend::LeaseCall;
use super::request::{KeyName, Query};
use super::{Call, Refusal, Result, invalid};
use crate::api_v1::{ApiHttpError, run_unrecorded_read_job};
use crate::rpc::job_calls::JobCall;
use crate::service_trait::MasterLocation;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde_json::{Value, json};
use tiebeam_proto::keys::{KeyMatch, Operation, Verb, rule_of_prefix};
use tiebeam_proto::locks::Cause;
use tiebeam_proto::{FailureCause, Outcome, ResultObject, RpcError};

/// The refusals of what only a lock key can have.
pub const FLAGS: &str =
    "only a key below the general setting locks.prefixes has flags: leave `flags` out";
pub const NOT_TEXT: &str = "the value is not UTF-8: encode it, or put it into a bucket";
pub const FOLDER: &str = "a key that ends in `/` cannot have a value: leave the `/` out";

impl Call<'_> {
    pub(super) async fn put(&self, key: &KeyName, value: &[u8]) -> Result<bool> {
        key.check_not_empty()?;
        let (query, index) = (&self.query, condition(&self.query)?);
        let verb = match (index, query.has("acquire"), query.has("release")) {
            (None, false, false) => Verb::Set,
            (Some(_), false, false) => Verb::Cas,
            (None, true, false) => Verb::Lock,
            (None, false, true) => Verb::Unlock,
            _ => return Err(invalid("give only one of `cas`, `acquire` and `release`")),
        };
        let flags = query.number("flags")?.unwrap_or(0);
        if matches!(verb, Verb::Lock | Verb::Unlock) || self.backend.is_lock_key(&key.0) {
            let session = query.text("acquire").or(query.text("release")).unwrap_or_default();
            let (value, bytes, session) = (STANDARD.encode(value), value.len(), session.to_owned());
            let step = Operation { verb, value, bytes, flags, session, ..Operation::default() };
            return self.write_lock_key(key, step).await;
        }
        if flags != 0 {
            return Err(invalid(FLAGS));
        }
        let text = std::str::from_utf8(value).map_err(|_| invalid(NOT_TEXT))?;
        if !key.is_folder() {
            let params = json!({"path": key.path(), "value": text, "as_text": true});
            return self.write_value("config_set", params).await;
        }
        if !text.is_empty() {
            return Err(invalid(FOLDER));
        }
        // An export has folder keys, and its import must work.
        self.check_right("config_set", key).await?;
        Ok(index.is_none_or(|index| index == 0))
    }

    pub(super) async fn delete(&self, key: &KeyName) -> Result<bool> {
        key.check_not_empty()?;
        let (verb, rule) = match (self.query.has("recurse"), condition(&self.query)?) {
            (true, Some(_)) => return Err(invalid("`cas` cannot go with `recurse`")),
            (true, None) => (Verb::DeleteTree, rule_of_prefix(&key.0)),
            (false, Some(_)) => (Verb::DeleteCas, KeyMatch::Key),
            (false, None) => (Verb::Delete, KeyMatch::Key),
        };
        if self.backend.is_lock_key(&key.0) {
            return self.write_lock_key(key, Operation { verb, ..Operation::default() }).await;
        }
        if rule == KeyMatch::Key && key.is_folder() {
            return self.check_right("config_delete", key).await.map(|()| true);
        }
        self.write_value("config_delete", json!({"path": key.path(), "match": rule.name()})).await
    }

    async fn write_lock_key(&self, key: &KeyName, step: Operation) -> Result<bool> {
        let index = condition(&self.query)?.unwrap_or(0);
        let step = Operation { key: key.0.clone(), index, ..step };
        match self.leases(LeaseCall::Transact(vec![step])).await? {
            Err(refusal) if refusal.cause == Cause::Unmet => Ok(false),
            answer => Ok(answer.map(|_| true)?),
        }
    }

    async fn write_value(&self, job: &str, mut params: Value) -> Result<bool> {
        if let Some(index) = condition(&self.query)? {
            params["expect_revision"] = index.into();
        }
        Ok(self.run_job(job, params).await?.is_some())
    }

    /// A folder key starts no job, but needs the same right.
    async fn check_right(&self, job: &str, key: &KeyName) -> Result<()> {
        let question = json!({"job": job, "params": {"path": key.path()}});
        let right = run_unrecorded_read_job(&self.context, "right_check", question).await;
        match right.map_err(|ApiHttpError(_, error)| error)?["allowed"].as_bool() {
            Some(true) => Ok(()),
            _ => Err(Refusal(
                StatusCode::FORBIDDEN,
                format!("you need a permit for {job} on {}", key.path()),
            )),
        }
    }

    /// `None` means that a path had another revision than the job expected.
    pub(super) async fn run_job(
        &self,
        job: &str,
        mut params: Value,
    ) -> Result<Option<ResultObject>> {
        let Call { context, query, .. } = self;
        let call = |params: Value| {
            // With an id, a follower can repeat the call at a new master.
            let is_master = context.shared.service.master_location() == MasterLocation::Here;
            let request_id = (!is_master).then(|| uuid::Uuid::now_v7().to_string());
            JobCall { reason: query.text("reason"), request_id, ..JobCall::new(job, params) }
        };
        let result = match context.run_job(call(params.clone())).await {
            Err(error) if error.cause == Some(FailureCause::NewSecret) => {
                params["secrets"] = json!(error.paths);
                context.run_job(call(params)).await
            }
            result => result,
        };
        answer(result.map_err(with_own_hint)?)
    }
}

/// An index that is too large for a parameter fails as any other wrong one.
fn condition(query: &Query) -> Result<Option<u64>> {
    match query.number("cas")? {
        None if query.has("cas") => Err(invalid("`cas` needs an index, or 0 for an absent key")),
        index => Ok(index.map(|it| it.min((1 << 53) - 1))),
    }
}

/// A client of Consul cannot say whether a value is a secret.
fn with_own_hint(error: RpcError) -> RpcError {
    let Some(path) = error.paths.first() else { return error };
    let path = tiebeam_proto::shell::shell_quote(path);
    let hint = format!("set it by `tiebeam config set {path} VALUE`, with --secret or --plain");
    error.hint(hint)
}

fn answer(result: ResultObject) -> Result<Option<ResultObject>> {
    let status = match (result.outcome(), result.result_cause) {
        (Some(Outcome::Ok), _) => return Ok(Some(result)),
        (_, Some(FailureCause::IndexDiffers)) => return Ok(None),
        (_, Some(FailureCause::Frozen)) => StatusCode::FORBIDDEN,
        (_, Some(FailureCause::TooLarge)) => StatusCode::PAYLOAD_TOO_LARGE,
        (Some(Outcome::Conflict), _) => StatusCode::CONFLICT,
        (Some(Outcome::Declined | Outcome::Failed), _) => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Err(Refusal(status, format!("{} (job {})", result.result_desc, result.result_jobid)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(outcome: Outcome, cause: Option<FailureCause>, words: &str) -> String {
        let ended = ResultObject::finished("11.1", outcome, Some(words));
        match answer(ResultObject { result_cause: cause, ..ended }) {
            Ok(done) => done.is_some().to_string(),
            Err(Refusal(status, _)) => status.as_str().to_owned(),
        }
    }

    #[test]
    fn the_cause_decides_on_the_status_whatever_the_words() {
        for (cause, with, without) in [
            (FailureCause::IndexDiffers, "false", "409"),
            (FailureCause::Frozen, "403", "400"),
            (FailureCause::TooLarge, "413", "400"),
        ] {
            for words in ["", "other words", "the index of a frozen key is too large"] {
                assert_eq!(status(cause.outcome(), Some(cause), words), with, "{cause:?}");
                assert_eq!(status(cause.outcome(), None, words), without, "{cause:?}");
            }
        }
    }
}
