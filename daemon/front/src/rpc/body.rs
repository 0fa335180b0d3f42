//! Parses and runs the body of a JSON-RPC, XML-RPC or `/rest` request. The request router therefore
//! needs no knowledge of these protocols.

use super::dispatch::{self, DispatchContext, is_login_exempt_method};
use super::{confd_rest, json, xml};
use crate::ApiServerSharedState;
use crate::http_response::HttpResponse;
use crate::service_trait::RpcMethodPlacement;
use std::sync::Arc;
use tiebeam_proto::{ErrorCode, Params};

/// A parsed request body or its parse error. Errors are reported in the request's protocol too.
#[derive(Debug)]
pub enum RpcRequest {
    /// JSON-RPC.
    Json(json::JsonBody),
    /// XML-RPC.
    Xml(xml::XmlCall),
    /// A request in one of the two formats of `/rest`.
    Rest(confd_rest::RestBody),
}

impl RpcRequest {
    /// Parses a body sent to an RPC path, as XML if its first non-blank byte is `<` and as JSON
    /// otherwise. `Content-Type` is ignored, because real clients send the wrong one.
    pub fn parse(body: &[u8]) -> RpcRequest {
        let without_bom = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
        // A UTF-16 body comes from an XML library, so parse it and respond as XML.
        let is_utf16 = matches!(body, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, b'<', ..]);
        match without_bom.iter().find(|byte| !byte.is_ascii_whitespace()) {
            Some(b'<') => RpcRequest::Xml(xml::parse(body)),
            _ if is_utf16 => RpcRequest::Xml(xml::parse(body)),
            _ => RpcRequest::Json(json::parse_message(without_bom)),
        }
    }

    /// Parses the body of a request to the `/rest` endpoint.
    pub fn parse_rest_endpoint_body(body: &[u8], shared: &ApiServerSharedState) -> RpcRequest {
        RpcRequest::Rest(confd_rest::parse(body, shared))
    }

    /// The protocol's name, as stored in the job's history record.
    pub const fn protocol_name(&self) -> &'static str {
        match self {
            RpcRequest::Json(_) => "json-rpc",
            RpcRequest::Xml(_) => "xml-rpc",
            RpcRequest::Rest(_) => "rest",
        }
    }

    /// Decides where the message must run: on the master if any of its calls requires the master. A
    /// message without a valid call is answered on this node.
    pub fn strictest_placement(&self, shared: &ApiServerSharedState) -> RpcMethodPlacement {
        let class_of =
            |(method, params): &(String, Params)| dispatch::call_placement(shared, method, params);
        let strictest = match self {
            RpcRequest::Json(message) => message.valid_calls().map(class_of).max(),
            RpcRequest::Xml(message) => message.as_ref().ok().map(class_of),
            RpcRequest::Rest(message) => message.parsed_call().map(class_of),
        };
        strictest.unwrap_or(RpcMethodPlacement::Here)
    }

    /// Whether the body is a single call of a method that needs no login.
    pub fn is_login_exempt_call(&self) -> bool {
        self.single_call().is_some_and(|(method, _params)| is_login_exempt_method(method))
    }

    /// The method and its parameters, if the message is a single valid call rather than a batch.
    pub fn single_call(&self) -> Option<&(String, Params)> {
        match self {
            RpcRequest::Json(json::JsonBody::Single(member)) => member.call.as_ref().ok(),
            RpcRequest::Json(_) => None,
            RpcRequest::Xml(message) => message.as_ref().ok(),
            RpcRequest::Rest(message) => message.parsed_call(),
        }
    }

    /// Runs every call in the message. Also returns the error code that all calls share, if any,
    /// because some codes map to an HTTP status.
    pub async fn run(self, context: Arc<DispatchContext>) -> (HttpResponse, Option<ErrorCode>) {
        match self {
            RpcRequest::Xml(message) => xml::handle_call(message, &context).await,
            RpcRequest::Rest(message) => message.run(&context).await,
            RpcRequest::Json(message) => {
                let context = &context;
                let reply = message
                    .run_calls(|id, method, params| async move {
                        let table = &context.shared.table;
                        Some(table.call(context, &id, &method, params).await)
                    })
                    .await;
                let common_error = reply.common_error;
                (reply.into(), common_error)
            }
        }
    }
}
