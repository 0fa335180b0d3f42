//! `POST /api/v1/alerts`: starts one job for each firing alert of a webhook of Alertmanager.
//!
//! The body is text from outside. The query says what runs, and an alert chooses only the device.

use super::post_routes::{is_device_name, start};
use super::recent_alerts::RecentAlerts;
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
use std::time::{Duration, SystemTime};
use tiebeam_proto::limits::{BODY_BYTES_MAX, NESTING_MAX};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError, canonical};

pub(super) const PARAMETERS: [(&str, &str); 5] = [
    ("rule", "start what this advice rule recommends for the device now"),
    ("job", "start this job of a plug-in, without a device"),
    ("label", "the label that names the device (default: instance)"),
    ("max", "the most alerts that may fire at once (default: 5)"),
    ("dry_run", "true starts only dry runs"),
];
pub(super) const FIRING_MAX: usize = 100;
/// With the other words, a reason stays within 200 bytes.
const NAME_BYTES_MAX: usize = 160;
/// Longer than Alertmanager needs to repeat a refused group, so that a storm stays refused.
const STORM_LIFETIME: Duration = Duration::from_secs(15 * 60);
const SAME_LABELS_LIFETIME: Duration = Duration::from_secs(60 * 60);
/// The most jobs of one alert that may end without doing anything. Three nodes that are notified
/// every 15 minutes start fewer in a day.
const ATTEMPTS_MAX: u32 = 300;
/// Grafana fires these about itself.
const NO_FINDINGS: [&str; 3] = ["DatasourceError", "DatasourceNoData", "TestAlert"];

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
    Job(&'a str),
}

struct Trigger<'a> {
    context: &'a DispatchContext,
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

    fn since(&self) -> Result<Time, RpcError> {
        Time::parse(&self.starts_at)
            .ok_or_else(|| RpcError::invalid("body", "`startsAt` is not a time"))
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
    fn parse(
        context: &'a DispatchContext,
        query: &'a ParsedApiQueryString,
    ) -> Result<Trigger<'a>, RpcError> {
        let rules = query.values(&["rule"]).map(Action::Rule);
        let jobs = query.values(&["job"]).map(Action::Job);
        let [action] = Vec::from_iter(rules.chain(jobs))[..] else {
            return Err(RpcError::invalid("rule", "give either rule or job"));
        };
        let max = query.last_value("max").unwrap_or("5").parse().ok();
        let max = max.filter(|max| (1..=FIRING_MAX).contains(max));
        let max = max.ok_or_else(|| RpcError::invalid("max", format!("give 1 to {FIRING_MAX}")))?;
        let is_dry_run = query.last_value("dry_run").unwrap_or("false").parse();
        let is_dry_run =
            is_dry_run.map_err(|_| RpcError::invalid("dry_run", "give true or false"))?;
        Ok(Trigger {
            context,
            action,
            label: query.last_value("label").unwrap_or("instance"),
            max,
            is_dry_run,
        })
    }

    fn user(&self) -> &str {
        self.context.caller.as_ref().map_or("", |caller| &caller.user)
    }

    fn recent(&self) -> &RecentAlerts {
        &self.context.shared.recent_alerts
    }

    /// One sender's alerts must not hold up those of another, or of another receiver.
    fn key(&self, kind: &str, labels: &BTreeMap<String, String>) -> Value {
        json!([kind, self.user(), self.action, self.label, self.max, self.is_dry_run, labels])
    }

    /// Many alerts at once have a common cause, which no job on each device mends.
    fn firing_alerts(&self, webhook: Webhook) -> Result<Vec<Alert>, RpcError> {
        if webhook.group_labels.contains_key(self.label) {
            let text = "the alerts are grouped by the device's label, which would hide a storm";
            return Err(RpcError::invalid("label", text).hint("use `group_by: [alertname]`"));
        }
        let (firing, resolved): (Vec<_>, Vec<_>) =
            webhook.alerts.into_iter().partition(|alert| alert.status == "firing");
        resolved.iter().for_each(|alert| self.recent().remove(&self.key("job", &alert.labels)));
        let count = firing.len().saturating_add(webhook.truncated_alerts);
        let group = self.key("storm", &webhook.group_labels);
        let storm = if count > self.max {
            self.recent().set(&group, count.to_string(), STORM_LIFETIME);
            format!("{count} alerts fire")
        } else if let Some(before) = self.recent().get(&group).filter(|_| count > 0) {
            format!("{before} alerts of this group fired within the last 15 minutes")
        } else {
            return Ok(firing);
        };
        let text = format!("{storm}, and `max` is {}; nothing was started", self.max);
        Err(RpcError::new(ErrorCode::Conflict, text).field("max").hint(
            "look for their common cause, and silence the machines that are known to be dead",
        ))
    }

    fn has_done_nothing(&self, request_id: &str) -> bool {
        !self.is_dry_run && self.context.shared.service.has_done_nothing(self.user(), request_id)
    }

    /// The same alert has the same request id on every node, so it gets one job. It gets the next
    /// id once that job has ended without doing anything.
    fn request_id(&self, alert: &Alert) -> Result<String, RpcError> {
        let identity = json!([self.action, self.is_dry_run, alert.labels, alert.since()?]);
        let first = format!("alert-{}", canonical::hex(&canonical::digest(&identity)[..16]));
        let mut id = first.clone();
        for attempt in 2..=ATTEMPTS_MAX {
            if !self.has_done_nothing(&id) {
                break;
            }
            id = format!("{first}-{attempt}");
        }
        Ok(id)
    }

    /// The device's row of `device_status`, if a rule must confirm the alert.
    async fn probe(&self, alert: &Alert) -> Result<Value, NoJob> {
        if NO_FINDINGS.contains(&alert.name().as_str()) {
            return Err(NoJob::Skipped("this alert is about Grafana itself".to_owned()));
        }
        let Action::Rule(rule) = self.action else { return Ok(Value::Null) };
        let params = json!({"devices": alert.device(self.label)?, "max_age_s": 0, "rule": rule});
        let mut table = run_unrecorded_read_job(self.context, "device_status", params).await?;
        Ok(table["rows"][0].take())
    }

    /// `served` has the devices for which this webhook has followed the rule.
    async fn start(
        &self,
        alert: &Alert,
        row: &Value,
        served: &mut BTreeSet<String>,
    ) -> Result<Value, NoJob> {
        let id = self.request_id(alert)?;
        let key = self.key("job", &alert.labels);
        let earlier = self.recent().get(&key).filter(|earlier| !self.has_done_nothing(earlier));
        let call = match self.action {
            // Without parameters, some built-in jobs would act on all nodes.
            Action::Job(job) if !self.context.shared.service.is_plugin_job(job) => {
                let error =
                    RpcError::invalid("job", "no plug-in has this job").hint("see plugin_list");
                return Err(ApiHttpError(StatusCode::NOT_FOUND, error).into());
            }
            Action::Job(_) if earlier.as_ref().is_some_and(|earlier| *earlier != id) => {
                let why = "an alert with these labels has started a job within the last hour";
                return Err(NoJob::Skipped(why.to_owned()));
            }
            Action::Job(job) => json!({"job": job}),
            Action::Rule(_) => {
                let call = advised_call(row)?;
                check_age(alert, row)?;
                if !served.insert(row["device"].to_string()) {
                    return Err(NoJob::Skipped("another alert names the same device".to_owned()));
                }
                call.clone()
            }
        };
        let since = alert.since()?.to_rfc3339();
        let whole_seconds = since.split_once('.').map_or(&*since, |(before, _)| before);
        let reason = format!("alert {} since {whole_seconds}Z", alert.name());
        let options = json!({"request_id": id, "reason": reason, "dry_run": self.is_dry_run});
        let started = start(self.context, call, options).await;
        if started.is_ok() && earlier.is_none() && matches!(self.action, Action::Job(_)) {
            self.recent().set(&key, id, SAME_LABELS_LIFETIME);
        }
        started.map_err(|error| match (error.code, error.field.as_deref()) {
            (ErrorCode::Conflict, Some("request_id")) => {
                NoJob::Skipped("this alert has had its job".to_owned())
            }
            _ => error.into(),
        })
    }
}

/// A machine that boots looks hung, so it gets its time for that first.
fn check_age(alert: &Alert, row: &Value) -> Result<(), NoJob> {
    let up_s = row["up_s"].as_u64().unwrap_or(0);
    let began = Duration::from_micros(alert.since()?.0.try_into().unwrap_or(0));
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    if now < began + Duration::from_secs(up_s) {
        let why =
            format!("the alert is younger than up_s ({up_s} s), so the device may be booting");
        return Err(NoJob::Skipped(why));
    }
    Ok(())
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
    let trigger = Trigger::parse(context, query)?;
    let alerts = trigger.firing_alerts(read_webhook(context, parts, body).await?)?;
    let probes = join_all(alerts.iter().map(|alert| trigger.probe(alert))).await;
    let (mut rows, mut served, mut status) = (Vec::new(), BTreeSet::new(), StatusCode::OK);
    for (alert, probe) in alerts.iter().zip(probes) {
        let started = match probe {
            Ok(row) => trigger.start(alert, &row, &mut served).await,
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
