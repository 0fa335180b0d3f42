//! The steps of a template's rollout on a node, and the node's report.

use serde::{Deserialize, Serialize};

/// A node's part in a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RolloutStep {
    /// Renders the files, and checks the node's settings and drift. It writes nothing.
    Prepare,
    /// The same, with the diff in the report.
    Diff,
    /// Writes the files, and runs the commands. A failure restores the old files.
    Install,
    /// Brings back the files that this job's installation has replaced.
    Restore,
}

/// The end of a step on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RolloutReport {
    /// Whether the files differed, or a reload was due.
    pub is_changed: bool,
    /// Whether the node needs the step `Install`, if only to note that the files are its own.
    pub needs_install: bool,
    /// A unified diff of the files that everybody may read.
    pub diff: String,
    /// The reason why the step has failed. It has no value of the configuration.
    pub error: Option<String>,
}

/// In a step's log, the line before a command's output is this and the command's key.
pub const HEADING_PREFIX: &str = "-- ";

impl RolloutReport {
    /// The start of what the command that `error` names has printed, as one line. The node has
    /// replaced the secrets in the log, so the report itself does not have this text.
    pub fn output_of_failed_command(&self, log: &str) -> Option<String> {
        let (command, _) = self.error.as_ref()?.strip_prefix('`')?.split_once('`')?;
        let (_, rest) = log.split_once(&format!("{HEADING_PREFIX}{command}\n"))?;
        let lines = rest.lines().take_while(|line| !line.starts_with(HEADING_PREFIX));
        let text = Vec::from_iter(lines.map(str::trim).filter(|line| !line.is_empty())).join("; ");
        let shown: String = text.chars().filter(|c| !c.is_control()).take(400).collect();
        (!shown.is_empty()).then_some(shown)
    }
}
