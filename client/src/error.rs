//! The errors of a call.
//!
//! There is one variant per failed operation. `Display` omits the source, because the command line
//! prints the chain of sources itself. The methods return an error's code, name, field and hint,
//! and whether a retry may succeed.

use crate::tls_connector::ClientCertificateRefused;
use std::path::PathBuf;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::{ErrorCode, ResultObject, RpcError};

/// The cause of an error.
pub type Source = Box<dyn std::error::Error + Send + Sync + 'static>;

/// An error of this client.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The builder got neither an URL nor a socket.
    #[error("no address of a cluster node is given")]
    NoAddress,
    /// The builder got a password but no user.
    #[error("a password is given, but no user")]
    NoUser,
    /// A variable or the client file cannot be used.
    #[error("{message}")]
    Settings {
        /// What is wrong.
        message: String,
        /// The way out.
        hint: Option<String>,
    },
    /// A value does not fit its Rust type. Only the source can quote the value.
    #[error("the value of {of} does not fit the type {wanted}")]
    Type {
        /// The path or the job.
        of: String,
        /// The name of the Rust type.
        wanted: &'static str,
        /// What does not fit.
        #[source]
        source: Source,
    },
    /// A URL is invalid.
    #[error("the address {text:?} cannot be used: {reason}")]
    Address {
        /// The address as it was given.
        text: String,
        /// The reason why it is invalid.
        reason: String,
    },
    /// A file that the builder names cannot be read.
    #[error("cannot read the {what} {}", path.display())]
    File {
        /// `CA file`, `password file`, `token file`, `client certificate`, `client key`.
        what: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Source,
    },
    /// The builder's TLS settings are inconsistent.
    #[error("cannot set up TLS")]
    Tls {
        /// The cause.
        #[source]
        source: Source,
    },
    /// No node responded or completed an acceptable TLS handshake. If a request to start a job may
    /// have reached a node, the error is [`AnswerLost`](Self::AnswerLost) instead.
    #[error("cannot reach {address}")]
    Unreachable {
        /// The address tried last.
        address: String,
        /// The cause.
        #[source]
        source: Source,
    },
    /// None of the nodes that responded knows a master.
    #[error("the cluster has no master now ({address} says so)")]
    NoMaster {
        /// The address asked last.
        address: String,
    },
    /// The call was sent but got no response, so it may or may not have taken effect.
    #[error("`{method}` was sent to {address}, but its answer was lost")]
    AnswerLost {
        /// The RPC method.
        method: String,
        /// The address that the request went to.
        address: String,
        /// The call's idempotency key, if it had one. A retry with the same key never runs the job
        /// twice.
        request_id: Option<String>,
        /// The cause.
        #[source]
        source: Source,
    },
    /// HTTP 401: no login, or a wrong or expired one.
    #[error("{address} does not accept the login")]
    Login {
        /// The node that refused.
        address: String,
    },
    /// HTTP 403: the node refuses every call from this caller, whatever the method.
    #[error("{address} refuses the call: {reason}")]
    Refused {
        /// The node that refused.
        address: String,
        /// The answer's text.
        reason: String,
    },
    /// A redirect whose target is not a valid HTTPS address.
    #[error("{address} redirects to {location:?}, which is not followed: {reason}")]
    Redirect {
        /// The node that redirected.
        address: String,
        /// The redirect's target.
        location: String,
        /// The reason why the redirect was not followed.
        reason: &'static str,
    },
    /// An HTTP status that the protocol does not define.
    #[error("{address} answers with HTTP status {status}: {text}")]
    Status {
        /// The node that answered.
        address: String,
        /// The HTTP status code.
        status: u16,
        /// The start of the body.
        text: String,
    },
    /// The response does not follow the protocol.
    #[error("the answer of {address} to `{method}` is not understood: {reason}")]
    Answer {
        /// The node that answered.
        address: String,
        /// The RPC method.
        method: String,
        /// The defect in the response.
        reason: String,
    },
    /// The daemon rejected the call with this error, and started no job.
    #[error("{0}")]
    Rpc(#[from] RpcError),
    /// An error reply with a code that this client does not know.
    #[error("{message} (code {code})")]
    RpcUnknown {
        /// The numeric JSON-RPC error code.
        code: i64,
        /// The daemon's error message.
        message: String,
    },
    /// The job's outcome is not `OK`. Only `run` returns this error. With the `result_code` 5, the
    /// wait has failed and the job still runs.
    #[error("{}", describe_job(.0))]
    Job(Box<ResultObject>),
    /// A node refused an upload or a download.
    #[error("{text}")]
    Transfer {
        /// The HTTP status code.
        status: u16,
        /// The node's reason.
        text: String,
    },
    /// The bytes of a download cannot be written.
    #[error("cannot write the download")]
    Write(#[source] std::io::Error),
    /// Events were missed. Either the cluster has dropped them, or the connection was lost before
    /// the stream had a cursor to resume from.
    #[error("events are missing: the cluster has them from {from} on")]
    EventGap {
        /// The oldest cursor that is still available, or `now` if the stream had no cursor.
        from: String,
    },
}

fn describe_job(result: &ResultObject) -> String {
    let job = &result.result_jobid;
    if result.result_code != UNFINISHED {
        return format!("job {job} ended {}: {}", result.result_name, result.result_desc);
    }
    let why = result.result_warnings.last().map(|it| format!(" ({it})")).unwrap_or_default();
    format!("job {job} still runs, or has ended unseen{why}")
}

impl Error {
    /// The stable code of an error reply.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Rpc(error) => Some(error.code),
            Error::NoMaster { .. } => Some(ErrorCode::NoMaster),
            Error::Login { .. } => Some(ErrorCode::LoginRequired),
            Error::Refused { .. } => Some(ErrorCode::Forbidden),
            Error::AnswerLost { .. } => Some(ErrorCode::OutcomeUnknown),
            _ => None,
        }
    }

    /// A stable name for the error: the protocol's name for an error response, and otherwise one
    /// that this crate defines.
    pub fn name(&self) -> &str {
        match self {
            Error::NoAddress | Error::Address { .. } => "bad_address",
            Error::NoUser => "no_user",
            Error::Settings { .. } => "usage",
            Error::Type { .. } => "wrong_type",
            Error::File { .. } => "unreadable_file",
            Error::Tls { .. } => "bad_tls_settings",
            Error::Unreachable { .. } => "unreachable",
            Error::Redirect { .. } => "bad_redirect",
            Error::Status { .. } | Error::Answer { .. } => "bad_answer",
            Error::RpcUnknown { .. } => "unknown_error",
            Error::Job(result) => &result.result_name,
            Error::EventGap { .. } => "event_gap",
            Error::Transfer { .. } => "transfer_refused",
            Error::Write(_) => "unwritable_file",
            Error::NoMaster { .. }
            | Error::Login { .. }
            | Error::Refused { .. }
            | Error::AnswerLost { .. }
            | Error::Rpc(_) => self.code().map_or("unknown_error", ErrorCode::name),
        }
    }

    /// The argument, parameter or key that the error refers to.
    pub fn field(&self) -> Option<&str> {
        match self {
            Error::Rpc(error) => error.field.as_deref(),
            _ => None,
        }
    }

    /// A suggestion for fixing the error.
    pub fn hint(&self) -> Option<&str> {
        match self {
            Error::Rpc(error) => error.hint.as_deref(),
            Error::NoAddress => Some(
                "give --url, set TIEBEAM_URL, run `tiebeam login`, or work on a node that has \
                 /var/lib/tiebeam/tiebeam.sock",
            ),
            Error::Settings { hint, .. } => hint.as_deref(),
            Error::Job(result) if result.result_code == UNFINISHED => {
                Some("wait for this job by its id, and do not start it again")
            }
            Error::NoUser => Some("give --user, or set TIEBEAM_USER"),
            Error::Login { .. } => Some(
                "check user and password, or run `tiebeam login` again; --user names who logs in, \
                 and --username whom a job is about",
            ),
            Error::AnswerLost { request_id: Some(_), .. } => {
                Some("send it again with this request_id (exec --request-id): it never runs twice")
            }
            Error::AnswerLost { .. } => Some("job_history shows whether it took effect"),
            Error::Unreachable { source, .. } if source.is::<ClientCertificateRefused>() => {
                Some("give a valid client certificate of a CA that the cluster accepts now")
            }
            Error::Unreachable { .. } => {
                Some("is the address right, the daemon running, and the CA file that cluster's?")
            }
            Error::NoMaster { .. } => Some(
                "too few nodes are up, the others cannot reach this one's port, or it was removed \
                    or found damage: its /health/ready reports which. If half or more of the \
                    voters are gone, see \"The quorum is lost for good\" in troubleshooting.md",
            ),
            _ => None,
        }
    }

    /// The idempotency key of the call, if it had one.
    pub fn request_id(&self) -> Option<&str> {
        match self {
            Error::Rpc(error) => error.request_id.as_deref(),
            Error::AnswerLost { request_id, .. } => request_id.as_deref(),
            _ => None,
        }
    }

    /// Whether one side has rejected the other's certificate, which a retry cannot fix.
    pub(crate) fn is_certificate_rejected(&self) -> bool {
        let Error::Unreachable { source, .. } = self else { return false };
        let mut next: Option<&(dyn std::error::Error + 'static)> = Some(source.as_ref());
        while let Some(error) = next {
            if error.is::<ClientCertificateRefused>()
                || matches!(error.downcast_ref(), Some(rustls::Error::InvalidCertificate(_)))
            {
                return true;
            }
            // `io::Error::source` skips the wrapped error and returns that error's source, so use
            // `get_ref`.
            let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
            next = inner.map(|inner| inner as _).or_else(|| error.source());
        }
        false
    }

    /// Whether the cluster rejected the call because the timestamp in its request id is too old.
    pub(crate) fn is_expired_request_id(&self) -> bool {
        let Error::Rpc(error) = self else { return false };
        // A master of 0.2.0 names no cause.
        let by_words = || error.code == ErrorCode::Conflict && error.message.contains("expired");
        error.cause.map_or_else(by_words, |it| it == crate::FailureCause::RequestIdExpired)
    }

    /// Whether the same call may succeed later without being changed. A job start must be retried
    /// with the same `request_id`.
    pub fn retryable(&self) -> bool {
        match self {
            Error::Rpc(error) => error.retryable,
            Error::Unreachable { .. } | Error::NoMaster { .. } | Error::AnswerLost { .. } => true,
            Error::Transfer { status, .. } => *status == 503,
            _ => false,
        }
    }
}
