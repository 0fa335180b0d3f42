//! The login that a client sends. A client certificate belongs to the TLS settings instead.

use crate::error::Error;
use crate::secret::Secret;
use base64::Engine;
use http::header::HeaderValue;
use rustix::process::{Pid, Signal};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};
use tiebeam_proto::jwt;
use zeroize::Zeroizing;

#[derive(Clone, Debug)]
pub(crate) enum ClientCredentials {
    /// No `Authorization` header: the client uses a certificate or a unix socket, or is anonymous.
    None,
    /// HTTP Basic.
    Password { user: String, password: Secret },
    /// HTTP Bearer.
    Token { token: Secret, source: Option<TokenSource> },
}

/// Where the next token comes from.
#[derive(Clone, Debug)]
pub(crate) enum TokenSource {
    File(PathBuf),
    /// A line for `sh`, which prints the token.
    Command(Secret),
}

/// A command runs again when its JWT has fewer seconds left.
const RENEWAL_MARGIN_S: f64 = 60.0;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

fn expires_within(token: &Secret, seconds: f64) -> bool {
    let end = jwt::unverified_claims(token.expose()).and_then(|claims| claims["exp"].as_f64());
    end.zip(UNIX_EPOCH.elapsed().ok()).is_some_and(|(end, now)| end - now.as_secs_f64() < seconds)
}

pub(crate) fn run_token_command(line: &Secret) -> Result<Secret, Error> {
    let failure = |why: String| Error::Settings {
        message: format!("TIEBEAM_TOKEN_COMMAND {why}"),
        hint: Some("it must print one token, and exit with 0".to_owned()),
    };
    let mut command = Command::new("sh");
    command.args(["-c", line.expose()]).stdin(Stdio::null()).stdout(Stdio::piped());
    let child = command.spawn().map_err(|error| failure(format!("cannot start: {error}")))?;
    let (pid, (sender, receiver)) = (Pid::from_child(&child), std::sync::mpsc::channel());
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(ended) = receiver.recv_timeout(COMMAND_TIMEOUT) else {
        let _ = rustix::process::kill_process(pid, Signal::KILL);
        return Err(failure(format!("has not ended in {COMMAND_TIMEOUT:?}")));
    };
    let ended = ended.map_err(|error| failure(format!("cannot be read: {error}")))?;
    let printed = Zeroizing::new(ended.stdout);
    match std::str::from_utf8(&printed).map(str::trim) {
        _ if !ended.status.success() => Err(failure(format!("has failed with {}", ended.status))),
        Ok(token) if !token.is_empty() && !token.contains(char::is_whitespace) => {
            Ok(Secret::new(token))
        }
        _ => Err(failure("has printed no token, or more than that".to_owned())),
    }
}

impl ClientCredentials {
    pub(crate) fn header(&self) -> Result<Option<HeaderValue>, Error> {
        let text = match self {
            ClientCredentials::None => return Ok(None),
            ClientCredentials::Token { token, .. } => {
                Zeroizing::new(format!("Bearer {}", token.expose()))
            }
            ClientCredentials::Password { user, password } => {
                let pair = Zeroizing::new(format!("{user}:{}", password.expose()));
                let engine = base64::engine::general_purpose::STANDARD;
                Zeroizing::new(format!("Basic {}", engine.encode(pair.as_bytes())))
            }
        };
        let mut value = HeaderValue::from_str(&text)
            .map_err(|_| Error::Login { address: "a header, as it has line ends in it".into() })?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    /// A JWT lives for minutes. Waiting for its refusal would record a failed login each time.
    pub(crate) fn is_due_for_reload(&self) -> bool {
        let ClientCredentials::Token { token, source: Some(source) } = self else { return false };
        jwt::is_jwt(token.expose())
            && (matches!(source, TokenSource::File(_)) || expires_within(token, RENEWAL_MARGIN_S))
    }

    /// Gets the token again. The old one stays while its file is missing or empty, or its command
    /// fails.
    ///
    /// # Errors
    /// The command fails, and the old token has expired. Its refusal would delete a cache.
    pub(crate) fn reload(&mut self) -> Result<(), Error> {
        let ClientCredentials::Token { token, source: Some(source) } = self else { return Ok(()) };
        let new = match source {
            // A pipe cannot be read twice.
            TokenSource::File(path) => path.is_file().then(|| Secret::read(path).ok()).flatten(),
            TokenSource::Command(line) => match run_token_command(line) {
                Err(error) if expires_within(token, 0.0) => {
                    return Err(Error::Unreachable {
                        address: "the token's issuer".into(),
                        source: error.into(),
                    });
                }
                printed => printed.ok(),
            },
        };
        if let Some(new) = new.filter(|it| !it.expose().is_empty()) {
            *token = new;
        }
        Ok(())
    }
}
