//! Queries all Slurm nodes with one `sinfo` and one `squeue` call, and drains or resumes a node
//! with `scontrol`.

use crate::action_progress_output::{DeviceActionCompletedResult, print_progress};
use crate::{action_deadline, subprocess};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::check::{self, Failure, FailureKind};
use tiebeam_devices::probe_action_request::{NOT_RESPONDING, REASON_KEPT, SlurmDrainRequest};
use tiebeam_devices::probe_protocol::{DeviceCheckReport, DevicePollResult};
use tiebeam_devices::{hostlist, slurm_node_state, slurm_power_saving};

/// The timeout of a Slurm command. Without a controller, Slurm's programs retry for minutes.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of `squeue`. It is longer because `squeue` also fetches all pending jobs from the
/// controller.
const SQUEUE_TIMEOUT: Duration = Duration::from_secs(14);
/// Maximum output size, enough for ten thousand nodes in ten partitions each.
const OUTPUT_BYTES_MAX: u64 = 32 << 20;
/// The character that starts each node's record in the output of `sinfo`. A newline would not work,
/// because a drain reason may contain newlines. The reason may also contain `|`, so it is the last
/// field.
const RECORD_SEPARATOR: char = '\u{1e}';

/// Runs one of Slurm's programs and returns its output.
async fn run_slurm_command(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut command = subprocess::new_command(program);
    command.args(arguments).env("TZ", "UTC");
    let ended = subprocess::run_with_limits(
        command,
        if program == "squeue" { SQUEUE_TIMEOUT } else { TIMEOUT },
        OUTPUT_BYTES_MAX,
    )
    .await?;
    if ended.timed_out || ended.errors.contains("Unable to contact slurm controller") {
        return Err(FailureKind::Silent.into_failure("Slurm's controller does not answer"));
    }
    match ended.status {
        Some(0) => Ok(ended.output),
        _ => Err(FailureKind::Failed
            .into_failure(format!("{program} failed: {}", ended.last_error_line()))),
    }
}

/// Runs `sinfo` and returns a report for each Slurm node name. A report holds the node's state
/// (`slurm`), the reason for that state (`reason`), and the time at which the reason was set
/// (`since`).
pub async fn query_nodes() -> DevicePollResult {
    let format = format!("{RECORD_SEPARATOR}%N|%T|%H|%E");
    Ok(parse_sinfo(
        &run_slurm_command("sinfo", &["--noheader", "--all", "--Node", "--format", &format])
            .await?,
    ))
}

/// Queries the Slurm nodes, and counts their jobs for the check `jobs`. Counting needs `squeue`,
/// because a node's state does not show suspended jobs.
pub async fn query_nodes_with_jobs() -> DevicePollResult {
    let mut nodes = query_nodes().await?;
    let counts = count_jobs_per_node().await;
    for (name, report) in &mut nodes {
        let count = counts.as_ref().map(|counts| json!(counts.get(name).unwrap_or(&0)));
        report.cells.insert(CheckKind::Jobs, count.map_err(Failure::clone));
    }
    Ok(nodes)
}

pub async fn query_power_saving() -> DevicePollResult {
    let config = run_slurm_command("scontrol", &["show", "config"]).await?;
    let partitions =
        run_slurm_command("scontrol", &["--all", "--oneliner", "show", "partition"]).await?;
    let report = |(node, seconds)| {
        let details = [("suspend_s".to_owned(), json!(seconds))].into_iter().collect();
        (node, DeviceCheckReport { details, ..DeviceCheckReport::default() })
    };
    Ok(slurm_power_saving::suspend_times(&config, &partitions).into_iter().map(report).collect())
}

async fn count_jobs_per_node() -> Result<BTreeMap<String, u64>, Failure> {
    // By default `squeue` lists every job that has not ended. A pending job has no nodes.
    let queue = run_slurm_command("squeue", &["--noheader", "--all", "--format", "%N"]).await?;
    let mut counts = BTreeMap::new();
    for list in queue.lines() {
        let names = hostlist::expand(list);
        let names =
            names.map_err(|why| FailureKind::Failed.into_failure(format!("squeue: {why}")))?;
        names.into_iter().for_each(|name| *counts.entry(name).or_default() += 1);
    }
    Ok(counts)
}

/// Drains or resumes a node. A drain that a person has set is never overwritten or lifted.
pub async fn drain_or_resume(
    change: SlurmDrainRequest,
    node: &str,
    our_reason: &str,
) -> DeviceActionCompletedResult {
    let query = async || {
        let found = query_nodes().await?.remove(node);
        found.ok_or_else(|| FailureKind::Failed.into_failure("Slurm has no such node"))
    };
    let reason_arg = format!("Reason={our_reason}");
    let mut found = query().await?;
    // Slurm may not have noticed the restart of a node that was not drained. Only a drain and a
    // resume make it ask slurmd.
    if change == SlurmDrainRequest::Resume
        && found.value_of_check(&CheckKind::Reason).is_null()
        && found.value_of_check(&CheckKind::Slurm) == "idle"
    {
        action_deadline::ensure_time_left(4 * TIMEOUT.as_secs())?;
        run_scontrol_update(node, &["State=DRAIN", &reason_arg]).await;
        found = query().await?;
    }
    let state = found.value_of_check(&CheckKind::Slurm).as_str().unwrap_or_default();
    let reason = found.value_of_check(&CheckKind::Reason).as_str();
    let same_reason = format!("Reason={}", reason.unwrap_or_default());
    let is_ours = |reason: &str| {
        slurm_node_state::parse_drain_job_id(reason)
            == slurm_node_state::parse_drain_job_id(our_reason)
    };
    let update: &[&str] = match (change, reason) {
        (SlurmDrainRequest::Drain, None | Some(NOT_RESPONDING)) => &[
            "State=DRAIN",
            &format!("Reason={}", slurm_node_state::drain_reason(our_reason, state)),
        ],
        (SlurmDrainRequest::Drain, Some(reason)) if slurm_node_state::is_in_service(state) => &[
            "State=DRAIN",
            &format!("Reason={}", slurm_node_state::append_former_reason(our_reason, reason)),
        ],
        // Drain the node, but keep its existing reason text. States such as `reboot` and `maint` do
        // not show whether the node is already drained, so the reason may belong to an
        // administrator's drain.
        (SlurmDrainRequest::Drain, Some(_)) if !slurm_node_state::is_out_of_service(state) => {
            &["State=DRAIN", &same_reason]
        }
        (SlurmDrainRequest::Undrain, Some(reason)) if is_ours(reason) => &["State=UNDRAIN"],
        (SlurmDrainRequest::Resume, Some(reason))
            if slurm_node_state::is_restart_drain_reason(reason) =>
        {
            &["State=RESUME"]
        }
        (_, None) => return Ok(true),
        (_, Some(reason)) => {
            print_progress(format!("{REASON_KEPT}{reason}"));
            return Ok(true);
        }
    };
    action_deadline::ensure_time_left(2 * TIMEOUT.as_secs())?;
    if change == SlurmDrainRequest::Resume && state.starts_with("drained") {
        // Set the node to DOWN before resuming it, because Slurm then expects the node to restart.
        // A rebooted machine may accept ssh logins, and so be resumed, before its slurmd has
        // started. Slurm would otherwise treat the later start of slurmd as an unexpected reboot.
        run_scontrol_update(node, &["State=DOWN", &reason_arg]).await;
    }
    Ok(run_scontrol_update(node, update).await)
}

async fn run_scontrol_update(node: &str, update: &[&str]) -> bool {
    let result =
        run_slurm_command("scontrol", &[&["update", &format!("NodeName={node}")], update].concat())
            .await;
    print_progress(
        result.as_ref().map_or_else(Failure::to_string, |_| format!("sent {}", update[0])),
    );
    result.is_ok()
}

/// Parses the output of `sinfo`. A node in two partitions is printed twice, but gets one entry.
pub fn parse_sinfo(output: &str) -> BTreeMap<String, DeviceCheckReport> {
    let node = |record: &str| {
        let [name, state, since, reason] = record.splitn(4, '|').collect::<Vec<_>>()[..] else {
            return None;
        };
        let reason = Some(check::printable_chars(reason).collect::<String>());
        let reason = reason.filter(|reason| !["", "none"].contains(&reason.as_str()));
        let since = since.starts_with(char::is_numeric).then(|| format!("{}Z", since.trim()));
        let cells: [(CheckKind, Value); 3] = [
            (CheckKind::Slurm, json!(check::sanitize_line(state))),
            (CheckKind::Since, json!(since)),
            (CheckKind::Reason, json!(reason)),
        ];
        let cells = cells.map(|(check, value)| (check, Ok(value))).into();
        Some((name.trim().to_owned(), DeviceCheckReport { cells, ..DeviceCheckReport::default() }))
    };
    output.split(RECORD_SEPARATOR).filter_map(node).collect()
}
