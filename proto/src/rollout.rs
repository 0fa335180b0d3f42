//! The steps by which a config file template is rolled out to a node, and the node's report on each
//! step.

use serde::{Deserialize, Serialize};

/// A step that a node performs in the rollout of a config file template.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TemplateRolloutStep {
    /// Renders the template's files without writing them. Also checks the node's settings, and
    /// whether the installed files were changed locally (drift).
    Prepare,
    /// Like `Prepare`, but the report also contains the diff between the installed and the rendered
    /// files.
    Diff,
    /// Writes the rendered files, and runs the template's commands, such as its reload command. A
    /// failure restores the old files.
    Install,
    /// Brings back the files that this job's installation has replaced.
    Restore,
}

/// The result of one rollout step on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TemplateRolloutStepResult {
    /// Whether the rendered files differed from the installed ones, or the template's reload
    /// command still had to run.
    pub is_changed: bool,
    /// Whether the node must run the step `Install`. This can be true even if no file changes,
    /// because the step also records that the template manages the files.
    pub needs_install: bool,
    /// A unified diff between the installed and the rendered files. It covers only world-readable
    /// files.
    pub diff: String,
    /// The reason why the step failed. The message never quotes a configuration value.
    pub error: Option<String>,
    /// Warnings for the job's caller. They never quote a configuration value.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The prefix of the heading line that precedes each command's output in a rollout step's log. The
/// command's key follows the prefix.
pub const HEADING_PREFIX: &str = "-- ";

impl TemplateRolloutStepResult {
    /// Returns the start of the failed command's output, as one line. The command's name is taken
    /// from `self.error`, and its output from `log`, the log of the rollout step. This report does
    /// not store the output itself, because output may contain secrets, and these are redacted only
    /// in the log.
    pub fn output_of_failed_command(&self, log: &str) -> Option<String> {
        let (command, _) = self.error.as_ref()?.strip_prefix('`')?.split_once('`')?;
        let (_, rest) = log.split_once(&format!("{HEADING_PREFIX}{command}\n"))?;
        let lines = rest.lines().take_while(|line| !line.starts_with(HEADING_PREFIX));
        let text = Vec::from_iter(lines.map(str::trim).filter(|line| !line.is_empty())).join("; ");
        let shown: String = text.chars().filter(|c| !c.is_control()).take(400).collect();
        (!shown.is_empty()).then_some(shown)
    }
}
