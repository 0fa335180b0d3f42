//! What Slurm says of its nodes: one `sinfo` for all of them.

use crate::child;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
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
