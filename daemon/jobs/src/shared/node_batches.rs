//! Runs a command on many nodes in batches, and merges the results.
//!
//! If any node fails, the job fails, and the output has each node's result. If any node's result is
//! unknown, the job is indeterminate.

use super::batch_limits::BatchLimits;
use super::node_selector;
use crate::{JobError, Run};
use futures_util::future::{BoxFuture, join_all};
use serde_json::{Map, Value, json};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::CommandRecord;

const LAST_LINE_CHARS_MAX: usize = 300;

#[derive(Clone, Debug)]
pub(crate) struct NodeResult {
    /// This node's entry in the job's output.
    pub output: Value,
    pub outcome: Outcome,
    /// The error, if the outcome is not ok.
    pub error: String,
    /// Whether the job must stop, because it was cancelled, its deadline passed, or it has stopped
    /// waiting for the command.
    pub stops_job: bool,
    /// Whether the node was suspended before its turn. That is no failure.
    pub is_skipped: bool,
}

impl NodeResult {
    /// Builds a node's result from its command's record, or from the error that prevented a record.
    pub fn from_result(result: &Result<CommandRecord, JobError>) -> NodeResult {
        match result {
            Ok(record) => NodeResult::from_record(record),
            Err(error) => NodeResult {
                output: json!({"result": error_result_name(error), "error": error.to_string()}),
                outcome: error.outcome(),
                error: error.to_string(),
                stops_job: matches!(
                    error,
                    JobError::Cancelled(_) | JobError::Timeout(_) | JobError::Indeterminate(_)
                ),
                is_skipped: *error == JobError::Suspended,
            },
        }
    }

    fn from_record(record: &CommandRecord) -> NodeResult {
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
        let detail = record.evidence.clone().or(ended).unwrap_or_else(|| "no more is known".into());
        let (outcome, why) = match record.result.as_str() {
            "ok" => (Outcome::Ok, String::new()),
            "timeout" => (Outcome::Failed, "did not end in time".to_owned()),
            "cancelled" => (Outcome::Cancelled, "cancelled".to_owned()),
            "refused" => (Outcome::Failed, format!("refused: {detail}")),
            "indeterminate" | "open" => (Outcome::Indeterminate, format!("unknown: {detail}")),
            _ => (Outcome::Failed, detail),
        };
        let stops_job = outcome == Outcome::Cancelled;
        NodeResult { output, outcome, error: why, stops_job, is_skipped: false }
    }

    /// Turns this result into a failure with the given reason.
    pub fn into_failure(self, why: impl Into<String>) -> NodeResult {
        NodeResult { outcome: Outcome::Failed, error: why.into(), ..self }
    }
}

/// Returns the last non-empty output line of a failed command, for use in an error message. Returns
/// `None` if the node has already explained the failure in the record's field `evidence`.
pub(crate) fn failed_command_last_line(record: &CommandRecord) -> Option<String> {
    let line = record.output.lines().map(str::trim).rfind(|line| !line.is_empty());
    let line = line.filter(|_| record.result == "failed" && record.evidence.is_none())?;
    Some(line.chars().filter(|c| !c.is_control()).take(LAST_LINE_CHARS_MAX).collect())
}

/// The value of `result` in a node's output, for a command that ended with an error instead of a
/// command record.
fn error_result_name(error: &JobError) -> &'static str {
    match error {
        JobError::NotRun(_) => "not_run",
        other => other.outcome().name(),
    }
}

/// Runs `each` on every node, batch by batch, and merges the results.
pub(crate) async fn run_in_batches(
    run: &Run,
    nodes: &[u32],
    batches: BatchLimits,
    each: impl Fn(u32) -> BoxFuture<'static, NodeResult>,
) -> Result<Value, JobError> {
    let mut ends: Vec<(u32, NodeResult)> = Vec::new();
    let mut skipped = Vec::new();
    for batch in nodes.chunks(batches.size.max(1)) {
        let counts = |node: u32| !batches.counts_only_harm || has_begun_on(run, node);
        let failures =
            ends.iter().filter(|(node, end)| end.outcome != Outcome::Ok && counts(*node)).count();
        if failures >= batches.failures_max || ends.iter().any(|(_, end)| end.stops_job) {
            break;
        }
        let percent = (ends.len() + skipped.len()) * 100 / nodes.len().max(1);
        run.environment().report_progress(
            u8::try_from(percent).unwrap_or(100),
            &batch_progress_text(run, batch),
        );
        let results = join_all(batch.iter().map(|node| each(*node))).await;
        ends.extend(batch.iter().copied().zip(results));
        skipped.extend(ends.extract_if(.., |(_, end)| end.is_skipped).map(|(node, _)| node));
    }
    if !skipped.is_empty() {
        node_selector::report_suspended(run, &skipped, ends.len())?;
    }
    let not_run: Vec<u32> = nodes.iter().skip(ends.len() + skipped.len()).copied().collect();
    merge_node_results(&ends, &not_run)
}

/// Whether any command of the job may have run on the node.
fn has_begun_on(run: &Run, node: u32) -> bool {
    run.environment().own_job().is_none_or(|job| {
        job.record.commands.iter().any(|it| it.node == node && it.result != "refused")
    })
}

/// The progress message for a batch. The message names offline nodes. The job waits for those,
/// because they may return and may have started the command.
fn batch_progress_text(run: &Run, batch: &[u32]) -> String {
    let is_offline = |node: &u32| run.cluster().node_state(*node).is_offline();
    let offline: Vec<u32> = batch.iter().copied().filter(is_offline).collect();
    let named = node_selector::format_nodes(batch);
    if offline.is_empty() {
        return named;
    }
    format!("{named}; {} offline and waited for", node_selector::format_nodes_is_or_are(&offline))
}

fn merge_node_results(ends: &[(u32, NodeResult)], not_run: &[u32]) -> Result<Value, JobError> {
    let mut output: Map<String, Value> =
        ends.iter().map(|(node, end)| (node.to_string(), end.output.clone())).collect();
    output.extend(not_run.iter().map(|node| (node.to_string(), json!({"result": "not_run"}))));
    let bad: Vec<&(u32, NodeResult)> =
        ends.iter().filter(|(_, end)| end.outcome != Outcome::Ok).collect();
    let output = Value::Object(output);
    if bad.is_empty() {
        return Ok(output);
    }
    let total = ends.len() + not_run.len();
    let named: Vec<String> =
        bad.iter().map(|(node, end)| format!("node {node}: {}", end.error)).collect();
    let mut text = format!("{} of {total} nodes did not succeed: {}", bad.len(), named.join("; "));
    if !not_run.is_empty() {
        text.push_str(&format!("; not run on {}", node_selector::format_nodes(not_run)));
    }
    let worst = [Outcome::Indeterminate, Outcome::Cancelled, Outcome::Timeout];
    let worst = worst.into_iter().find(|worst| bad.iter().any(|(_, end)| end.outcome == *worst));
    Err(JobError::Partly { outcome: worst.unwrap_or(Outcome::Failed), text, output })
}
