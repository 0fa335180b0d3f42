//! `PUT /v1/txn`, on lock keys or on values.

use super::backend::LeaseCall;
use super::reads::Key;
use super::request::{KeyName, fields};
use super::{Call, Refusal, Result, invalid, json_with_index, too_large, unsupported};
use crate::http_response::HttpResponse;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;
use tiebeam_proto::keys::{Operation, Verb};
use tiebeam_proto::limits::{LOCK_VALUE_BYTES_MAX, REPLANS_MAX, TXN_OPERATIONS_MAX};
use tiebeam_proto::locks::{self, Cause};

#[derive(Deserialize)]
struct Step {
    kv: Option<Fields>,
}

#[derive(Deserialize)]
struct Fields {
    verb: Verb,
    key: Option<String>,
    value: Option<String>,
    flags: Option<u64>,
    index: Option<u64>,
    session: Option<String>,
}

fn operation(step: Step) -> Result<Operation> {
    let Fields { verb, key, value, flags, index, session } =
        step.kv.ok_or_else(|| unsupported("transactions on nodes, services or checks"))?;
    let (key, value) = (KeyName::new(&key.unwrap_or_default())?, value.unwrap_or_default());
    if verb != Verb::GetTree {
        key.check_not_empty()?;
    }
    let bytes = STANDARD.decode(&value).map_err(|_| invalid("a `Value` is not base64"))?.len();
    if bytes > LOCK_VALUE_BYTES_MAX {
        return Err(too_large(LOCK_VALUE_BYTES_MAX));
    }
    let (flags, index) = (flags.unwrap_or(0), index.unwrap_or(0));
    Ok(Operation {
        verb,
        key: key.0,
        value,
        bytes,
        flags,
        index,
        session: session.unwrap_or_default(),
    })
}

type Outcome = std::result::Result<Vec<Key>, locks::Refusal>;

impl Call<'_> {
    /// The job expects all that the plan has read, and so does exactly what the plan found.
    async fn change_values(&self, operations: Vec<Operation>) -> Result<Outcome> {
        for _ in 0..REPLANS_MAX {
            let plan = self.backend.plan_change(self.context.call_context(), operations.clone());
            let plan = match plan.await? {
                Ok(plan) => plan,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let Some(change) = plan.change else { return Ok(Ok(plan.keys)) };
            if let Some(done) = self.run_job("config_change", change).await? {
                let revision = done.result_revision.unwrap_or(plan.revision);
                return Ok(Ok(self.backend.add_indexes(plan.keys, revision).await));
            }
        }
        let why = "its keys have changed each time that it was tried: call again";
        Ok(Err(Cause::Unmet.because(why)))
    }

    pub(super) async fn transact(&self, body: &[u8]) -> Result<HttpResponse> {
        let steps: Vec<Step> = fields(body)?.ok_or_else(|| invalid("send a list of operations"))?;
        if steps.len() > TXN_OPERATIONS_MAX {
            let why = format!("a transaction has at most {TXN_OPERATIONS_MAX} operations");
            return Err(Refusal(StatusCode::PAYLOAD_TOO_LARGE, why));
        }
        let operations = steps.into_iter().map(operation).collect::<Result<Vec<_>>>()?;
        let is_lock = |it: &&Operation| self.backend.is_lock_key(&it.key);
        let outcome = match operations.iter().filter(is_lock).count() {
            0 => self.change_values(operations).await?,
            all if all == operations.len() => {
                self.leases(LeaseCall::Transact(operations)).await?.map(|it| it.keys)
            }
            _ => return Err(invalid("a transaction has lock keys or values, not both: split it")),
        };
        let (status, index, body) = match outcome {
            Ok(keys) => {
                let results = Vec::from_iter(keys.iter().map(|key| json!({"KV": key})));
                let index = keys.iter().map(|key| key.modify_index).max();
                (StatusCode::OK, index, json!({"Results": results, "Errors": null}))
            }
            Err(it) if matches!(it.cause, Cause::Unmet | Cause::NoSession) => {
                let (at, Refusal(_, what)) = (it.at, it.into());
                let errors = json!([{"OpIndex": at, "What": what}]);
                (StatusCode::CONFLICT, None, json!({"Results": null, "Errors": errors}))
            }
            Err(refusal) => return Err(refusal.into()),
        };
        let mut answer = json_with_index(status, &body, index.unwrap_or(1));
        self.context.charge_response_memory(answer.body_mut());
        Ok(answer)
    }
}
