//! `/v1/session/`.

use super::backend::{LeaseCall, SessionInfo};
use super::{Call, Refusal, Result, invalid, json_with_index};
use crate::http_response::{self, HttpResponse};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::time::Duration;
use tiebeam_proto::go_duration::go_duration;
use tiebeam_proto::locks::{Cause, Terms};

pub(super) const TTL: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_hours(24);
const DELAY_DEFAULT: Duration = Duration::from_secs(15);
const DELAY_MAX: Duration = Duration::from_secs(60);
const LABEL_BYTES_MAX: usize = 256;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Wanted {
    name: Option<String>,
    node: Option<String>,
    ttl: Option<String>,
    lockdelay: Value,
    behavior: Option<String>,
    checks: Option<Vec<String>>,
    nodechecks: Option<Vec<String>>,
    servicechecks: Option<Vec<Value>>,
}

impl Wanted {
    fn delay(&self) -> Result<Duration> {
        let delay = match (&self.lockdelay, self.lockdelay.as_f64()) {
            (Value::Null, _) => Some(DELAY_DEFAULT),
            (Value::String(text), _) => go_duration(text),
            (_, Some(seconds @ ..1000.0)) => Duration::try_from_secs_f64(seconds).ok(),
            (_, nanoseconds) => {
                nanoseconds.and_then(|it| Duration::try_from_secs_f64(it / 1e9).ok())
            }
        };
        let delay = delay.ok_or_else(|| invalid("`LockDelay` must be a duration, such as 15s"))?;
        Ok(delay.min(DELAY_MAX))
    }

    fn ttl(&self) -> Result<Duration> {
        let text = self.ttl.as_deref().filter(|it| !it.is_empty()).unwrap_or("0");
        let ttl = go_duration(text).filter(|it| it.is_zero() || TTL.contains(it));
        // Patroni knows this refusal by its status and its first words.
        let why = "Invalid Session TTL: give a duration from 10s to 24h";
        let ttl = ttl.ok_or_else(|| Refusal(StatusCode::INTERNAL_SERVER_ERROR, why.to_owned()))?;
        let checks = self.checks.as_ref().or(self.nodechecks.as_ref());
        let named = [&self.checks, &self.nodechecks].into_iter().flatten().flatten();
        let has_services = self.servicechecks.as_ref().is_some_and(|it| !it.is_empty());
        if has_services || named.clone().any(|it| it != "serfHealth") {
            return Err(invalid("there are no health checks here: give the session a `TTL`"));
        }
        if ttl.is_zero() && (checks.is_none() || named.count() > 0) {
            return Err(invalid(
                "no agent's death ends a session here: give it a `TTL`, or `Checks: []` if it is \
                 to last until it is destroyed",
            ));
        }
        Ok(ttl)
    }

    fn terms(self) -> Result<Terms> {
        let (ttl, delay) = (self.ttl()?, self.delay()?);
        let deletes = match self.behavior.as_deref().unwrap_or_default() {
            "" | "release" => false,
            "delete" => true,
            _ => return Err(invalid("`Behavior` must be release or delete")),
        };
        let [name, host] = [self.name, self.node].map(|label| {
            let label = label.unwrap_or_default().replace(char::is_control, " ");
            label[..label.floor_char_boundary(LABEL_BYTES_MAX)].to_owned()
        });
        let [ttl_ms, delay_ms] = [ttl, delay].map(|it| it.as_millis() as u64);
        Ok(Terms { name, host, ttl_ms, delay_ms, deletes })
    }
}

impl Call<'_> {
    /// The agent's own node is a session's default.
    fn node_of(&self, session: &SessionInfo) -> String {
        let host = Some(session.terms.host.clone()).filter(|it| !it.is_empty());
        host.unwrap_or_else(|| self.backend.node_name())
    }

    fn entry(&self, session: &SessionInfo) -> Value {
        let Terms { name, ttl_ms, delay_ms, deletes, .. } = &session.terms;
        let ttl = (*ttl_ms > 0).then(|| format!("{}s", *ttl_ms as f64 / 1000.0));
        json!({
            "ID": session.id,
            "Name": name,
            "Node": self.node_of(session),
            "LockDelay": delay_ms * 1_000_000,
            "Behavior": if *deletes { "delete" } else { "release" },
            "TTL": ttl.unwrap_or_default(),
            "NodeChecks": [],
            "ServiceChecks": null,
            "CreateIndex": session.index,
            "ModifyIndex": session.index,
        })
    }

    pub(super) async fn create_session(&self, body: &[u8]) -> Result<HttpResponse> {
        let wanted: Wanted = super::request::fields(body)?.unwrap_or_default();
        let id = uuid::Uuid::now_v7().to_string();
        self.leases(LeaseCall::Create { id: id.clone(), terms: wanted.terms()? }).await??;
        Ok(http_response::json(StatusCode::OK, &json!({"ID": id})))
    }

    pub(super) async fn destroy_session(&self, id: &str) -> Result<HttpResponse> {
        self.leases(LeaseCall::Destroy { id: id.to_owned() }).await??;
        Ok(http_response::json(StatusCode::OK, &true.into()))
    }

    pub(super) async fn renew_session(&self, id: &str) -> Result<HttpResponse> {
        match self.leases(LeaseCall::Renew { id: id.to_owned() }).await? {
            Err(refusal) if refusal.cause == Cause::NoSession => {
                Err(Refusal(StatusCode::NOT_FOUND, "this session has ended".to_owned()))
            }
            answer => {
                let sessions = answer?.sessions.iter().map(|it| self.entry(it)).collect();
                Ok(http_response::json(StatusCode::OK, &sessions))
            }
        }
    }

    pub(super) async fn list_sessions(
        &self,
        id: Option<&str>,
        node: Option<&str>,
    ) -> Result<HttpResponse> {
        let answer = self.leases(LeaseCall::Sessions { id: id.map(str::to_owned) }).await??;
        let sessions =
            answer.sessions.iter().filter(|it| node.is_none_or(|own| self.node_of(it) == own));
        let entries = sessions.map(|it| self.entry(it)).collect();
        Ok(json_with_index(StatusCode::OK, &entries, answer.index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_read_as_its_clients_write_it() {
        for (body, expected) in [
            (r#"{"Name": "Consul API Lock", "TTL": "15s"}"#, Ok((15_000, 15_000, false))),
            (
                r#"{"ttl": "15.0s", "lockdelay": "0.001s", "behavior": "delete"}"#,
                Ok((15_000, 1, true)),
            ),
            (
                r#"{"TTL": "24h", "LockDelay": 0, "Checks": ["serfHealth"]}"#,
                Ok((86_400_000, 0, false)),
            ),
            (r#"{"TTL": "10s", "LockDelay": 5}"#, Ok((10_000, 5_000, false))),
            (r#"{"TTL": "10s", "LockDelay": 2000000000}"#, Ok((10_000, 2_000, false))),
            (r#"{"checks": [], "LockDelay": "2m", "Name": null}"#, Ok((0, 60_000, false))),
            (r#"{"TTL": "9s"}"#, Err(500)),
            (r#"{"TTL": "25h"}"#, Err(500)),
            ("", Err(400)),
            (r#"{"Checks": ["serfHealth"]}"#, Err(400)),
            (r#"{"TTL": "10s", "NodeChecks": ["web"]}"#, Err(400)),
            (r#"{"TTL": "10s", "ServiceChecks": [{"ID": "web"}]}"#, Err(400)),
            (r#"{"TTL": "10s", "LockDelay": -1}"#, Err(400)),
            (r#"{"TTL": "10s", "Behavior": "keep"}"#, Err(400)),
        ] {
            let wanted = super::super::request::fields::<Wanted>(body.as_bytes());
            let terms = wanted.and_then(|it| it.unwrap_or_default().terms());
            let found = terms.map(|it| (it.ttl_ms, it.delay_ms, it.deletes));
            assert_eq!(found.map_err(|it| it.0.as_u16()), expected, "{body}");
        }
    }
}
