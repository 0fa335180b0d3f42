//! The details of an HTTP request that a job's record stores: allow-listed headers, the path
//! without its query, and the login's scheme and user. No secret is among them.

use super::credentials;
use crate::http_connection::HttpClientTransportIdentity;
use crate::service_trait::AuthenticatedCaller;
use http::HeaderMap;
use http::header::{HOST, HeaderValue};
use http::request::Parts;
use std::collections::BTreeMap;
use tiebeam_proto::limits::HEADER_BYTES_MAX;
use tiebeam_proto::record::RequestFacts;

/// Headers whose values are stored in the job's record. `host` and `authorization` are handled
/// separately, because their credentials must be removed.
const RECORDED_HEADERS: [&str; 5] =
    ["user-agent", "content-type", "content-length", "x-request-id", "traceparent"];

/// Collects the details of one request for its record. `caller` is `None` before a login.
pub fn request_facts(
    protocol: &str,
    parts: &Parts,
    peer: &HttpClientTransportIdentity,
    node_id: u32,
    caller: Option<&AuthenticatedCaller>,
    body_bytes: usize,
) -> RequestFacts {
    let mut headers = recorded_headers(&parts.headers);
    // HTTP/2 sends the host in `:authority` instead of the `Host` header.
    let host = parts.headers.get(HOST).map(HeaderValue::as_bytes);
    if let Some(host) = host.or_else(|| Some(parts.uri.authority()?.as_str().as_bytes())) {
        headers.insert("host".to_owned(), sanitize_header_value(strip_userinfo(host)));
    }
    if let (Some(scheme), Some(caller)) = (credentials::auth_scheme(&parts.headers), caller) {
        headers.insert("authorization".to_owned(), caller.redacted_authorization_header(scheme));
    }
    RequestFacts {
        protocol: protocol.to_owned(),
        path: sanitize_header_value(parts.uri.path().as_bytes()),
        peer: peer.address_for_audit_record(node_id),
        tls: peer.tls().cloned(),
        user_agent: headers.get("user-agent").cloned(),
        headers,
        request_id: None,
        bytes: body_bytes as u64,
    }
}

fn recorded_headers(headers: &HeaderMap) -> BTreeMap<String, String> {
    RECORDED_HEADERS
        .into_iter()
        .filter_map(|name| {
            Some((name.to_owned(), sanitize_header_value(headers.get(name)?.as_bytes())))
        })
        .collect()
}

/// Strips the `user:password@` prefix that some clients leave in front of the host.
fn strip_userinfo(host: &[u8]) -> &[u8] {
    host.rsplit(|byte| *byte == b'@').next().unwrap_or(host)
}

/// Removes control characters and truncates to [`HEADER_BYTES_MAX`] bytes at a character boundary.
fn sanitize_header_value(bytes: &[u8]) -> String {
    let mut text = String::new();
    for c in String::from_utf8_lossy(bytes).chars().filter(|c| !c.is_control()) {
        if text.len() + c.len_utf8() > HEADER_BYTES_MAX {
            break;
        }
        text.push(c);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_between_characters_and_has_no_control_characters() {
        assert_eq!(sanitize_header_value(b"a\tb\x1b[1mc"), "ab[1mc");
        let long = sanitize_header_value("ä".repeat(200).as_bytes());
        assert_eq!((long.len(), long.chars().count()), (256, 128));
        assert_eq!(sanitize_header_value(&[b'x', 0xff]), "x\u{fffd}");
    }

    #[test]
    fn a_login_in_front_of_the_host_is_not_kept() {
        let peer = HttpClientTransportIdentity::Unix { uid: 0, pid: 1 };
        let host = |request: http::request::Builder| {
            let (parts, ()) = request.body(()).expect("a request").into_parts();
            request_facts("json-rpc", &parts, &peer, 11, None, 0).headers.remove("host")
        };
        let named = http::Request::post("/").header("host", "admin:a@secret@n11:20003");
        assert_eq!(host(named).as_deref(), Some("n11:20003"));
        let in_uri = http::Request::post("https://admin:secret@n11:20003/");
        assert_eq!(host(in_uri).as_deref(), Some("n11:20003"));
        assert_eq!(host(http::Request::post("/")), None);
    }
}
