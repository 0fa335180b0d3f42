//! `/ws`: JSON-RPC 2.0 over a WebSocket, with subscriptions.
//!
//! The upgrade request is authenticated and routed like an RPC call that needs the master, except
//! that a redirect to the master uses the `wss:` scheme. A session then has three tasks: a reader,
//! a writer, and one that runs a bounded number of calls at a time. soketto handles the frames and
//! `jsonrpc` the protocol, so a call behaves the same as over HTTP. `method_table` lists the
//! differences from jsonrpsee's own server. Called by `request::router`.

use super::graceful_shutdown::IDLE_WHILE_DRAINING;
use super::http_connection::AcceptedHttpConnection;
use super::http_response::{self, HttpResponse};
use super::request::audit_details::request_facts;
use super::request::credentials::{
    ParsedCredentials, basic_challenge_response, extract_credentials,
};
use super::request::router::{authenticate, redirect_if_master_required};
use super::rpc::dispatch::{self, DispatchContext};
use super::rpc::json;
use super::rpc::method_table::{
    SerializedResponse, WebSocketSubscriber, error_reply, login_ended_error,
};
use super::service_trait::{
    AuthenticatedCaller, CallPolicy, MasterLocation, RpcMethodPlacement, WebSocketLoginValidity,
};
use http::request::Parts;
use http::{Request, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use jsonrpsee::core::server::BoundedSubscriptions;
use serde_json::Value;
use serde_json::value::RawValue;
use soketto::data::ByteSlice125;
use soketto::handshake::http::{Server, is_upgrade_request};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::limits::{BODY_BYTES_MAX, IDLE};
use tiebeam_proto::record::RequestFacts;
use tiebeam_proto::{ErrorCode, Params, RpcError};
use tokio::io::BufWriter;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};
use tokio_util::sync::CancellationToken;

/// Maximum number of messages that one session handles concurrently. Further messages wait in the
/// socket.
const CALLS_MAX: usize = 64;
/// Maximum number of subscriptions per session. The web console uses one per view.
const SUBSCRIPTIONS_MAX: u32 = 32;
/// The number of messages that may wait to be sent on one WebSocket. While the queue is full,
/// subscriptions fetch no further events and calls wait to send their responses.
const OUTBOX_CAPACITY: usize = 64;
/// The interval of WebSocket pings.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Timeout for sending a response to a client that does not read.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

type WebSocketByteStream = Compat<BufWriter<TokioIo<Upgraded>>>;

/// Handles the upgrade request and spawns the session's task.
pub async fn handle_upgrade(
    connection: &Arc<AcceptedHttpConnection>,
    parts: Parts,
) -> HttpResponse {
    let ParsedCredentials::Login(credentials) =
        extract_credentials(&parts.headers, &connection.peer)
    else {
        return basic_challenge_response(&parts);
    };
    if let Some(answer) =
        redirect_if_master_required(connection, &parts, RpcMethodPlacement::Master, "wss")
    {
        return answer;
    }
    let caller = match authenticate(connection, &parts, credentials).await {
        Ok(caller) => caller,
        Err(answer) => return answer,
    };
    let shared = &connection.shared;
    let node_id = shared.service.node_id();
    let facts = request_facts("ws", &parts, &connection.peer, node_id, Some(&caller), 0);
    let request = Request::from_parts(parts, ());
    if !is_upgrade_request(&request) {
        return http_response::text(StatusCode::BAD_REQUEST, "/ws is a WebSocket: send an Upgrade");
    }
    let mut server = Server::new();
    let accepted = match server.receive_request(&request) {
        Ok(response) => response,
        Err(error) => {
            return http_response::text(StatusCode::BAD_REQUEST, format!("no WebSocket: {error}"));
        }
    };
    let connection = Arc::clone(connection);
    let drain = shared.drain.clone();
    drain.spawn_connection(async move {
        match hyper::upgrade::on(request).await {
            Ok(upgraded) => serve_websocket(upgraded, server, connection, caller, facts).await,
            Err(error) => tracing::debug!(%error, "the upgrade to a WebSocket failed"),
        }
    });
    accepted.map(|()| http_response::HttpResponseBody::default())
}

struct WebSocketSession {
    connection: Arc<AcceptedHttpConnection>,
    caller: Arc<AuthenticatedCaller>,
    facts: RequestFacts,
    subscriber: WebSocketSubscriber,
    /// Cancelled when the daemon drains or the login is revoked. Waiting calls then return and
    /// subscriptions end.
    stop: CancellationToken,
    /// Cancelled when a response cannot be sent because the client does not read.
    broken: CancellationToken,
}

enum IncomingWebSocketFrame {
    Message(Vec<u8>),
    Pong,
    TooLarge,
}

enum WebSocketCloseReason {
    /// The daemon shuts down, or has another CA. Calls that were already read are answered.
    Drained,
    /// The login was revoked, or a message was too large. The session closes once the running calls
    /// have responded.
    Refused,
    /// The client is gone, so pending responses are dropped.
    Disconnected,
}

async fn serve_websocket(
    upgraded: Upgraded,
    server: Server,
    connection: Arc<AcceptedHttpConnection>,
    caller: Arc<AuthenticatedCaller>,
    facts: RequestFacts,
) {
    let io = BufWriter::new(TokioIo::new(upgraded)).compat();
    let mut builder = server.into_builder(io);
    builder.set_max_message_size(BODY_BYTES_MAX);
    builder.set_max_frame_size(BODY_BYTES_MAX);
    let (sender, receiver) = builder.finish();
    let (out, outbox) = mpsc::channel(OUTBOX_CAPACITY);
    let (frames, mut inbox) = mpsc::channel(1);
    let subscriber = WebSocketSubscriber {
        connection: connection.shared.next_session_id(),
        out,
        limit: BoundedSubscriptions::new(SUBSCRIPTIONS_MAX),
    };
    let stop = connection.shared.drain.stop_token().child_token();
    let broken = CancellationToken::new();
    let session =
        Arc::new(WebSocketSession { connection, caller, facts, subscriber, stop, broken });
    let finished = CancellationToken::new();
    let mut writer = tokio::spawn(write_loop(sender, outbox, finished.clone()));
    let reader = tokio::spawn(read_loop(receiver, frames));

    let mut calls = JoinSet::new();
    let end = session.dispatch_loop(&mut inbox, &mut calls).await;
    reader.abort();
    session.stop.cancel();
    match end {
        WebSocketCloseReason::Drained => {
            if let Ok(IncomingWebSocketFrame::Message(message)) = inbox.try_recv() {
                calls.spawn(Arc::clone(&session).handle_message(message));
            }
            while calls.join_next().await.is_some() {}
        }
        WebSocketCloseReason::Refused => {
            let answering = async { while calls.join_next().await.is_some() {} };
            // Give the running calls a limited time to respond, and then abort them. The login was
            // revoked or a message was too large, so the client must not keep the session open with
            // a slow call.
            let _in_time = tokio::time::timeout(IDLE_WHILE_DRAINING, answering).await;
        }
        WebSocketCloseReason::Disconnected => {}
    }
    calls.shutdown().await;
    finished.cancel();
    if tokio::time::timeout(IDLE_WHILE_DRAINING, &mut writer).await.is_err() {
        writer.abort();
    }
}

impl WebSocketSession {
    /// Spawns a task for each incoming message until the session must close, and returns the reason
    /// for closing.
    async fn dispatch_loop(
        self: &Arc<Self>,
        inbox: &mut mpsc::Receiver<IncomingWebSocketFrame>,
        calls: &mut JoinSet<()>,
    ) -> WebSocketCloseReason {
        let shared = &self.connection.shared;
        let mut revoked = shared.service.wait_until_revoked(Arc::clone(&self.caller));
        let mut last_frame_at = Instant::now();
        loop {
            let frame = tokio::select! {
                biased;
                () = shared.drain.stop_token().cancelled() => return WebSocketCloseReason::Drained,
                () = &mut revoked => return WebSocketCloseReason::Refused,
                () = self.broken.cancelled() => return WebSocketCloseReason::Disconnected,
                () = self.subscriber.out.closed() => return WebSocketCloseReason::Disconnected,
                _one = calls.join_next(), if !calls.is_empty() => continue,
                heard = inbox.recv(), if calls.len() < CALLS_MAX => heard,
                () = self.connection.issuer_change.cancelled(), if calls.is_empty() => {
                    return WebSocketCloseReason::Drained;
                }
                () = tokio::time::sleep_until(last_frame_at + IDLE), if calls.is_empty() => {
                    return WebSocketCloseReason::Disconnected;
                }
            };
            last_frame_at = Instant::now();
            match frame {
                Some(IncomingWebSocketFrame::Message(message)) => {
                    calls.spawn(Arc::clone(self).handle_message(message));
                }
                Some(IncomingWebSocketFrame::Pong) => {}
                Some(IncomingWebSocketFrame::TooLarge) => {
                    let message = format!("a message has at most {BODY_BYTES_MAX} bytes");
                    let error = RpcError::new(ErrorCode::TooLarge, message);
                    self.queue_response(error_reply(&Value::Null, &error).json).await;
                    return WebSocketCloseReason::Refused;
                }
                None => return WebSocketCloseReason::Disconnected,
            }
        }
    }

    async fn handle_message(self: Arc<Self>, body: Vec<u8>) {
        let mut charge = self.connection.shared.admission.new_body_memory_permit();
        let message = if charge.try_add(body.len()) {
            json::parse_message(&body)
        } else {
            json::JsonBody::Refused(RpcError::new(ErrorCode::TooBusy, "too many bodies now"))
        };
        let facts = RequestFacts { bytes: body.len() as u64, ..self.facts.clone() };
        drop((body, charge));
        let context = Arc::new(DispatchContext {
            shared: Arc::clone(&self.connection.shared),
            caller: Some(Arc::clone(&self.caller)),
            facts: Arc::new(facts),
            source: self.connection.peer.login_throttling_source(),
            policy: CallPolicy::default(),
            stop: self.stop.clone(),
            response_charges: Arc::default(),
            sign_on_error: Default::default(),
        });
        let session = &self;
        let context = &context;
        let run = |id: Value, method: String, params| async move {
            session.call(context, &id, &method, params).await
        };
        if let Some(json) = message.run_calls(run).await.json {
            self.queue_response(json).await;
        }
    }

    async fn call(
        &self,
        context: &Arc<DispatchContext>,
        id: &Value,
        method: &str,
        params: Params,
    ) -> Option<SerializedResponse> {
        if let Err(error) = self.check_login_and_routing(method, &params) {
            return Some(error_reply(id, &error));
        }
        let table = &self.connection.shared.table;
        match method {
            "subscribe" | "unsubscribe" => {
                table.subscribe_or_unsubscribe(&self.subscriber, context, id, method, params).await
            }
            _ => Some(table.call(context, id, method, params).await),
        }
    }

    /// Checks that the login is still valid and that this node may serve the call. Both the login
    /// and the master may change during a session.
    fn check_login_and_routing(&self, method: &str, params: &Params) -> Result<(), RpcError> {
        let shared = &self.connection.shared;
        let service = &shared.service;
        if service.login_status(&self.caller) != WebSocketLoginValidity::Valid {
            return Err(login_ended_error());
        }
        if dispatch::call_placement(shared, method, params) != RpcMethodPlacement::Master
            || self.connection.peer.is_unix()
            || service.forwards_to_master()
        {
            return Ok(());
        }
        match service.master_location() {
            MasterLocation::Here => Ok(()),
            MasterLocation::NoMaster => {
                Err(RpcError::new(ErrorCode::NoMaster, "there is no master now"))
            }
            MasterLocation::Master { address } => {
                let error = RpcError::new(ErrorCode::NoMaster, "this node is not the master");
                Err(error.hint(format!("the master is at wss://{address}/ws")))
            }
        }
    }

    async fn queue_response(&self, json: String) {
        let Ok(json) = RawValue::from_string(json) else {
            return;
        };
        let sending = self.subscriber.out.send(json);
        if !matches!(tokio::time::timeout(SEND_TIMEOUT, sending).await, Ok(Ok(()))) {
            self.broken.cancel();
        }
    }
}

/// Reads messages one at a time. The next one is read only after the previous one was queued.
async fn read_loop(
    mut receiver: soketto::Receiver<WebSocketByteStream>,
    frames: mpsc::Sender<IncomingWebSocketFrame>,
) {
    loop {
        let mut message = Vec::new();
        let frame = match receiver.receive(&mut message).await {
            Ok(soketto::Incoming::Data(_)) => IncomingWebSocketFrame::Message(message),
            Ok(soketto::Incoming::Pong(_)) => IncomingWebSocketFrame::Pong,
            Ok(soketto::Incoming::Closed(_)) => return,
            // soketto has two size errors: `PayloadTooLarge` for a frame, and `MessageTooLarge` for
            // a whole message.
            Err(
                soketto::connection::Error::Codec(soketto::base::Error::PayloadTooLarge { .. })
                | soketto::connection::Error::MessageTooLarge { .. },
            ) => IncomingWebSocketFrame::TooLarge,
            Err(error) => {
                tracing::debug!(%error, "a WebSocket broke");
                return;
            }
        };
        if frames.send(frame).await.is_err() {
            return;
        }
    }
}

/// Writes queued messages and pings until the session has finished, then closes the WebSocket.
/// Returns early on a socket error.
async fn write_loop(
    mut sender: soketto::Sender<WebSocketByteStream>,
    mut outbox: mpsc::Receiver<Box<RawValue>>,
    finished: CancellationToken,
) {
    let mut ping = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    let broken = loop {
        let sent = tokio::select! {
            biased;
            message = outbox.recv() => match message {
                Some(message) => send_text_message(&mut sender, message).await,
                None => break Ok(()),
            },
            () = finished.cancelled() => break Ok(()),
            _tick = ping.tick() => send_ping(&mut sender).await,
        };
        if sent.is_err() {
            break sent;
        }
    };
    let ended = match broken {
        Ok(()) => sender.close().await,
        broken => broken,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a WebSocket broke");
    }
}

async fn send_text_message(
    sender: &mut soketto::Sender<WebSocketByteStream>,
    message: Box<RawValue>,
) -> Result<(), soketto::connection::Error> {
    sender.send_text_owned(String::from(Box::<str>::from(message))).await?;
    sender.flush().await
}

async fn send_ping(
    sender: &mut soketto::Sender<WebSocketByteStream>,
) -> Result<(), soketto::connection::Error> {
    let nothing: &[u8] = &[];
    let Ok(payload) = ByteSlice125::try_from(nothing) else {
        return Ok(());
    };
    sender.send_ping(payload).await?;
    sender.flush().await
}
