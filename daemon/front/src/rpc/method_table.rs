//! The JSON-RPC method table, which wraps jsonrpsee's.
//!
//! Every method is registered once, with a closure that invokes
//! `DispatchContext::dispatch_rpc_call`. A call's context and parsed arguments travel in
//! jsonrpsee's `Extensions`, which avoids serializing and parsing them again. jsonrpsee writes the
//! response.
//!
//! This layer hides jsonrpsee's limitations from clients. Its ids can only be strings, null or
//! non-negative integers, so other ids get a placeholder and the envelope is rewritten afterwards.
//! Its server runs batches sequentially and does not run notifications (see `jsonrpc`).

use super::dispatch::{BUILTIN_METHODS, DispatchContext, unknown_method_error};
use crate::service_trait::{AuthenticatedCaller, SubscriberEventStream, WebSocketLoginValidity};
use crate::service_trait::{RpcMethodPlacement, RpcResult};
use futures_util::StreamExt;
use jsonrpsee::Extensions;
use jsonrpsee::core::id_providers::RandomIntegerIdProvider;
use jsonrpsee::core::server::{
    BoundedSubscriptions, ConnectionId, MethodCallback, MethodResponse, MethodSink, Methods,
    PendingSubscriptionSink, RpcModule, SubscriptionCloseResponse as Close, SubscriptionState,
};
use jsonrpsee::core::{RegisterMethodError, SubscriptionError};
use jsonrpsee::types::{ErrorObjectOwned, Id, Params as RawParams};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::sync::Arc;
use tiebeam_proto::{ErrorCode, Params, RpcError};
use tokio::sync::mpsc;

struct HandlerInput {
    context: Arc<DispatchContext>,
    params: Mutex<Option<Params>>,
}

impl HandlerInput {
    fn take_params(&self) -> Params {
        let mut params = self.params.lock();
        params.take().unwrap_or_else(Params::none)
    }
}

/// A serialized JSON-RPC response, with its error code if it is an error.
#[derive(Debug)]
pub struct SerializedResponse {
    /// The whole JSON-RPC response.
    pub json: String,
    /// The response's error code, or `None` if the call succeeded.
    pub code: Option<ErrorCode>,
}

/// The JSON-RPC methods and subscriptions, shared by all connections.
#[derive(Debug)]
pub struct MethodTable {
    calls: Methods,
    subscriptions: Methods,
}

/// The subscriptions of one `/ws` connection, and the channel for its notifications.
#[derive(Debug)]
pub struct WebSocketSubscriber {
    /// The connection's id, which is unique among the open connections.
    pub connection: usize,
    /// The channel for the connection's outgoing messages.
    pub out: mpsc::Sender<Box<RawValue>>,
    /// Limits the number of subscriptions on this connection.
    pub limit: BoundedSubscriptions,
}

impl MethodTable {
    /// Registers the service's `methods` and the built-in methods of the HTTP front end.
    ///
    /// # Errors
    ///
    /// If a method name is registered twice.
    pub fn new(methods: &[&'static str]) -> Result<MethodTable, RegisterMethodError> {
        let mut calls = RpcModule::new(());
        for method in BUILTIN_METHODS.iter().chain(methods) {
            let method: &'static str = method;
            calls.register_async_method(method, move |_raw, _module, extensions| async move {
                let frame =
                    extensions.get::<Arc<HandlerInput>>().ok_or_else(missing_context_error)?;
                let params = frame.take_params();
                frame
                    .context
                    .dispatch_rpc_call(method, params)
                    .await
                    .map_err(|error| to_jsonrpsee_error(&error))
            })?;
        }
        let mut subscriptions = RpcModule::new(());
        subscriptions.register_subscription(
            "subscribe",
            "event",
            "unsubscribe",
            |_raw, pending, _module, extensions| serve_subscription(pending, extensions),
        )?;
        Ok(MethodTable { calls: calls.into(), subscriptions: subscriptions.into() })
    }

    /// Calls a method and returns the serialized response with the request's `id`.
    pub async fn call(
        &self,
        context: &Arc<DispatchContext>,
        id: &Value,
        method: &str,
        params: Params,
    ) -> SerializedResponse {
        let Some(MethodCallback::Async(callback)) = self.calls.method(method) else {
            return error_reply(id, &unknown_method_error(method));
        };
        // One change wakes thousands of these calls. They share the JSON of its value, which
        // jsonrpsee would parse again for each.
        if context.shared.service.method_placement(method) == RpcMethodPlacement::Watch {
            return match Box::pin(context.call_single(method, params)).await {
                Ok(result) => {
                    let result = match result {
                        RpcResult::Tree(value) => value.to_string(),
                        RpcResult::Encoded(json) => json,
                    };
                    let head = format!(r#"{{"jsonrpc":"2.0","id":{id},"result":"#);
                    SerializedResponse { json: [&head, &result, "}"].concat(), code: None }
                }
                Err(error) => error_reply(id, &error),
            };
        }
        let raw = RawParams::new(None);
        let extensions = build_call_extensions(context, params);
        let response =
            callback(to_jsonrpsee_id(id), raw, ConnectionId(0), usize::MAX, extensions).await;
        to_serialized_response(response, id)
    }

    /// Starts or ends a subscription of a `/ws` connection. Returns `None` for `subscribe` when its
    /// response is sent through the subscriber's channel, ahead of the first event.
    pub async fn subscribe_or_unsubscribe(
        &self,
        subscriber: &WebSocketSubscriber,
        context: &Arc<DispatchContext>,
        id: &Value,
        method: &str,
        params: Params,
    ) -> Option<SerializedResponse> {
        let connection = ConnectionId(subscriber.connection);
        match self.subscriptions.method(method) {
            Some(MethodCallback::Subscription(callback)) => {
                let Some(subscription_permit) = subscriber.limit.acquire() else {
                    let message = "this connection has too many subscriptions";
                    return Some(error_reply(id, &RpcError::new(ErrorCode::TooBusy, message)));
                };
                let state = SubscriptionState {
                    conn_id: connection,
                    id_provider: &RandomIntegerIdProvider,
                    subscription_permit,
                };
                let sink = MethodSink::new(id_restoring_sender(&subscriber.out, id));
                let extensions = build_call_extensions(context, params);
                callback(to_jsonrpsee_id(id), RawParams::new(None), sink, state, extensions).await;
                None
            }
            Some(MethodCallback::Unsubscription(callback)) => {
                let raw = to_unsubscribe_params(params).to_string();
                let raw = RawParams::new(Some(&raw));
                let response =
                    callback(to_jsonrpsee_id(id), raw, connection, usize::MAX, Extensions::new());
                Some(to_serialized_response(response, id))
            }
            _ => Some(error_reply(id, &unknown_method_error(method))),
        }
    }
}

/// Builds a JSON-RPC error response without going through jsonrpsee.
pub fn error_reply(id: &Value, error: &RpcError) -> SerializedResponse {
    let json = format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{}}}"#, error.to_json());
    SerializedResponse { json, code: Some(error.code) }
}

fn build_call_extensions(context: &Arc<DispatchContext>, params: Params) -> Extensions {
    let frame = HandlerInput { context: Arc::clone(context), params: Mutex::new(Some(params)) };
    let mut extensions = Extensions::new();
    extensions.insert(Arc::new(frame));
    extensions
}

fn to_jsonrpsee_error(error: &RpcError) -> ErrorObjectOwned {
    ErrorObjectOwned::owned(error.code.number(), error.message.clone(), Some(error.data()))
}

fn missing_context_error() -> ErrorObjectOwned {
    to_jsonrpsee_error(&RpcError::new(ErrorCode::Internal, "the call lost its context"))
}

/// Serves one subscription until its event stream ends, the connection closes or the daemon stops.
async fn serve_subscription(pending: PendingSubscriptionSink, extensions: Extensions) -> Close {
    let Some(frame) = extensions.get::<Arc<HandlerInput>>() else {
        pending.reject(missing_context_error()).await;
        return Close::None;
    };
    let context = &frame.context;
    let filter = match frame.take_params() {
        Params::Positional(list) => list.into_iter().next().unwrap_or_default(),
        Params::Named(mut map) if map.len() == 1 && map.contains_key("filter") => {
            map.remove("filter").unwrap_or_default()
        }
        Params::Named(map) => Value::Object(map),
    };
    let Some(caller) = context.caller.clone() else {
        pending.reject(to_jsonrpsee_error(&login_ended_error())).await;
        return Close::None;
    };
    match context.shared.service.subscribe(Arc::clone(&caller), filter).await {
        Ok(events) => forward_events(pending, events, context, &caller).await,
        Err(error) => {
            pending.reject(to_jsonrpsee_error(&error)).await;
            Close::None
        }
    }
}

/// The error for a call or subscription whose login has expired or was revoked.
pub fn login_ended_error() -> RpcError {
    RpcError::new(ErrorCode::LoginRequired, "the login has ended")
        .hint("connect again with a new login")
}

fn close_with(error: &RpcError) -> Close {
    let why = serde_json::value::to_raw_value(&error.to_json());
    why.map_or(Close::None, |why| Close::NotifErr(SubscriptionError::from_json(why)))
}

async fn forward_events(
    pending: PendingSubscriptionSink,
    mut events: SubscriberEventStream,
    context: &DispatchContext,
    caller: &AuthenticatedCaller,
) -> Close {
    let Ok(sink) = pending.accept().await else { return Close::None };
    loop {
        let event = tokio::select! {
            biased;
            () = sink.closed() => return Close::None,
            () = context.stop.cancelled() => return Close::None,
            event = events.next() => event,
        };
        if context.shared.service.login_status(caller) != WebSocketLoginValidity::Valid {
            return close_with(&login_ended_error());
        }
        let event = match event {
            Some(Ok(event)) => event,
            Some(Err(error)) => return close_with(&error),
            None => return Close::None,
        };
        let Ok(event) = serde_json::value::to_raw_value(&event) else { continue };
        if sink.send(event).await.is_err() {
            return Close::None;
        }
    }
}

fn to_unsubscribe_params(params: Params) -> Value {
    match params {
        Params::Positional(list) => Value::Array(list),
        Params::Named(map) => Value::Array(map.get("id").cloned().into_iter().collect()),
    }
}

/// Converts an id to jsonrpsee's type. An id that the type cannot represent becomes the placeholder
/// 0.
fn to_jsonrpsee_id(id: &Value) -> Id<'static> {
    match id {
        Value::Null => Id::Null,
        Value::String(text) => Id::Str(text.clone().into()),
        other => Id::Number(other.as_u64().unwrap_or(0)),
    }
}

fn is_jsonrpsee_id(id: &Value) -> bool {
    id.is_null() || id.is_string() || id.is_u64()
}

fn to_serialized_response(response: MethodResponse, id: &Value) -> SerializedResponse {
    let code = response
        .as_error_code()
        .map(|number| ErrorCode::from_number(i64::from(number)).unwrap_or(ErrorCode::Internal));
    let json = response.into_json();
    let json = if is_jsonrpsee_id(id) {
        String::from(Box::<str>::from(json))
    } else {
        replace_response_id(&json, id)
    };
    SerializedResponse { json, code }
}

/// Rewrites a response's envelope with the id that the client sent.
fn replace_response_id(response: &RawValue, id: &Value) -> String {
    #[derive(Deserialize)]
    struct Envelope<'a> {
        #[serde(borrow)]
        result: Option<&'a RawValue>,
        #[serde(borrow)]
        error: Option<&'a RawValue>,
    }
    match serde_json::from_str::<Envelope<'_>>(response.get()) {
        Ok(Envelope { error: Some(error), .. }) => {
            format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{error}}}"#)
        }
        Ok(Envelope { result, .. }) => {
            let result = result.map_or("null", RawValue::get);
            format!(r#"{{"jsonrpc":"2.0","id":{id},"result":{result}}}"#)
        }
        Err(_not_ours) => response.get().to_owned(),
    }
}

/// Returns a sender for the connection's outgoing messages. If jsonrpsee cannot represent `id`, the
/// sender restores it in the first message, which is the response to `subscribe`.
fn id_restoring_sender(
    out: &mpsc::Sender<Box<RawValue>>,
    id: &Value,
) -> mpsc::Sender<Box<RawValue>> {
    if is_jsonrpsee_id(id) {
        return out.clone();
    }
    let (sender, mut messages) = mpsc::channel::<Box<RawValue>>(1);
    let out = out.clone();
    let id = id.clone();
    tokio::spawn(async move {
        let mut first = true;
        loop {
            let message = tokio::select! {
                () = out.closed() => return,
                message = messages.recv() => message,
            };
            let Some(mut message) = message else { return };
            if std::mem::take(&mut first)
                && let Ok(renamed) = RawValue::from_string(replace_response_id(&message, &id))
            {
                message = renamed;
            }
            if out.send(message).await.is_err() {
                return;
            }
        }
    });
    sender
}
