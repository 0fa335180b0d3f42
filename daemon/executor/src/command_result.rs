//! The result of an OS command that a job ran on a node. The node's command journal, its reports to
//! the master and the job's history record all use these types.

use serde::{Deserialize, Serialize};
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CommandOutcomeKind {
    /// Exit status 0.
    Ok,
    /// The command had a nonzero exit status, was killed by a signal, or could not be started.
    Failed,
    /// The command was stopped at its timeout.
    Timeout,
    /// The command was stopped on request.
    Cancelled,
    /// The command did not run and never will on this node.
    Refused,
    /// It is unknown whether or how the command ran.
    Indeterminate,
}

impl CommandOutcomeKind {
    /// The result's name in records.
    pub const fn as_str(self) -> &'static str {
        match self {
            CommandOutcomeKind::Ok => "ok",
            CommandOutcomeKind::Failed => "failed",
            CommandOutcomeKind::Timeout => "timeout",
            CommandOutcomeKind::Cancelled => "cancelled",
            CommandOutcomeKind::Refused => "refused",
            CommandOutcomeKind::Indeterminate => "indeterminate",
        }
    }
}

/// A command's exit details, as the supervising shim process writes them into the command's
/// journal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommandExitDetails {
    pub result: CommandOutcomeKind,
    /// The exit status; `None` if a signal killed the program or it never started.
    pub status: Option<i32>,
    /// The signal that killed the program.
    pub signal: Option<i32>,
    /// Start of the program by this node's wall clock, microseconds.
    pub started_us: i64,
    /// The time at which the process tree ended, in microseconds by this node's wall clock.
    pub ended_us: i64,
    /// The total size of the output after secrets were masked, including any discarded part.
    pub output_bytes: u64,
    /// The size of the stored output.
    pub kept_bytes: u64,
    /// SHA-256 of the stored output in hex; `None` if there was no output.
    pub output_sha256: Option<String>,
    /// Remarks, such as the cause of a failed start, or processes that were left over.
    pub evidence: Option<String>,
}

/// A command's result and output, as its node reports them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCommandResult {
    pub result: CommandOutcomeKind,
    /// The exit status; `None` if a signal killed the program or it never started.
    pub status: Option<i32>,
    /// The signal that killed the program.
    pub signal: Option<i32>,
    /// Start by this node's wall clock, microseconds; 0 if it never began.
    pub started_us: i64,
    /// End by this node's wall clock, microseconds; 0 if unknown.
    pub ended_us: i64,
    /// First and last 32 KiB of the output.
    pub output: String,
    /// Bytes of the whole output.
    pub output_bytes: u64,
    /// SHA-256 of the stored output in hex; `None` if there was no output.
    pub output_sha256: Option<String>,
    /// Whether `output` is truncated.
    pub truncated: bool,
    /// Whether the output was moved to the node's directory `blobs/`, where its file is named by
    /// its SHA-256. That directory holds the outputs that do not fit in a job's history record.
    pub blob: bool,
    /// The nodes that have a copy of the command's stored output.
    #[serde(default)]
    pub holders: Vec<u32>,
    /// The reason for a refused or indeterminate result, and other remarks.
    pub evidence: Option<String>,
}

impl NodeCommandResult {
    /// The result of a command that did not run, or for which no details are known.
    pub fn without_run_details(result: CommandOutcomeKind, evidence: String) -> NodeCommandResult {
        NodeCommandResult {
            result,
            status: None,
            signal: None,
            started_us: 0,
            ended_us: 0,
            output: String::new(),
            output_bytes: 0,
            output_sha256: None,
            truncated: false,
            blob: false,
            holders: Vec::new(),
            evidence: Some(evidence),
        }
    }

    /// Converts the result into the job record's entry for the command `key` on `node`.
    pub fn to_record(&self, key: &str, node: u32) -> CommandRecord {
        let time = |us: i64| (us != 0).then_some(Time(us));
        CommandRecord {
            log: Vec::new(),
            salt: None,
            name: key.to_owned(),
            node,
            started: time(self.started_us),
            ended: time(self.ended_us),
            result: self.result.as_str().to_owned(),
            output: self.output.clone(),
            output_bytes: self.output_bytes,
            output_sha256: self.output_sha256.clone(),
            truncated: self.truncated,
            status: self.status.or(self.signal.map(|signal| -signal)),
            clock_offset_us: None,
            evidence: self.evidence.clone(),
            holders: self.holders.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum NodeCommandProcessState {
    /// The command has not run, and its journal has no pending start attempt.
    NotStarted,
    /// The journal records that the command is about to start (the `intent` line), but the
    /// supervising shim process has not started the program yet.
    Starting,
    /// The shim process that supervises the command is running.
    Running,
    Ended(Box<NodeCommandResult>),
    /// The command did not run and never will.
    Refused {
        why: String,
    },
    /// The command may have run. Only inspecting its effects can tell.
    Unknown {
        evidence: String,
    },
}

/// The result of trying to prevent a command from ever starting on its node.
#[derive(Clone, Debug, PartialEq)]
pub enum CommandFenceResult {
    /// The command has not run, and the fence prevents it from starting.
    Refused,
    /// The command is already running.
    Started,
    /// The command has already ended.
    Ended(Box<NodeCommandResult>),
    /// The command may have run.
    Unknown { evidence: String },
}
