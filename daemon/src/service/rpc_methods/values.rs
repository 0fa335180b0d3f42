//! The method `values`: several paths at one revision, from any node, and without a record.

use super::arguments::RpcArguments;
use super::value_watch::{Consistency, Reading, Subject, Watch};
use super::{RpcLoginRequirement, RpcMethodDeclaration, caller_name, secret_reveal};
use crate::auth::AccessDetails;
use crate::engine::event_subscriptions::POLL_S;
use crate::engine::turn_calls::TurnCall;
use crate::engine::value_digests::Form;
use crate::engine::{Engine, login_validity};
use crate::pipeline::submit::format_request_source;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::templates::{last_release, last_retry};
use tiebeam_core::{ConfigPath, feature_level};
use tiebeam_jobs::framework::servers::{Report, Watcher};
use tiebeam_proto::batch::parse_size;
use tiebeam_proto::limits::VALUES_PATHS_MAX;
use tiebeam_proto::rollout::{REPORT_ERROR_BYTES_MAX, REPORT_NAME_BYTES_MAX};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::service_trait::{
    RpcCallContext, RpcMethodPlacement, RpcResult, WebSocketLoginValidity,
};
use tokio::time::Instant;

pub(super) const VALUES: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "values",
    class: RpcMethodPlacement::Here,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["query", "timeout_s"],
    signatures: &[&["struct", "struct"], &["struct", "struct", "double"]],
    help: "values({paths, known, stale, reveal}[, timeout_s]): the values at several paths, all of \
           one revision. With `known`, a map from paths to digests, it waits until one differs. \
           With `stale`, a node without a master answers too. With `reveal`, the secrets below \
           `app` are in clear, unless the answer is stale",
    run: |engine, call, arguments| Box::pin(values(engine, call, arguments)),
};

fn invalid(field: &str, text: impl Into<String>) -> RpcError {
    RpcError::new(ErrorCode::InvalidArguments, text.into()).field(field)
}

/// Checks the query's form, and returns its paths as the caller has spelt them.
fn path_names(query: &Value) -> Result<Vec<&str>, RpcError> {
    let members = query.as_object().ok_or_else(|| invalid("query", "give a map with `paths`"))?;
    if let Some(key) = members
        .keys()
        .find(|it| !["paths", "known", "stale", "reveal", "report"].contains(&it.as_str()))
    {
        let key = tiebeam_proto::error::shown(key);
        return Err(invalid(
            &key,
            format!("there is no `{key}`: give `paths`, `known`, `stale`, `reveal` or `report`"),
        ));
    }
    for flag in ["stale", "reveal"] {
        if !matches!(query[flag], Value::Null | Value::Bool(_)) {
            return Err(invalid(flag, format!("`{flag}` must be true or false")));
        }
    }
    let list = query["paths"].as_array().filter(|it| (1..=VALUES_PATHS_MAX).contains(&it.len()));
    let names = list.and_then(|it| it.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
    let mut names = names.ok_or_else(|| {
        invalid("paths", format!("`paths` must be a list of 1 to {VALUES_PATHS_MAX} paths"))
    })?;
    names.sort_unstable();
    names.dedup();
    let fits = |(path, digest): (&String, &Value)| {
        digest.is_string() && names.binary_search(&&**path).is_ok()
    };
    match &query["known"] {
        Value::Null => Ok(names),
        Value::Object(known) if known.iter().all(fits) => Ok(names),
        _ => Err(invalid("known", "`known` must map some of `paths` to their last `digest`")),
    }
}

fn parse_report(given: &Value) -> Result<Option<Report>, RpcError> {
    let report = Option::<Report>::deserialize(given).map_err(|_| {
        let form = "give `host` and `template`, and perhaps the strings `id`, `tried`, \
                    `installing`, `error`, `batch`, `wants`, `broke` and `died`, the whole numbers \
                    `failing_s`, `silent_s`, `retried`, `uptime_ms`, `good_revision` and \
                    `harm_revision`, and `held`, `stopped` and `has_turn`";
        invalid("report", form)
    })?;
    let Some(report) = report else { return Ok(None) };
    let Report { host, template, id, tried, installing, error, batch, wants, .. } = &report;
    if batch.as_ref().is_some_and(|it| it.len() > 20 || parse_size(it, 1).is_none()) {
        return Err(invalid("report", "`batch` must be a number or a percentage, as a string"));
    }
    for (key, text, bytes_max) in [
        ("host", Some(host), REPORT_NAME_BYTES_MAX),
        ("template", Some(template), REPORT_NAME_BYTES_MAX),
        ("id", id.as_ref(), 64),
        ("tried", tried.as_ref(), 64),
        ("installing", installing.as_ref(), 64),
        ("wants", wants.as_ref(), 64),
        ("broke", report.broke.as_ref(), 85),
        ("died", report.died.as_ref(), 85),
        ("error", error.as_ref(), REPORT_ERROR_BYTES_MAX),
    ] {
        if text
            .is_some_and(|it| !(1..=bytes_max).contains(&it.len()) || it.contains(char::is_control))
        {
            return Err(invalid(
                "report",
                format!("`{key}` must be one line of 1 to {bytes_max} bytes"),
            ));
        }
    }
    Ok(Some(report))
}

pub(super) fn deny(watch: &Watch<'_>, path: &ConfigPath, error: RpcError) -> RpcError {
    let call = watch.call;
    let details = AccessDetails { path: Some(path.as_str()), ..AccessDetails::of_call(call) };
    let source = format_request_source(call.source);
    watch.engine.auth.audit_denial(caller_name(call), &source, "config_get", details);
    let hint = error.hint.map(|hint| format!("; {hint}")).unwrap_or_default();
    RpcError::new(error.code, format!("{path}: {}", error.message))
        .field("paths")
        .hint(format!("the user needs a permit for config_get on {path}{hint}"))
}

#[derive(Serialize)]
struct Answer<'a> {
    paths: BTreeMap<&'a str, Entry<'a>>,
    cluster: &'a str,
    incarnation: u32,
    /// Only for a report with `batch`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    must_wait: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    released: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restored: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retried: Option<u64>,
    revision: u64,
    stale: bool,
}

#[derive(Serialize)]
struct Entry<'a> {
    digest: &'a str,
    /// The hashes of the secrets that `value` has in clear.
    #[serde(skip_serializing_if = "Option::is_none")]
    hashes: Option<&'a RawValue>,
    revision: u64,
    /// Absent if the caller knows the value, or if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
}

/// The answer copies each value's shared text, and builds no tree.
fn answer<'a>(watch: &Watch<'_>, names: &[&'a str], reading: &'a Reading) -> Answer<'a> {
    let state = &reading.state;
    let entries = watch.paths.iter().zip(&reading.entries).map(|((path, _), entry)| Entry {
        digest: &entry.encoded.digest,
        hashes: None,
        revision: state.config.revision_at(path).unwrap_or(0),
        value: entry.encoded.json.as_deref().filter(|_| entry.is_changed),
    });
    Answer {
        paths: names.iter().copied().zip(entries).collect(),
        cluster: state.cluster.id.as_str(),
        incarnation: state.cluster.incarnation,
        must_wait: false,
        released: last_release(state),
        restored: state.recovery.time,
        retried: last_retry(state, watch.paths.iter().map(|(path, _)| path.as_str())),
        revision: state.revision,
        stale: reading.is_stale,
    }
}

/// A stale answer reveals nothing, because its node may have missed a revocation.
async fn reveal<'a>(
    watch: &Watch<'_>,
    names: &[&'a str],
    reading: &'a Reading,
    answer: &mut Answer<'a>,
) -> Result<(), RpcError> {
    let (engine, call, state) = (watch.engine, watch.call, &*reading.state);
    let all = names.iter().zip(&watch.paths).zip(&reading.entries).filter(|_| !reading.is_stale);
    let secret = Vec::from_iter(all.filter(|((_, (at, _)), it)| it.encoded.has_secret(state, at)));
    for ((_, (path, _)), _) in &secret {
        secret_reveal::check_right(engine, call, state, path)?;
    }
    for ((name, (path, _)), entry) in secret.into_iter().filter(|(_, entry)| entry.is_changed) {
        let revealed = entry.encoded.revealed(engine, state, path)?;
        secret_reveal::record_read(engine, call, path, &revealed.version).await;
        if let Some(entry) = answer.paths.get_mut(name) {
            (entry.value, entry.hashes) = (Some(&*revealed.json), Some(&*revealed.hashes));
        }
    }
    Ok(())
}

/// Fails if the wait has ended because the login has, or because the node stops.
pub(super) fn check_ending(
    Watch { engine, call, .. }: &Watch<'_>,
    reading: Option<Reading>,
) -> Result<Reading, RpcError> {
    // The login was checked before the read index, and so on an older State.
    let login = call.caller.as_ref().map(|caller| login_validity::login_status(engine, caller));
    if login != Some(WebSocketLoginValidity::Valid) {
        return Err(RpcError::new(ErrorCode::LoginRequired, "the login has ended"));
    }
    reading
        .ok_or_else(|| RpcError::new(ErrorCode::NoMaster, "this node stops").hint("call another"))
}

/// Also returns whether the caller has got its turn.
async fn wait_for_change_or_turn(
    watch: &Watch<'_>,
    wait: Duration,
    turn: Option<TurnCall<'_>>,
) -> (Result<Option<Reading>, RpcError>, bool) {
    let cursors = &mut vec![(0, 0); watch.paths.len()];
    let mut until = Instant::now() + wait;
    let has_turn = turn.is_some();
    if let Some(mut turn) = turn {
        tokio::select! {
            biased;
            () = turn.granted() => until = Instant::now(),
            reading = Box::pin(watch.wait(until, cursors)) => return (reading, false),
        }
    }
    (watch.wait(until, cursors).await, has_turn)
}

async fn values(
    engine: Arc<Engine>,
    call: RpcCallContext,
    arguments: RpcArguments,
) -> Result<RpcResult, RpcError> {
    let query = arguments.value_at(0);
    let names = path_names(query)?;
    let mut paths = Vec::with_capacity(names.len());
    for name in &names {
        let path = ConfigPath::parse(name).map_err(|why| {
            invalid("paths", format!("{:?} is no path: {why}", tiebeam_proto::error::shown(name)))
        })?;
        paths.push((path, query["known"][name].as_str()));
    }
    let wait = Duration::from_secs_f64(arguments.seconds_or_default(1, 30, POLL_S)?);
    let is_stale = query["stale"] == true && engine.settings.load().allows_stale_reads();
    let consistency = if is_stale { Consistency::Stale } else { Consistency::Linearizable };
    let watcher = parse_report(&query["report"])?.map(|report| Watcher {
        user: caller_name(&call).to_owned(),
        paths: paths.iter().map(|(path, _)| path.as_str().to_owned()).collect(),
        report,
        ..Watcher::default()
    });
    let takes_turns = watcher.as_ref().is_some_and(|it| it.report.batch.is_some())
        && engine.applied.state().feature_level >= feature_level::SERVER_TURNS;
    let wanted = watcher.as_ref().filter(|_| takes_turns);
    let turn = wanted.and_then(|it| {
        Some(engine.server_reports.turn_calls.open(it.key(), it.report.wants.clone()?))
    });
    let watcher = Mutex::new(watcher);
    let open_call = Mutex::new(None);
    let on_allowed = &|| {
        if let Some(watcher) = watcher.lock().take() {
            *open_call.lock() = Some(engine.server_reports.insert(watcher));
        }
    };
    let watch = Watch {
        engine: &engine,
        call: &call,
        paths,
        subject: Subject::Values(Form::Exact),
        on_allowed,
        consistency,
        deny,
    };
    let (reading, has_turn) = wait_for_change_or_turn(&watch, wait, turn).await;
    if let Some(open_call) = open_call.lock().take() {
        open_call.end();
    }
    let reading = check_ending(&watch, reading?)?;
    let must_wait = takes_turns && !has_turn;
    let mut answer = Answer { must_wait, ..answer(&watch, &names, &reading) };
    if query["reveal"] == true {
        Box::pin(reveal(&watch, &names, &reading, &mut answer)).await?;
    }
    let json = serde_json::to_string(&answer);
    json.map(RpcResult::Encoded)
        .map_err(|error| RpcError::new(ErrorCode::Internal, error.to_string()))
}
