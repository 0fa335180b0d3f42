//! `POST /api/v1/alerts`: starts one job for each firing alert of a webhook of Alertmanager.
//!
//! The body is text from outside. The query says what runs, and an alert chooses only the device.

use super::post_routes::{is_device_name, start, start_task};
use super::routes::{ApiRouteAction, ApiV1Route, ParsedApiQueryString};
use super::{ApiHttpError, run_unrecorded_read_job};
use crate::http_response::{self, HttpResponse};
use crate::request::body::{self, BodyError};
use crate::rpc::dispatch::DispatchContext;
use crate::service_trait::{AlertState, DaemonApiService};
use futures_util::future::join_all;
use http::StatusCode;
use http::request::Parts;
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::limits::{BODY_BYTES_MAX, NESTING_MAX};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError, canonical};

pub(super) const PARAMETERS: [(&str, &str); 6] = [
    ("rule", "start what this advice rule recommends for the device now"),
    ("task_name", "start this task on the device"),
    ("job", "start this job of a plug-in, without a device"),
    ("label", "the label that names the device (default: instance)"),
    ("max", "the most alerts that may fire at once (default: 5)"),
    ("dry_run", "true starts only dry runs"),
];
pub(super) const FIRING_MAX: usize = 100;
/// With the other words, a reason stays within 200 bytes.
const NAME_BYTES_MAX: usize = 160;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Webhook {
    alerts: Vec<Alert>,
    #[serde(default)]
    truncated_alerts: usize,
    #[serde(default)]
    group_labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Alert {
    status: String,
    labels: BTreeMap<String, String>,
    starts_at: String,
}

#[derive(Clone, Copy, serde::Serialize)]
enum Action<'a> {
    Rule(&'a str),
    Task(&'a str),
    Job(&'a str),
}

struct Trigger<'a> {
    action: Action<'a>,
    label: &'a str,
    max: usize,
    is_dry_run: bool,
}

/// Why an alert gets no job.
enum NoJob {
    Skipped(String),
    Refused(Box<ApiHttpError>),
}

impl<E: Into<ApiHttpError>> From<E> for NoJob {
    fn from(error: E) -> NoJob {
        NoJob::Refused(Box::new(error.into()))
    }
}

impl Alert {
    fn name(&self) -> String {
        let name = self.labels.get("alertname").map_or("without a name", String::as_str);
        let mut line = name.replace(|c: char| !c.is_alphanumeric() && !c.is_ascii_graphic(), " ");
        line.truncate(line.floor_char_boundary(NAME_BYTES_MAX));
        line
    }

    fn device(&self, label: &str) -> Result<&str, RpcError> {
        let value = self.labels.get(label).map_or("", String::as_str);
        let with_port = value.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let name = with_port.map_or(value, |(name, _)| name);
        if name.is_empty() || name.len() > 253 || !is_device_name(name) {
            return Err(RpcError::invalid(
                "label",
                "this label of the alert does not name one device",
            ));
        }
        Ok(name)
    }
}

impl<'a> Trigger<'a> {
    fn parse(query: &'a ParsedApiQueryString) -> Result<Trigger<'a>, RpcError> {
        let rules = query.values(&["rule"]).map(Action::Rule);
        let tasks = query.values(&["task_name"]).map(Action::Task);
        let jobs = query.values(&["job"]).map(Action::Job);
        let [action] = Vec::from_iter(rules.chain(tasks).chain(jobs))[..] else {
            return Err(RpcError::invalid("rule", "give exactly one of rule, task_name and job"));
        };
        let max = query.last_value("max").unwrap_or("5").parse().ok();
        let max = max.filter(|max| (1..=FIRING_MAX).contains(max));
        let max = max.ok_or_else(|| RpcError::invalid("max", format!("give 1 to {FIRING_MAX}")))?;
        let is_dry_run = query.last_value("dry_run").unwrap_or("false").parse();
        let is_dry_run =
            is_dry_run.map_err(|_| RpcError::invalid("dry_run", "give true or false"))?;
        Ok(Trigger {
            action,
            label: query.last_value("label").unwrap_or("instance"),
            max,
            is_dry_run,
        })
    }

    /// Many alerts at once have a common cause, which no job on each device mends.
    fn firing_alerts(&self, mut webhook: Webhook) -> Result<Vec<Alert>, RpcError> {
        if webhook.group_labels.contains_key(self.label) {
            let text = "the alerts are grouped by the device's label, which would hide a storm";
            return Err(RpcError::invalid("label", text).hint("use `group_by: [alertname]`"));
        }
        webhook.alerts.retain(|alert| alert.status == "firing");
        let count = webhook.alerts.len().saturating_add(webhook.truncated_alerts);
        if count > self.max {
            let text =
                format!("{count} alerts fire, and `max` is {}; nothing was started", self.max);
            let error = RpcError::new(ErrorCode::Conflict, text).field("max");
            return Err(error.hint(
                "look for their common cause, and silence the machines that are known to be dead",
            ));
        }
        Ok(webhook.alerts)
    }

    /// The same alert has the same request id on every node, so it gets one job.
    fn call_options(&self, alert: &Alert) -> Result<Value, RpcError> {
        let since = Time::parse(&alert.starts_at);
        let since = since.ok_or_else(|| RpcError::invalid("body", "`startsAt` is not a time"))?;
        let digest = canonical::digest(&json!([self.action, self.is_dry_run, alert.labels, since]));
        let since = since.to_rfc3339();
        let whole_seconds = since.split_once('.').map_or(&*since, |(before, _)| before);
        Ok(json!({
            "request_id": format!("alert-{}", canonical::hex(&digest[..16])),
            "reason": format!("alert {} since {whole_seconds}Z", alert.name()),
            "dry_run": self.is_dry_run,
        }))
    }

    /// The device's row of `device_status`, if a rule must confirm the alert.
    async fn probe(&self, context: &DispatchContext, alert: &Alert) -> Result<Value, NoJob> {
        let Action::Rule(rule) = self.action else { return Ok(Value::Null) };
        let params = json!({"devices": alert.device(self.label)?, "max_age_s": 0, "rule": rule});
        Ok(run_unrecorded_read_job(context, "device_status", params).await?["rows"][0].take())
    }

    /// `served` has the devices for which this webhook has followed the rule.
    async fn start(
        &self,
        context: &DispatchContext,
        alert: &Alert,
        row: &Value,
        served: &mut BTreeSet<String>,
    ) -> Result<Value, NoJob> {
        let options = self.call_options(alert)?;
        let started = match self.action {
            Action::Task(task) => {
                start_task(context, alert.device(self.label)?, task, options).await
            }
            // Without parameters, some built-in jobs would act on all nodes.
            Action::Job(job) if !context.shared.service.is_plugin_job(job) => {
                let error =
                    RpcError::invalid("job", "no plug-in has this job").hint("see plugin_list");
                return Err(ApiHttpError(StatusCode::NOT_FOUND, error).into());
            }
            Action::Job(job) => start(context, json!({"job": job}), options).await,
            Action::Rule(_) => {
                let call = advised_call(row)?;
                if !served.insert(row["device"].to_string()) {
                    return Err(NoJob::Skipped("another alert names the same device".to_owned()));
                }
                start(context, call.clone(), options).await
            }
        };
        started.map_err(|error| match (error.code, error.field.as_deref()) {
            (ErrorCode::Conflict, Some("request_id")) => {
                NoJob::Skipped("this alert has had its job".to_owned())
            }
            _ => error.into(),
        })
    }
}

fn advised_call(row: &Value) -> Result<&Value, NoJob> {
    if let Some(why) = row["advice.refusal"].as_str() {
        return Err(RpcError::new(ErrorCode::Forbidden, why).into());
    }
    if row["advice.call"].is_object() {
        return Ok(&row["advice.call"]);
    }
    let state = row["state"].as_str().unwrap_or("unknown");
    let usual = format!("the rule does not apply; the device is {state}");
    Err(NoJob::Skipped(row["advice"].as_str().map_or(usual, str::to_owned)))
}

async fn read_webhook(
    context: &DispatchContext,
    parts: &mut Parts,
    body: &mut Incoming,
) -> Result<Webhook, ApiHttpError> {
    let invalid = |text: String| {
        RpcError::invalid("body", text).hint("send a webhook of Alertmanager, as plain JSON")
    };
    let read = body::read_body(body, parts, BODY_BYTES_MAX, &context.shared.admission).await;
    let read = read.map_err(|error| match error {
        BodyError::TooLarge => {
            let error =
                RpcError::invalid("body", format!("a body has at most {BODY_BYTES_MAX} bytes"));
            ApiHttpError(
                StatusCode::PAYLOAD_TOO_LARGE,
                error.hint("set `max_alerts` in the receiver"),
            )
        }
        BodyError::OverBudget => RpcError::new(ErrorCode::TooBusy, error.to_string()).into(),
        _ => invalid(error.to_string()).into(),
    })?;
    let value = tiebeam_proto::json::parse(&read.bytes, NESTING_MAX)
        .map_err(|error| invalid(error.to_string()))?;
    // The library's message would quote the body, which the log must not repeat.
    let form = "the body needs `alerts`, each with `status`, `labels` and `startsAt`";
    let webhook = Webhook::deserialize(&value).ok().filter(|_| value.is_object());
    Ok(webhook.ok_or_else(|| invalid(form.to_owned()))?)
}

/// Notes that a request has failed as a whole, if it was a webhook. An expired token or a misspelt
/// query must reach a person, as a storm does.
pub(super) fn note_refusal(service: &dyn DaemonApiService, parts: &Parts, why: &str) {
    let route = ApiV1Route::find(parts.uri.path());
    if route.is_ok_and(|(route, _)| route.source == ApiRouteAction::Alerts) {
        tracing::warn!(why, "a webhook of alerts is refused");
        service.count_alert(AlertState::Refused);
    }
}

pub(super) async fn post(
    context: &DispatchContext,
    query: &ParsedApiQueryString,
    parts: &mut Parts,
    body: &mut Incoming,
) -> Result<HttpResponse, ApiHttpError> {
    let service = &context.shared.service;
    let trigger = Trigger::parse(query)?;
    let alerts = trigger.firing_alerts(read_webhook(context, parts, body).await?)?;
    let probes = join_all(alerts.iter().map(|alert| trigger.probe(context, alert))).await;
    let (mut rows, mut served, mut status) = (Vec::new(), BTreeSet::new(), StatusCode::OK);
    for (alert, probe) in alerts.iter().zip(probes) {
        let started = match probe {
            Ok(row) => trigger.start(context, alert, &row, &mut served).await,
            Err(no_job) => Err(no_job),
        };
        let (state, job, why) = match started {
            Ok(job) => (AlertState::Started, job, None),
            Err(NoJob::Skipped(why)) => (AlertState::Skipped, Value::Null, Some(why)),
            Err(NoJob::Refused(refusal)) => {
                let ApiHttpError(own, error) = *refusal;
                if status == StatusCode::OK || own == StatusCode::SERVICE_UNAVAILABLE {
                    status = own;
                }
                (AlertState::Refused, Value::Null, Some(error.with_hint()))
            }
        };
        let has_device = !matches!(trigger.action, Action::Job(_));
        let (alert, device) =
            (alert.name(), alert.device(trigger.label).ok().filter(|_| has_device));
        if why.is_some() {
            tracing::info!(alert, device, state = state.name(), why, "an alert starts no job");
        }
        service.count_alert(state);
        let state = state.name();
        rows.push(
            json!({"alert": alert, "device": device, "state": state, "job": job, "why": why}),
        );
    }
    Ok(http_response::json(status, &rows.into()))
}
