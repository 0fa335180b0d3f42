//! The steps by which a config file template is rolled out to a node, and the node's report on each
//! step.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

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
    /// Whether the new files stay after the failure, because they have worked before and the old
    /// ones cannot be loaded either.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_new_files: bool,
}

/// The default time for each of a template's commands, in seconds.
pub const COMMAND_TIMEOUT_S: u64 = 60;
/// The largest `timeout_s` of a template.
pub const COMMAND_TIMEOUT_S_MAX: u64 = 600;

/// The limit for the names of the host and the template in a server's report.
pub const REPORT_NAME_BYTES_MAX: usize = 255;
/// The limit for the error in a server's report.
pub const REPORT_ERROR_BYTES_MAX: usize = 200;

/// Identifies the values that a server has tried. `digests` are those of `values`, in the order of
/// the paths. A release counts too, because it gives held servers something new to try.
pub fn values_version(
    digests: impl Iterator<Item = impl AsRef<[u8]>>,
    released: Option<u64>,
) -> String {
    let hash = digests.fold(Sha256::new(), Digest::chain_update);
    let release = released.map(|revision| revision.to_string()).unwrap_or_default();
    crate::canonical::hex(&hash.chain_update(release).finalize())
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

/// The place of some values in the cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// A digest of the cluster's id, which a restore keeps. Versions before 0.1.6 have none.
    pub cluster: Option<u64>,
    /// The number that each restore or recovery raises.
    pub incarnation: u32,
    /// The time of the last restore or recovery.
    pub restored: Option<crate::time::Time>,
    /// The revision of the whole configuration.
    pub revision: u64,
    /// The revision of this incarnation's last `template_release`.
    pub released: Option<u64>,
    /// The revision of the last `template_release` with `retry`.
    pub retried: Option<u64>,
}

impl Origin {
    /// Whether both name their clusters, and those differ.
    pub fn is_other_cluster_than(&self, other: &Origin) -> bool {
        self.cluster.zip(other.cluster).is_some_and(|(own, other)| own != other)
    }

    /// Whether both are of one cluster, since its same restore.
    pub fn has_incarnation_of(&self, other: &Origin) -> bool {
        !self.is_other_cluster_than(other)
            && (self.incarnation, self.restored) == (other.incarnation, other.restored)
    }

    /// Whether both are of one cluster, and no restore lies between them.
    pub fn continues(&self, earlier: &Origin) -> bool {
        self.has_incarnation_of(earlier) && self.revision >= earlier.revision
    }
}

/// Names one try of a version of the values. A request for another try makes it a new one.
pub fn attempt(version: &str, retried: u64) -> String {
    format!("{version}:{retried}")
}
