//! `/join`: the endpoint for nodes that are not members yet.
//!
//! The request needs no login, because its body carries a join token that the service checks. Only
//! the master handles the request, so that wrong tokens are counted and throttled in one place.
//! Other nodes redirect to the master. Called by `request::router`.

use super::http_connection::AcceptedHttpConnection;
use super::http_response::{self, HttpResponse};
use super::request::audit_details::request_facts;
use super::request::body;
use super::request::router::{body_error_response, discard_body_and_respond};
use super::service_trait::{MasterLocation, NodeJoinHttpRequest};
use http::request::Parts;
use hyper::body::Incoming;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Size limit of a join request, which holds a token, a name, an address and a certificate request.
const BODY_BYTES_MAX: usize = 16 << 10;

/// Answers one request to join.
pub async fn handle_join(
    connection: &Arc<AcceptedHttpConnection>,
    mut parts: Parts,
    mut body: Incoming,
) -> HttpResponse {
    let shared = &connection.shared;
    match shared.service.master_location() {
        MasterLocation::Here => {}
        MasterLocation::NoMaster => {
            return discard_body_and_respond(&parts, body, http_response::no_master()).await;
        }
        MasterLocation::Master { address } => {
            let redirect = http_response::redirect(&format!("https://{address}/join"));
            return discard_body_and_respond(&parts, body, redirect).await;
        }
    }
    let read = body::read_body(&mut body, &mut parts, BODY_BYTES_MAX, &shared.admission).await;
    let mut charged = match read {
        Ok(charged) => charged,
        Err(error) => return body_error_response(&parts, body, &error, BODY_BYTES_MAX).await,
    };
    let peer = &connection.peer;
    let bytes = charged.bytes.len();
    let call = NodeJoinHttpRequest {
        body: Zeroizing::new(std::mem::take(&mut charged.bytes)),
        facts: request_facts("join", &parts, peer, shared.service.node_id(), None, bytes),
        source: peer.login_throttling_source(),
        stop: shared.drain.stop_token().clone(),
    };
    match shared.service.handle_join_request(call).await {
        Ok(answer) => http_response::with_stream(http_response::JSON, answer),
        Err((status, value)) => http_response::json(status, &value),
    }
}
