//! The login that a client sends. A client certificate belongs to the TLS settings instead.

use crate::error::Error;
use crate::secret::Secret;
use base64::Engine;
use http::header::HeaderValue;
use std::path::PathBuf;
use zeroize::Zeroizing;

#[derive(Clone, Debug)]
pub(crate) enum ClientCredentials {
    /// No `Authorization` header: the client uses a certificate or a unix socket, or is anonymous.
    None,
    /// HTTP Basic.
    Password { user: String, password: Secret },
    /// HTTP Bearer.
    Token { token: Secret, file: Option<PathBuf> },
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

    /// Reads the token's file again. The token stays while that file is missing or empty.
    pub(crate) fn reload(&mut self) {
        // A pipe cannot be read twice.
        if let ClientCredentials::Token { token, file: Some(path) } = self
            && path.is_file()
            && let Ok(new) = Secret::read(path)
            && !new.expose().is_empty()
        {
            *token = new;
        }
    }
}
