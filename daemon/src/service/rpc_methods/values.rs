//! The method `values`: several paths at one revision, from any node, and without a record.

use super::arguments::RpcArguments;
use super::server_report::{self, ReportingCall};
use super::value_watch::{Consistency, Interest, Reading, wait_until};
use super::watch_rights::{Refusal, check_ending, check_paths};
use super::watched_values::{self, WatchedValues};
use super::{RpcLoginRequirement, RpcMethodDeclaration, secret_reveal};
use crate::engine::Engine;
use crate::engine::event_subscriptions::POLL_S;
use crate::engine::turn_calls::TurnCall;
use crate::engine::value_digests::Form;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::templates::{last_release, last_retry};
use tiebeam_core::{ConfigPath, State};
use tiebeam_jobs::framework::servers::Report;
use tiebeam_proto::error::shown;
use tiebeam_proto::keys::KeyMatch;
use tiebeam_proto::limits::VALUES_PATHS_MAX;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::service_trait::{RpcCallContext, RpcMethodPlacement, RpcResult};
use tokio::time::Instant;

pub(super) const VALUES: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "values",
    class: RpcMethodPlacement::Watch,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["query", "timeout_s"],
    signatures: &[&["struct", "struct"], &["struct", "struct", "double"]],
    help: "values({paths, known, stale, reveal}[, timeout_s]): the values at several paths, all of \
           one revision. With `known`, a map from paths to digests, it waits until one differs. \
           With `stale`, a node without a master answers too. With `reveal`, the secrets below \
           `app` are in clear, unless the answer is stale",
    run: |engine, call, arguments| Box::pin(values(engine, call, arguments)),
};

pub(super) fn invalid(field: &str, text: impl Into<String>) -> RpcError {
    RpcError::new(ErrorCode::InvalidArguments, text.into()).field(field)
}

struct Query<'a> {
    /// The paths as the caller has spelt them, in the order of `paths` and `known`.
    names: Vec<&'a str>,
    paths: Vec<ConfigPath>,
    known: Vec<Option<&'a str>>,
    stale: bool,
    reveal: bool,
    report: Option<Box<Report>>,
}

impl Query<'_> {
    fn parse(query: &Value) -> Result<Query<'_>, RpcError> {
        let keys = query.as_object().ok_or_else(|| invalid("query", "give a map with `paths`"))?;
        let is_known = |key: &str| ["paths", "known", "stale", "reveal", "report"].contains(&key);
        if let Some(key) = keys.keys().find(|it| !is_known(it)).map(|it| shown(it)) {
            let known = "`paths`, `known`, `stale`, `reveal` or `report`";
            return Err(invalid(&key, format!("there is no `{key}`: give {known}")));
        }
        let flag = |name: &str| match query[name] {
            Value::Null => Ok(false),
            Value::Bool(flag) => Ok(flag),
            _ => Err(invalid(name, format!("`{name}` must be true or false"))),
        };
        let (stale, reveal) = (flag("stale")?, flag("reveal")?);
        let names = parse_names(&query["paths"])?;
        let known = parse_known(&query["known"], &names)?;
        let parse = |name: &&str| {
            ConfigPath::parse(name)
                .map_err(|why| invalid("paths", format!("{:?} is no path: {why}", shown(name))))
        };
        let paths = names.iter().map(parse).collect::<Result<_, _>>()?;
        let report = server_report::parse(&query["report"])?.map(Box::new);
        Ok(Query { names, paths, known, stale, reveal, report })
    }
}

fn parse_names(paths: &Value) -> Result<Vec<&str>, RpcError> {
    let list = paths.as_array().filter(|it| (1..=VALUES_PATHS_MAX).contains(&it.len()));
    let names = list.and_then(|it| it.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
    let mut names = names.ok_or_else(|| {
        invalid("paths", format!("`paths` must be a list of 1 to {VALUES_PATHS_MAX} paths"))
    })?;
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

fn parse_known<'a>(known: &'a Value, names: &[&str]) -> Result<Vec<Option<&'a str>>, RpcError> {
    let digests = Vec::from_iter(names.iter().map(|name| known[name].as_str()));
    if known.is_null()
        || known.as_object().map(|it| it.len()) == Some(digests.iter().flatten().count())
    {
        return Ok(digests);
    }
    Err(invalid("known", "`known` must map some of `paths` to their last `digest`"))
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
fn answer<'a>(
    query: &Query<'a>,
    reading: &'a Reading,
    entries: &'a [watched_values::Entry],
) -> Answer<'a> {
    let state = &reading.state;
    let entries = query.paths.iter().zip(entries).map(|(path, entry)| Entry {
        digest: &entry.encoded.digest,
        hashes: None,
        revision: state.config.revision_at(path).unwrap_or(0),
        value: entry.encoded.json.as_deref().filter(|_| entry.is_changed),
    });
    Answer {
        paths: query.names.iter().copied().zip(entries).collect(),
        cluster: state.cluster.id.as_str(),
        incarnation: state.cluster.incarnation,
        must_wait: false,
        released: last_release(state),
        restored: state.recovery.time,
        retried: last_retry(state, query.paths.iter().map(ConfigPath::as_str)),
        revision: state.revision,
        stale: reading.is_stale,
    }
}

async fn reveal<'a>(
    Interest { engine, call, paths, .. }: &Interest<'_>,
    state: &State,
    entries: &'a [watched_values::Entry],
    answer: &mut Answer<'a>,
) -> Result<(), RpcError> {
    // The answer's map has the order of the sorted names.
    let all = paths.iter().zip(entries).zip(answer.paths.values_mut());
    let mut secret = Vec::from_iter(all);
    secret.retain(|((path, entry), _)| entry.encoded.has_secret(state, path));
    for ((path, _), _) in &secret {
        secret_reveal::check_right(engine, call, state, path)?;
    }
    secret.retain(|((_, entry), _)| entry.is_changed);
    for ((path, entry), shown) in secret {
        let revealed = entry.encoded.revealed(engine, state, path)?;
        secret_reveal::record_read(engine, call, path, &revealed.version).await;
        (shown.value, shown.hashes) = (Some(&*revealed.json), Some(&*revealed.hashes));
    }
    Ok(())
}

async fn is_due(
    watched: &WatchedValues<'_>,
    server: Option<&ReportingCall<'_>>,
    state: Arc<State>,
) -> Result<bool, Refusal> {
    check_paths(&watched.interest, &state)?;
    server.into_iter().for_each(ReportingCall::store);
    Ok(watched.differs(&state).await?)
}

/// Also returns whether the caller has got its turn.
async fn wait_for_change_or_turn<F: Future>(
    wait: impl Fn(Instant) -> F,
    mut until: Instant,
    turn: Option<TurnCall<'_>>,
) -> (F::Output, bool) {
    let has_turn = turn.is_some();
    if let Some(mut turn) = turn {
        tokio::select! {
            biased;
            () = turn.granted() => until = Instant::now(),
            ending = Box::pin(wait(until)) => return (ending, false),
        }
    }
    (wait(until).await, has_turn)
}

async fn values(
    engine: Arc<Engine>,
    call: RpcCallContext,
    arguments: RpcArguments,
) -> Result<RpcResult, RpcError> {
    let mut query = Query::parse(arguments.value_at(0))?;
    let mut timeout = Duration::from_secs_f64(arguments.seconds_or_default(1, 30, POLL_S)?);
    if query.known.contains(&None) {
        timeout = Duration::ZERO;
    }
    let report = query.report.take();
    let interest = Interest {
        engine: &engine,
        call: &call,
        paths: &query.paths,
        rule: KeyMatch::Key,
        lock_keys: None,
    };
    let (server, turn) = report.map(|it| ReportingCall::begin(&interest, *it)).unzip();
    let server = server.as_deref();
    let watched = &WatchedValues { interest, known: &query.known, form: Form::Exact };
    let consistency = Consistency::on_any_node(&engine, query.stale);
    let wait = |until| {
        wait_until(&watched.interest, consistency, until, move |it| is_due(watched, server, it))
    };
    let until = Instant::now() + timeout;
    let (ending, has_turn) = wait_for_change_or_turn(wait, until, turn.flatten()).await;
    server.into_iter().for_each(ReportingCall::end);
    let reading = check_ending(&watched.interest, ending)?;
    let entries = watched.read(&reading.state).await?;
    let must_wait = server.is_some_and(|it| it.takes_turns) && !has_turn;
    let mut answer = Answer { must_wait, ..answer(&query, &reading, &entries) };
    // A stale answer reveals nothing, because its node may have missed a revocation.
    if query.reveal && !reading.is_stale {
        Box::pin(reveal(&watched.interest, &reading.state, &entries, &mut answer)).await?;
    }
    let json = serde_json::to_string(&answer);
    json.map(RpcResult::Encoded)
        .map_err(|error| RpcError::new(ErrorCode::Internal, error.to_string()))
}
