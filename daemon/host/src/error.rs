//! The errors of running a command, with one variant for each operation that can fail.
//!
//! The node agent converts these errors into command results. If a node setting causes the error,
//! the message names it.

use std::{io, path::Path, path::PathBuf};
use tiebeam_proto::report;
use tiebeamd_store::blobs::BlobError;

#[derive(Debug, thiserror::Error)]
pub enum CommandRunnerError {
    /// A job id or key that is not safe as a directory name.
    #[error("{text:?} is not a {what} that the command journal takes")]
    BadName {
        /// `job id` or `command key`.
        what: &'static str,
        text: String,
    },
    /// The command's specification is invalid.
    #[error("this command cannot be started: {reason}")]
    BadSpec {
        /// A description of the problem. It omits the offending value.
        reason: String,
    },
    /// This node's own settings forbid the command.
    #[error("{reason} (node setting {setting})")]
    NotAllowed {
        /// The setting to change: `exec.enabled`, `exec.allow` or `exec.users`.
        setting: &'static str,
        /// The request, and the reason for refusing it.
        reason: String,
    },
    /// The node's limit of concurrent commands is reached.
    #[error("this node runs {limit} commands already")]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// The job has already used this command key for a command with different arguments.
    #[error("command {key} of job {job} was started with other arguments")]
    OtherArguments {
        /// The job's id.
        job: String,
        /// The command's key within the job.
        key: String,
    },
    /// The command was fenced (durably barred from starting), so it did not run and never will on
    /// this node.
    #[error("command {key} of job {job} was refused: {why}")]
    Refused {
        /// The job's id.
        job: String,
        /// The command's key within the job.
        key: String,
        /// The reason that the command was fenced.
        why: String,
    },
    /// It is unknown whether the command ran.
    #[error("command {key} of job {job} may have run: {evidence}")]
    Unknown {
        /// The job's id.
        job: String,
        /// The command's key within the job.
        key: String,
        evidence: String,
    },
    /// This node has not started such a command.
    #[error("command {key} of job {job} was not started on this node")]
    NotStarted {
        /// The job's id.
        job: String,
        /// The command's key within the job.
        key: String,
    },
    /// The shim reported that it could not start the command, which did not run.
    #[error("the command did not run: {reason}")]
    ShimFailed {
        /// The shim's error message.
        reason: String,
    },
    /// The shim's program could not be started; the command did not run.
    #[error("cannot start {}", program.display())]
    Spawn {
        /// The program.
        program: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// An operation on the journal or an output failed.
    #[error("cannot {operation} {}", path.display())]
    File {
        /// The failed operation, as a verb.
        operation: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The full output could not be moved to the blob store.
    #[error("the whole output could not be moved to the blob store")]
    Blob(#[source] BlobError),
    /// A process could not be signalled or watched.
    #[error("cannot {operation} process {pid}")]
    Process {
        /// The failed operation, as a verb.
        operation: &'static str,
        pid: i32,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The runtime is shutting down. Any work that had begun is recorded in the journal.
    #[error("the daemon is stopping")]
    Stopping,
}

impl CommandRunnerError {
    /// Returns a closure that wraps an I/O error in [`CommandRunnerError::File`].
    pub(crate) fn wrap_file_error(
        operation: &'static str,
        path: &Path,
    ) -> impl FnOnce(io::Error) -> CommandRunnerError + use<> {
        let path = path.to_path_buf();
        move |source| CommandRunnerError::File { operation, path, source }
    }

    /// Formats the error and its sources on one line, for a command's result and for the shim's
    /// exit message.
    pub fn format_with_sources(&self) -> String {
        report::chain(self)
    }
}
