//! The HTTP endpoint of the file buckets. It is served below `/files` on the client port and the
//! unix socket, at the root of the listener `files.listen`, and below `/console/buckets` for the
//! console's sessions. Every node handles these requests itself, and never redirects them.

use super::bucket_request_types::{
    BucketEndpointErrorResponse, BucketHttpReply, FILES_PROTOCOL, FileBucketHttpOperation,
    IncomingBucketUploadBody, IncomingFileBucketHttpRequest,
};
use super::byte_range::RangeResponseHead;
use super::http_connection::{AcceptedHttpConnection, HttpConnectionEndpointScope};
use super::http_response::{self, ByteStream, HttpResponse};
use super::request::audit_details::request_facts;
use super::request::body;
use super::request::credentials::{self, ParsedCredentials};
use super::request::router::discard_body_and_respond;
use super::service_trait::{CallPolicy, RpcCallContext};
use http::header::{
    CONTENT_RANGE, ETAG, EXPECT, HeaderValue, IF_MATCH, IF_NONE_MATCH, IF_RANGE, RANGE,
    X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{Method, StatusCode};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use std::ops::Range;
use std::sync::Arc;

const PREFIX: &str = "/files";

/// The part of a request's path that names a bucket or file. `None` for another endpoint.
pub(super) fn strip_bucket_url_prefix(
    scope: HttpConnectionEndpointScope,
    path: &str,
) -> Option<&str> {
    let rest = match scope {
        HttpConnectionEndpointScope::BucketFs => {
            return Some(path.strip_prefix('/').unwrap_or(path));
        }
        HttpConnectionEndpointScope::Rpc => path.strip_prefix(PREFIX)?,
        HttpConnectionEndpointScope::Metrics | HttpConnectionEndpointScope::Join => return None,
    };
    rest.strip_prefix('/').or(rest.is_empty().then_some(rest))
}

pub(super) async fn handle_request(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    encoded_path: &str,
    login: ParsedCredentials,
    body: Incoming,
) -> HttpResponse {
    let operation = match parts.method {
        Method::GET | Method::HEAD => FileBucketHttpOperation::Read,
        Method::PUT => FileBucketHttpOperation::Upload,
        Method::DELETE => FileBucketHttpOperation::Delete,
        _ => {
            let response = http_response::method_not_allowed("GET, HEAD, PUT, DELETE");
            return discard_body_and_respond(parts, body, response).await;
        }
    };
    let mut body = IncomingBucketUploadBody {
        incoming: body,
        is_arriving: !parts.headers.contains_key(EXPECT),
    };
    let reply = match parse_request(connection, parts, operation, encoded_path, login) {
        Ok(request) => connection.shared.service.handle_bucket_request(request, &mut body).await,
        Err(error) => Err(error),
    };
    if body.is_arriving {
        // Drain the rest of the upload, because many clients read the response only after they have
        // sent the whole file.
        body::discard_up_to(&mut body.incoming, usize::MAX).await;
    }
    let mut response = render_reply(parts, reply);
    // Forbid MIME sniffing, so that a browser never renders an uploaded file as a page. Such a page
    // would have the same origin as the web console, and its scripts could use the console's
    // session.
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn parse_request(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    operation: FileBucketHttpOperation,
    encoded_path: &str,
    login: ParsedCredentials,
) -> Result<IncomingFileBucketHttpRequest, BucketEndpointErrorResponse> {
    let bad_request = |text| BucketEndpointErrorResponse::new(StatusCode::BAD_REQUEST, text);
    let path = percent_decode_str(encoded_path).decode_utf8();
    let path = path.map_err(|_| bad_request("a path must be UTF-8"))?;
    let query = parts.uri.query().filter(|_| operation != FileBucketHttpOperation::Read);
    let query = query.map(|text| Vec::from_iter(form_urlencoded::parse(text.as_bytes())));
    let reason = match query.as_deref() {
        None => None,
        Some([(name, text)]) if name == "reason" => Some(text.to_string()),
        Some(_) => {
            return Err(bad_request("only `reason` may follow `?`; write a name's `?` as %3F"));
        }
    };
    if parts.headers.contains_key(CONTENT_RANGE) {
        return Err(bad_request("an upload cannot be resumed; send the whole file"));
    }
    let credentials = match login {
        ParsedCredentials::Login(credentials) => Some(credentials),
        ParsedCredentials::None | ParsedCredentials::Malformed => None,
    };
    let node = connection.shared.service.node_id();
    let bytes = body::content_length(&parts.headers).unwrap_or(0);
    let call = RpcCallContext {
        caller: None,
        facts: Arc::new(request_facts(FILES_PROTOCOL, parts, &connection.peer, node, None, bytes)),
        source: connection.peer.login_throttling_source(),
        policy: CallPolicy::default(),
        stop: connection.shared.drain.stop_token().clone(),
    };
    let tags = |name| {
        let lines = parts.headers.get_all(name).iter();
        let lines = lines.map(|line| line.to_str().unwrap_or("?").replace('\t', " "));
        lines.reduce(|all, line| format!("{all},{line}"))
    };
    Ok(IncomingFileBucketHttpRequest {
        if_match: tags(IF_MATCH),
        if_none_match: tags(IF_NONE_MATCH),
        reason,
        operation,
        path: path.into_owned(),
        credentials,
        scheme: credentials::auth_scheme(&parts.headers),
        is_bucketfs_port: connection.role == HttpConnectionEndpointScope::BucketFs,
        call,
    })
}

fn render_reply(
    parts: &Parts,
    reply: Result<BucketHttpReply, BucketEndpointErrorResponse>,
) -> HttpResponse {
    match reply {
        Ok(BucketHttpReply::Done) => http_response::text_without_newline(StatusCode::OK, ""),
        Ok(BucketHttpReply::Lines(lines)) => http_response::with_stream(http_response::TEXT, lines),
        Ok(BucketHttpReply::File { sha256, bytes, read }) => {
            render_file(parts, &sha256, bytes, read)
        }
        Err(BucketEndpointErrorResponse { status: StatusCode::SERVICE_UNAVAILABLE, text }) => {
            http_response::unavailable(&text)
        }
        Err(BucketEndpointErrorResponse { status: StatusCode::UNAUTHORIZED, text }) => {
            let mut response = credentials::basic_challenge_response(parts);
            let (head, body) = http_response::text(StatusCode::UNAUTHORIZED, text).into_parts();
            response.headers_mut().extend(head.headers);
            response.map(|_| body)
        }
        Err(BucketEndpointErrorResponse { status, text }) => http_response::text(status, text),
    }
}

fn render_file(
    parts: &Parts,
    sha256: &str,
    bytes: u64,
    read: impl FnOnce(Range<u64>) -> ByteStream,
) -> HttpResponse {
    let etag = format!("\"{sha256}\"");
    let header = |name| parts.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let mut response = http_response::no_content();
    if header(IF_NONE_MATCH).is_some_and(|known| known.contains(&etag)) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else {
        let is_same_file = header(IF_RANGE).is_none_or(|known| known == etag);
        let head =
            RangeResponseHead::for_range(parts.headers.get(RANGE).filter(|_| is_same_file), bytes);
        if parts.method == Method::GET && !head.range.is_empty() {
            response = http_response::with_stream("application/octet-stream", read(head.range));
        }
        *response.status_mut() = head.status;
        response.headers_mut().extend(head.headers);
    }
    response.headers_mut().extend(HeaderValue::try_from(etag).ok().map(|etag| (ETAG, etag)));
    response
}
