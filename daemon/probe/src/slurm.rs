//! Slurm: one `sinfo` for all of its nodes, and `scontrol` to drain and resume one.

use crate::evidence::{Done, tell};
use crate::{child, expiry};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_devices::act::{DRAIN_MARK, Draining, NOT_RESPONDING, REASON_KEPT};
use tiebeam_devices::cell::{self, Fault, Miss};
use tiebeam_devices::check::Check;
use tiebeam_devices::order::{Finding, Surveyed};

/// Without a controller Slurm's programs try again for minutes.
const LIMIT: Duration = Duration::from_secs(5);
/// Ten thousand nodes in ten partitions each.
const OUTPUT_BYTES_MAX: u64 = 32 << 20;
/// Begins each record: a reason may hold `|` and line ends, so it comes last.
const RECORD: char = '\u{1e}';

/// Runs one of Slurm's programs and returns its output.
async fn call(program: &str, arguments: &[&str]) -> Result<String, Miss> {
    let mut command = child::command(program);
    command.args(arguments).env("TZ", "UTC");
    let ended = child::run(command, LIMIT, OUTPUT_BYTES_MAX).await?;
    if ended.is_late || ended.errors.contains("Unable to contact slurm controller") {
        return Err(Fault::Silent.because("Slurm's controller does not answer"));
    }
    match ended.status {
        Some(0) => Ok(ended.output),
        _ => Err(Fault::Failed.because(format!("{program} failed: {}", ended.complaint()))),
    }
}

/// The cells `slurm`, `reason` and `since` by Slurm's names of its nodes.
pub async fn ask() -> Surveyed {
    let format = format!("{RECORD}%N|%T|%H|%E");
    Ok(read(&call("sinfo", &["--noheader", "--all", "--Node", "--format", &format]).await?))
}

/// Drains or resumes a node, and never overwrites or lifts a person's reason.
pub async fn change(change: Draining, node: &str, ours: &str) -> Done {
    let found = ask().await?.remove(node);
    let found = found.ok_or_else(|| Fault::Failed.because("Slurm has no such node"))?;
    let is_restart = |reason: &str| {
        reason.starts_with(DRAIN_MARK)
            || [NOT_RESPONDING, "Node unexpectedly rebooted"].contains(&reason)
    };
    let mark = format!("Reason={ours}");
    let update: &[&str] = match (change, found.value(&Check::Reason).as_str()) {
        (Draining::Drain, None | Some(NOT_RESPONDING)) => &["State=DRAIN", &mark],
        (Draining::Undrain, Some(reason)) if reason == ours => &["State=UNDRAIN"],
        (Draining::Resume, Some(reason)) if is_restart(reason) => &["State=RESUME"],
        (_, None) => return Ok(true),
        (_, Some(reason)) => {
            tell(format!("{REASON_KEPT}{reason}"));
            return Ok(true);
        }
    };
    let is_drained = found.value(&Check::Slurm).as_str().is_some_and(|s| s.starts_with("drained"));
    expiry::check(2 * LIMIT.as_secs())?;
    if change == Draining::Resume && is_drained {
        // slurmd may start after sshd, and Slurm would then call the restart unexpected. Of a node
        // that is resumed from down, Slurm expects a new start.
        set(node, &["State=DOWN", &mark]).await;
    }
    Ok(set(node, update).await)
}

async fn set(node: &str, update: &[&str]) -> bool {
    let said = call("scontrol", &[&["update", &format!("NodeName={node}")], update].concat()).await;
    tell(said.as_ref().map_or_else(Miss::to_string, |_| format!("sent {}", update[0])));
    said.is_ok()
}

/// A node in two partitions is printed twice, and is one entry.
fn read(output: &str) -> BTreeMap<String, Finding> {
    let node = |record: &str| {
        let [name, state, since, reason] = record.splitn(4, '|').collect::<Vec<_>>()[..] else {
            return None;
        };
        let reason = Some(cell::printable(reason).collect::<String>());
        let reason = reason.filter(|reason| !["", "none"].contains(&reason.as_str()));
        let since = since.starts_with(char::is_numeric).then(|| format!("{}Z", since.trim()));
        let cells: [(Check, Value); 3] = [
            (Check::Slurm, json!(cell::line(state))),
            (Check::Since, json!(since)),
            (Check::Reason, json!(reason)),
        ];
        let cells = cells.map(|(check, value)| (check, Ok(value))).into();
        Some((name.trim().to_owned(), Finding { cells, ..Finding::default() }))
    };
    output.split(RECORD).filter_map(node).collect()
}
