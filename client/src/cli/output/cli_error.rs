//! The error type of the command line, with its message, hint and exit status.
//!
//! Only this module prints an error's chain of sources.

use super::exit_status::CliExitStatus;
use super::output_settings::OutputSettings;
use crate::error::Error;
use serde_json::json;
use std::path::PathBuf;
use tiebeam_proto::ErrorCode;

/// The error of a command.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CliError {
    /// A call failed.
    #[error("{0}")]
    Call(#[from] Error),
    /// The arguments are invalid or incomplete.
    #[error("{message}")]
    Usage {
        /// The error message.
        message: String,
        /// A suggestion for fixing the error.
        hint: Option<String>,
    },
    /// The command failed for a reason that the client found itself. For example, a support bundle
    /// does not verify or lacks the requested job, or an export is incomplete.
    #[error("{message}")]
    Failed {
        /// The description of the failure.
        message: String,
        /// A suggestion for fixing the error.
        hint: Option<String>,
    },
    /// The command has stopped waiting.
    #[error("{0}")]
    Unfinished(String),
    /// A local file cannot be read or written.
    #[error("cannot {what} {}", path.display())]
    File {
        /// The failed operation, such as `read` or `write`.
        what: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// Standard output, input or the terminal does not work.
    #[error("cannot {what}")]
    Terminal {
        /// The failed operation.
        what: &'static str,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
}

impl CliError {
    /// A usage failure.
    pub fn usage(message: impl Into<String>) -> CliError {
        CliError::Usage { message: message.into(), hint: None }
    }

    /// A usage error with a hint for fixing it.
    pub fn usage_with_hint(message: impl Into<String>, hint: impl Into<String>) -> CliError {
        CliError::Usage { message: message.into(), hint: Some(hint.into()) }
    }

    /// The exit status.
    pub fn exit_status(&self) -> CliExitStatus {
        match self {
            CliError::Call(error) => CliExitStatus::from_error(error),
            CliError::Usage { .. } | CliError::File { .. } => CliExitStatus::Usage,
            CliError::Failed { .. } => CliExitStatus::JobFailed,
            CliError::Terminal { .. } => CliExitStatus::JobFailed,
            CliError::Unfinished(_) => CliExitStatus::Unfinished,
        }
    }

    /// Whether the reader of the output has closed the pipe, which needs no message.
    pub fn is_broken_pipe(&self) -> bool {
        matches!(self, CliError::Terminal { source, .. } | CliError::Call(Error::Write(source))
            if source.kind() == std::io::ErrorKind::BrokenPipe)
    }

    fn error_name(&self) -> &str {
        match self {
            CliError::Call(error) => error.name(),
            CliError::Usage { .. } => "usage",
            CliError::Failed { .. } => "failed",
            CliError::Unfinished(_) => "unfinished",
            CliError::File { .. } => "unreadable_file",
            CliError::Terminal { .. } => "terminal",
        }
    }

    fn hint(&self) -> Option<&str> {
        match self {
            CliError::Call(error) => error.hint(),
            CliError::Usage { hint, .. } | CliError::Failed { hint, .. } => hint.as_deref(),
            _ => None,
        }
    }

    fn invalid_field_name(&self) -> Option<&str> {
        match self {
            CliError::Call(error) => error.field(),
            _ => None,
        }
    }

    /// The request id of a call whose outcome is unknown. The call may have started a job.
    fn request_id(&self) -> Option<&str> {
        match self {
            CliError::Call(error) if error.code() == Some(ErrorCode::OutcomeUnknown) => {
                error.request_id()
            }
            _ => None,
        }
    }

    /// The message, followed by the messages of all its sources.
    fn full_message(&self) -> String {
        // The message of `CliError::Call` is that of the wrapped error. Start with the wrapped
        // error's source, so that the message is not repeated.
        let mut source = match self {
            CliError::Call(error) => std::error::Error::source(error),
            other => std::error::Error::source(other),
        };
        let mut text = self.to_string();
        while let Some(error) = source {
            let part = error.to_string();
            if !text.ends_with(&part) {
                text.push_str(": ");
                text.push_str(&part);
            }
            source = error.source();
        }
        text
    }

    /// The message for standard error.
    pub fn render(&self, screen: &OutputSettings) -> String {
        if screen.json {
            let code = match self {
                CliError::Call(Error::Rpc(error)) => json!(error.code.number()),
                CliError::Call(Error::RpcUnknown { code, .. }) => json!(code),
                _ => json!(null),
            };
            let field = self.invalid_field_name();
            let hint = self.hint();
            let mut error = json!({
                "name": self.error_name(), "message": self.full_message(), "code": code,
                "field": field, "hint": hint,
            });
            if let Some(key) = self.request_id() {
                error["request_id"] = json!(key);
            }
            return screen.render_value(&json!({"error": error}));
        }
        let mut text =
            format!("{} {}\n", screen.bold_red("error:"), screen.escape_text(&self.full_message()));
        // Print the error's name only for scripts. On a terminal the name would only repeat the
        // message.
        let name = Some(self.error_name()).filter(|_| !screen.terminal);
        // A terminal gets the field only where the message does not lead to it.
        let is_unknown_job =
            matches!(self, CliError::Call(it) if it.code() == Some(ErrorCode::UnknownJob));
        let field = self.invalid_field_name();
        if let Some(field) =
            field.filter(|it| screen.terminal && !is_unknown_job && !text.contains(it))
        {
            text.insert_str(text.len() - 1, &format!(" (in `{}`)", screen.escape_text(field)));
        }
        for (label, value) in [
            ("name", name),
            ("field", field.filter(|_| !screen.terminal)),
            ("hint", self.hint().map(rewrite_hint_for_cli).as_deref()),
            ("request_id", self.request_id()),
        ] {
            if let Some(value) = value {
                text.push_str(&format!("  {} {}\n", screen.dim(label), screen.escape_text(value)));
            }
        }
        text
    }
}

/// Replaces the RPC method names in a hint from the cluster with the equivalent `tiebeam` commands.
fn rewrite_hint_for_cli(hint: &str) -> String {
    [("job_history", "`tiebeam history`"), ("job_list", "`tiebeam jobs`")]
        .iter()
        .fold(hint.to_owned(), |text, (call, command)| text.replace(call, command))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_proto::RpcError;

    #[test]
    fn error_shows_field_and_hint() {
        let error = RpcError::new(ErrorCode::InvalidParameter, "`grp` is unknown")
            .field("grp")
            .hint("did you mean `group`?");
        let failure = CliError::Call(Error::Rpc(error));
        assert_eq!(
            failure.render(&OutputSettings::for_plain_pipe()),
            "error: `grp` is unknown\n  name invalid_parameter\n  field grp\n  hint did you mean \
             `group`?\n"
        );
    }

    #[test]
    fn hint_names_cli_commands() {
        let failure = CliError::Call(Error::Rpc(RpcError::unknown_job_id("foo")));
        let text = failure.render(&OutputSettings::for_plain_pipe());
        assert!(text.ends_with("hint `tiebeam history` lists your jobs\n"), "{text}");
        assert!(failure.render(&OutputSettings::for_json_pipe()).contains("\"job_history lists"));
    }

    #[test]
    fn lost_response_shows_request_id() {
        let failure = CliError::Call(Error::AnswerLost {
            method: "job_start".into(),
            address: "https://n11".into(),
            request_id: Some("key-1".into()),
            source: "reset".into(),
        });
        let text = failure.render(&OutputSettings::for_plain_pipe());
        assert!(text.ends_with("\n  request_id key-1\n"), "{text}");
        assert!(
            failure.render(&OutputSettings::for_json_pipe()).contains("\"request_id\": \"key-1\"")
        );
        assert_eq!(failure.exit_status(), CliExitStatus::Indeterminate);
    }

    #[test]
    fn the_chain_is_printed_once() {
        let failure = CliError::Call(Error::Unreachable {
            address: "https://n11".into(),
            source: "connection refused".into(),
        });
        assert_eq!(failure.full_message(), "cannot reach https://n11: connection refused");
    }
}
