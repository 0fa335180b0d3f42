//! Runs a command on many nodes in batches, and merges the results.
//!
//! One node of many that fails makes the whole job fail, with each node's result in the output; it
//! is never plain ok. A node whose end is not known makes it indeterminate.

use crate::error::{invalid, within};
use crate::select;
use crate::{JobError, Run};
use futures_util::future::{BoxFuture, join_all};
use serde_json::{Map, Value, json};
use tiebeam_core::declaration::{Param, ParamType, Params};
use tiebeam_core::member::NodeState;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::{Outcome, RpcError};

/// The parameter `batch` of every job that runs something on nodes.
pub(crate) const BATCH: Param = Param::optional(
    "batch",
    ParamType::IntOrLine,
    "nodes at once, one group after the other: a number or \"20%\"; all if not given",
);
/// When to leave the groups that are not begun.
pub(crate) const STOP_AFTER_FAILURES: Param = Param::optional(
    "stop_after_failures",
    ParamType::Int,
    "begin no further group once so many nodes have failed; the others are `not_run`",
);

/// Checks [`BATCH`] and [`STOP_AFTER_FAILURES`].
pub(crate) fn check(params: &Params) -> Result<(), RpcError> {
    let batch = params.get("batch").and_then(Value::as_str);
    if batch.is_some_and(|text| Batches::size_of(text, 1).is_none()) {
        return Err(invalid("batch", "`batch` must be a number of nodes or a share: 3 or \"20%\""));
    }
    within(params, "stop_after_failures", 1..=i64::MAX)
}

#[derive(Clone, Debug)]
pub(crate) struct NodeResult {
    /// Its part of the output.
    pub output: Value,
    pub outcome: Outcome,
    /// The error, if the outcome is not ok.
    pub why: String,
    /// Whether the whole job has to stop: it was cancelled, its deadline passed, or the command is
    /// not waited for any more.
    pub last: bool,
}

impl NodeResult {
    /// Summarises a command's record.
    pub fn of(result: &Result<CommandRecord, JobError>) -> NodeResult {
        match result {
            Ok(record) => NodeResult::of_record(record),
            Err(error) => NodeResult {
                output: json!({"result": result_of(error), "error": error.to_string()}),
                outcome: error.outcome(),
                why: error.to_string(),
                last: matches!(
                    error,
                    JobError::Cancelled(_) | JobError::Timeout(_) | JobError::Indeterminate(_)
                ),
            },
        }
    }

    fn of_record(record: &CommandRecord) -> NodeResult {
        let mut output = json!({
            "result": record.result,
            "status": record.status,
            "output": record.output,
            "output_bytes": record.output_bytes,
            "truncated": record.truncated,
        });
        if let Some(evidence) = &record.evidence {
            output["evidence"] = json!(evidence);
        }
        let ended = record.status.map(|status| match status {
            0.. => format!("exit status {status}"),
            _ => format!("ended by signal {}", status.unsigned_abs()),
        });
        let known = record.evidence.clone().or(ended).unwrap_or_else(|| "no more is known".into());
        let (outcome, why) = match record.result.as_str() {
            "ok" => (Outcome::Ok, String::new()),
            "timeout" => (Outcome::Failed, "did not end in time".to_owned()),
            "cancelled" => (Outcome::Cancelled, "cancelled".to_owned()),
            "refused" => (Outcome::Failed, format!("refused: {known}")),
            "indeterminate" | "open" => (Outcome::Indeterminate, format!("unknown: {known}")),
            _ => (Outcome::Failed, known),
        };
        NodeResult { output, outcome, why, last: outcome == Outcome::Cancelled }
    }

    /// The same as a failure.
    pub fn failed(self, why: impl Into<String>) -> NodeResult {
        NodeResult { outcome: Outcome::Failed, why: why.into(), ..self }
    }
}

/// The word for a command that has no record of its own.
fn result_of(error: &JobError) -> &'static str {
    match error {
        JobError::NotRun(_) => "not_run",
        other => other.outcome().name(),
    }
}

/// The batch size, and the number of failures after which to stop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batches {
    /// Nodes of a batch.
    pub size: usize,
    /// Nodes that may fail before no further batch is begun.
    pub failures_max: usize,
}

impl Batches {
    /// Reads [`BATCH`] and [`STOP_AFTER_FAILURES`]. By default all nodes run at once.
    pub fn of(run: &Run, nodes: usize) -> Batches {
        let size = run.text("batch").and_then(|text| Batches::size_of(text, nodes));
        let failures = run.int("stop_after_failures").and_then(|most| usize::try_from(most).ok());
        Batches { size: size.unwrap_or(usize::MAX), failures_max: failures.unwrap_or(usize::MAX) }
    }

    /// Reads `3` or `20%` of `nodes`; `None` if it is neither.
    pub fn size_of(text: &str, nodes: usize) -> Option<usize> {
        let size = match text.strip_suffix('%') {
            None => text.parse().ok()?,
            Some(percent) => {
                let percent = percent.parse::<usize>().ok().filter(|p| (1..=100).contains(p))?;
                (nodes * percent).div_ceil(100).max(1)
            }
        };
        (size > 0).then_some(size)
    }
}

/// Does `each` on every node and gathers the ends.
pub(crate) async fn on_nodes(
    run: &Run,
    nodes: &[u32],
    batches: Batches,
    each: impl Fn(u32) -> BoxFuture<'static, NodeResult>,
) -> Result<Value, JobError> {
    let mut ends: Vec<(u32, NodeResult)> = Vec::new();
    for batch in nodes.chunks(batches.size.max(1)) {
        let failures = ends.iter().filter(|(_, end)| end.outcome != Outcome::Ok).count();
        if failures >= batches.failures_max || ends.iter().any(|(_, end)| end.last) {
            break;
        }
        let percent = ends.len() * 100 / nodes.len().max(1);
        run.world().progress(u8::try_from(percent).unwrap_or(100), &under_way(run, batch));
        let results = join_all(batch.iter().map(|node| each(*node))).await;
        ends.extend(batch.iter().copied().zip(results));
    }
    let not_run: Vec<u32> = nodes.iter().skip(ends.len()).copied().collect();
    gather(&ends, &not_run)
}

/// The progress text for a batch. An offline node is awaited, because it may return, and may have
/// started the command.
fn under_way(run: &Run, batch: &[u32]) -> String {
    let is_offline = |node: &u32| run.cluster().node_state(*node) == NodeState::Offline;
    let offline: Vec<u32> = batch.iter().copied().filter(is_offline).collect();
    let named = select::listed(batch);
    if offline.is_empty() {
        return named;
    }
    format!("{named}; {} offline and waited for", select::be(&offline))
}

fn gather(ends: &[(u32, NodeResult)], not_run: &[u32]) -> Result<Value, JobError> {
    let mut output: Map<String, Value> =
        ends.iter().map(|(node, end)| (node.to_string(), end.output.clone())).collect();
    output.extend(not_run.iter().map(|node| (node.to_string(), json!({"result": "not_run"}))));
    let bad: Vec<&(u32, NodeResult)> =
        ends.iter().filter(|(_, end)| end.outcome != Outcome::Ok).collect();
    let output = Value::Object(output);
    if bad.is_empty() {
        return Ok(output);
    }
    let whole = ends.len() + not_run.len();
    let named: Vec<String> =
        bad.iter().map(|(node, end)| format!("node {node}: {}", end.why)).collect();
    let mut text = format!("{} of {whole} nodes did not succeed: {}", bad.len(), named.join("; "));
    if !not_run.is_empty() {
        text.push_str(&format!("; not run on {}", select::listed(not_run)));
    }
    let worst = [Outcome::Indeterminate, Outcome::Cancelled, Outcome::Timeout];
    let worst = worst.into_iter().find(|worst| bad.iter().any(|(_, end)| end.outcome == *worst));
    Err(JobError::Partly { outcome: worst.unwrap_or(Outcome::Failed), text, output })
}
