//! Extracts a request's credentials: `Authorization`, else the client certificate, else the
//! socket's peer.
//!
//! Nothing is verified here; [`crate::service_trait::CallerAuthenticator::login`] does that. A
//! header that cannot be parsed counts as wrong credentials rather than missing ones.
//! [`basic_challenge_response`] tells a refused client how to log in.

use super::origin_check;
use crate::http_connection::HttpClientTransportIdentity;
use crate::http_response::{self, HttpResponse};
use crate::service_trait::RequestCredentials;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::request::Parts;
use std::sync::Arc;
use zeroize::Zeroizing;

pub enum ParsedCredentials {
    /// The request has no credentials.
    None,
    /// The credentials cannot be parsed. The response is the same as for a wrong password.
    Malformed,
    /// Well-formed credentials that still have to be verified.
    Login(RequestCredentials),
}

/// Extracts the unverified credentials of a request.
pub fn extract_credentials(
    headers: &HeaderMap,
    peer: &HttpClientTransportIdentity,
) -> ParsedCredentials {
    if let HttpClientTransportIdentity::Unix { uid, pid } = peer {
        // On the unix socket, the kernel reports the client's user id. Ignore any `Authorization`
        // header, so that the client cannot act as a different user.
        return ParsedCredentials::Login(RequestCredentials::Unix { uid: *uid, pid: *pid });
    }
    if let Some(header) = headers.get(AUTHORIZATION) {
        return parse_authorization(header.as_bytes())
            .map_or(ParsedCredentials::Malformed, ParsedCredentials::Login);
    }
    match peer {
        HttpClientTransportIdentity::Tcp { certificate: Some(certificate), .. } => {
            ParsedCredentials::Login(RequestCredentials::Certificate(Arc::clone(certificate)))
        }
        _ => ParsedCredentials::None,
    }
}

fn parse_authorization(header: &[u8]) -> Option<RequestCredentials> {
    let header = std::str::from_utf8(header).ok()?.trim();
    let (scheme, rest) = header.split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(RequestCredentials::Bearer(Zeroizing::new(rest.to_owned())));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = decode_utf8_or_latin1(&Zeroizing::new(STANDARD.decode(rest).ok()?));
    // The first colon ends the name; the password may have more (RFC 7617).
    let (user, password) = decoded.split_once(':')?;
    Some(RequestCredentials::Basic {
        user: user.to_owned(),
        password: Zeroizing::new(password.to_owned()),
    })
}

/// Decodes credentials as UTF-8, falling back to ISO-8859-1. Older clients such as Python's
/// `requests` and Java send the latter.
fn decode_utf8_or_latin1(bytes: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    })
}

/// Builds the 401 response for wrong or missing credentials. The challenge names the charset (RFC
/// 7617), except to Perl's LWP, which would then encode the password's bytes a second time.
pub fn basic_challenge_response(parts: &Parts) -> HttpResponse {
    let agent = parts.headers.get(USER_AGENT).map_or(&b""[..], |agent| agent.as_bytes());
    let is_perl = agent.starts_with(b"libwww-perl") || agent.starts_with(b"RPC::XML");
    http_response::unauthorized(match origin_check::is_browser_fetch(parts) {
        true => None,
        false if is_perl => Some("Basic realm=\"tiebeam\""),
        false => Some("Basic realm=\"tiebeam\", charset=\"UTF-8\""),
    })
}

/// The scheme of the `Authorization` header, `Basic` or `Bearer`, for the job's history record.
pub fn auth_scheme(headers: &HeaderMap) -> Option<&'static str> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    match header.split_once(' ')?.0 {
        scheme if scheme.eq_ignore_ascii_case("basic") => Some("Basic"),
        scheme if scheme.eq_ignore_ascii_case("bearer") => Some("Bearer"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn basic(text: &str) -> Option<(String, String)> {
        match parse_authorization(format!("Basic {}", STANDARD.encode(text)).as_bytes())? {
            RequestCredentials::Basic { user, password } => {
                Some((user, password.as_str().to_owned()))
            }
            _ => None,
        }
    }

    #[test]
    fn a_password_may_hold_colons_and_any_utf_8() {
        let pair = |user: &str, password: &str| Some((user.to_owned(), password.to_owned()));
        assert_eq!(basic("admin:a:b:c"), pair("admin", "a:b:c"));
        assert_eq!(basic("jörg:pässword€"), pair("jörg", "pässword€"));
        assert_eq!(basic("admin:"), pair("admin", ""));
        assert_eq!(basic("admin"), None);
        assert!(
            parse_authorization(b"basic  YWxpY2U6 ").is_some(),
            "the scheme in any case, with blanks"
        );
    }

    #[test]
    fn accepts_iso_8859_1_credentials() {
        let header = format!("Basic {}", STANDARD.encode(b"j\xf6rg:K\xe4se \xa7:1"));
        let Some(RequestCredentials::Basic { user, password }) =
            parse_authorization(header.as_bytes())
        else {
            panic!("no login")
        };
        assert_eq!((user.as_str(), password.as_str()), ("jörg", "Käse §:1"));
    }

    #[test]
    fn rejects_malformed_authorization_headers() {
        for header in ["", "Basic", "Basic !!!", "Digest abc", "Bearer"] {
            assert!(parse_authorization(header.as_bytes()).is_none(), "{header}");
        }
        assert!(parse_authorization(b"bEaReR tb1.x").is_some());
        assert!(parse_authorization(b"Basic \xff\xfe").is_none());
    }
}
