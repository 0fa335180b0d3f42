//! Dispatches one call of any protocol to a built-in method or to the service.
//!
//! [`DispatchContext`] holds the state that the calls of one request share. The built-in methods
//! are XML-RPC's introspection, `system.multicall` and `rpc.discover`. They need no cluster state,
//! so every node handles them. A panic in a call fails only that call.

use crate::ApiServerSharedState;
use crate::call_memory_limit::RpcMemoryQuotaGuard;
use crate::http_connection::AcceptedHttpConnection;
use crate::http_response::HttpResponseBody;
use crate::service_trait::{
    AuthenticatedCaller, CallPolicy, LoginError, LoginSourceAddress, RpcCallContext,
    RpcMethodPlacement, RpcResult,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use tiebeam_proto::json::{weight, weight_of_members};
use tiebeam_proto::limits::BATCH_MAX;
use tiebeam_proto::record::RequestFacts;
use tiebeam_proto::{ErrorCode, Params, RpcError, xml};
use tokio_util::sync::CancellationToken;

/// The XML-RPC method that batches other calls.
pub const MULTICALL: &str = "system.multicall";
/// The RPC methods that the API server answers itself, without calling the service.
pub const BUILTIN_METHODS: [&str; 6] = [
    "rpc.discover",
    "system.getCapabilities",
    "system.listMethods",
    "system.methodHelp",
    "system.methodSignature",
    MULTICALL,
];

#[derive(Clone)]
pub struct DispatchContext {
    /// The state that all connections share.
    pub shared: Arc<ApiServerSharedState>,
    /// The caller; `None` only before a login.
    pub caller: Option<Arc<AuthenticatedCaller>>,
    pub facts: Arc<RequestFacts>,
    pub source: LoginSourceAddress,
    pub policy: CallPolicy,
    /// Cancelled when waiting calls must return. See [`RpcCallContext::stop`].
    pub stop: CancellationToken,
    /// The guards that count this request's large responses against the user's memory limit.
    pub response_charges: Arc<Mutex<Vec<RpcMemoryQuotaGuard>>>,
    /// The failure of a login by LDAP or OIDC, which becomes the HTTP status.
    pub sign_on_error: OnceLock<LoginError>,
}

/// Whether a method may be called without a login, if it is the only call in its request.
pub fn is_login_exempt_method(method: &str) -> bool {
    matches!(method, "user_login" | "user_init" | "oidc_begin" | "oidc_finish" | "totp_begin")
}

/// Decides whether a call needs the master or may run on any node. A multicall needs the master if
/// any of its calls does.
pub fn call_placement(
    shared: &ApiServerSharedState,
    method: &str,
    params: &Params,
) -> RpcMethodPlacement {
    if method != MULTICALL {
        return method_placement(shared, method);
    }
    let strictest = extract_multicall_calls(params).ok().and_then(|calls| {
        calls
            .iter()
            .map(|call| method_placement(shared, call["methodName"].as_str()?).into())
            .max()?
    });
    strictest.unwrap_or(RpcMethodPlacement::Here)
}

fn method_placement(shared: &ApiServerSharedState, method: &str) -> RpcMethodPlacement {
    if BUILTIN_METHODS.contains(&method) {
        RpcMethodPlacement::Here
    } else {
        shared.service.method_placement(method)
    }
}

/// The error for a method that does not exist.
pub fn unknown_method_error(method: &str) -> RpcError {
    let shown: String = method.chars().filter(|c| !c.is_control()).take(64).collect();
    let error = RpcError::new(ErrorCode::UnknownMethod, format!("there is no method {shown:?}"));
    match method {
        "subscribe" | "unsubscribe" => error.hint("subscriptions are on the WebSocket /ws"),
        _ => error.hint("system.listMethods lists the methods"),
    }
}

/// The calls inside a multicall, not yet validated.
fn extract_multicall_calls(params: &Params) -> Result<&Vec<Value>, RpcError> {
    let calls = match params {
        Params::Positional(list) => list.first(),
        Params::Named(map) => map.get("calls"),
    };
    let calls = calls.and_then(Value::as_array).ok_or_else(|| {
        RpcError::new(ErrorCode::InvalidArguments, "system.multicall takes a list of calls")
            .field("calls")
    })?;
    if calls.len() > BATCH_MAX {
        let message = format!("system.multicall takes at most {BATCH_MAX} calls");
        return Err(RpcError::new(ErrorCode::TooLarge, message).field("calls"));
    }
    Ok(calls)
}

impl DispatchContext {
    /// The context of one HTTP request.
    pub fn new(
        connection: &AcceptedHttpConnection,
        caller: Option<Arc<AuthenticatedCaller>>,
        facts: Arc<RequestFacts>,
        policy: CallPolicy,
    ) -> DispatchContext {
        let shared = Arc::clone(&connection.shared);
        let source = connection.peer.login_throttling_source();
        let stop = shared.drain.stop_token().clone();
        let (response_charges, sign_on_error) = Default::default();
        DispatchContext {
            shared,
            caller,
            facts,
            source,
            policy,
            stop,
            response_charges,
            sign_on_error,
        }
    }

    /// Calls a built-in RPC method or a method of the service.
    ///
    /// # Errors
    ///
    /// The error for the client.
    pub async fn dispatch_rpc_call(&self, method: &str, params: Params) -> Result<Value, RpcError> {
        if method == MULTICALL {
            self.multicall(&params).await
        } else {
            self.call_single(method, params).await?.into_tree()
        }
    }

    pub(super) async fn call_single(
        &self,
        method: &str,
        params: Params,
    ) -> Result<RpcResult, RpcError> {
        let open_calls = &self.shared.admission.open_calls;
        self.check_user_limit()?;
        if let Some(answer) = self.call_builtin(method, &params) {
            let answer = answer?;
            self.charge_call_result_memory(weight(&answer));
            return Ok(RpcResult::Tree(answer));
        }
        if self.shared.service.method_placement(method) == RpcMethodPlacement::Unknown {
            return Err(unknown_method_error(method));
        }
        let bytes = match &params {
            Params::Positional(list) => list.iter().map(weight).sum(),
            Params::Named(members) => weight_of_members(members),
        };
        let parameters = open_calls.track_bytes(self.user_name(), bytes);
        let is_read_only = self.shared.service.is_read_only(method, &params);
        let calling = self.shared.service.call(self.call_context(), method.to_owned(), params);
        let answer = catch_panic(method, calling).await.inspect_err(|error| {
            if let Some(error) = LoginError::of_sign_on(error).filter(|_| self.caller.is_none()) {
                self.sign_on_error.get_or_init(|| error);
            }
        })?;
        drop(parameters);
        let bytes = match &answer {
            RpcResult::Tree(value) => weight(value),
            RpcResult::Encoded(json) => json.len(),
        };
        // Check the user's memory limit again before keeping a large response. The check at the
        // start of the call is not enough: the calls of a batch run concurrently, so they all pass
        // it before any of their responses is counted.
        if is_read_only && bytes > tiebeam_proto::limits::SMALL_CALL_BYTES {
            self.check_user_limit()?;
        }
        self.charge_call_result_memory(bytes);
        Ok(answer)
    }

    pub(crate) fn call_context(&self) -> RpcCallContext {
        RpcCallContext {
            caller: self.caller.clone(),
            facts: Arc::clone(&self.facts),
            source: self.source,
            policy: self.policy,
            stop: self.stop.clone(),
        }
    }

    /// Fails while the user's open calls and unread responses are over their limit.
    pub(crate) fn check_user_limit(&self) -> Result<(), RpcError> {
        self.shared.admission.open_calls.check_user_limit(self.user_name())
    }

    /// Counts one call's result against the user's memory limit until the response is serialized.
    fn charge_call_result_memory(&self, bytes: usize) {
        let charge = self.shared.admission.open_calls.track_bytes(self.user_name(), bytes);
        self.response_charges.lock().extend(charge);
    }

    fn user_name(&self) -> &str {
        self.caller.as_ref().map_or("", |caller| &caller.user)
    }

    /// Counts the response body against the user's memory limit until the client has read it.
    pub fn charge_response_memory(&self, body: &mut HttpResponseBody) {
        self.response_charges.lock().clear();
        if let Some(charge) =
            self.shared.admission.open_calls.track_bytes(self.user_name(), body.len())
        {
            body.attach_memory_guard(charge);
        }
    }

    /// Runs the calls in order and independently. A failed call yields a fault at its position.
    async fn multicall(&self, params: &Params) -> Result<Value, RpcError> {
        let mut results = Vec::new();
        let mut done = false;
        let mut no_master = None;
        for call in extract_multicall_calls(params)? {
            let outcome = self.run_multicall_item(call).await;
            done |= !matches!(&outcome, Err(error) if error.code == ErrorCode::NoMaster);
            results.push(match outcome {
                Ok(value) => json!([value]),
                Err(error) => {
                    let fault = xml::fault_value(&error);
                    no_master = no_master.or(Some(error).filter(|_first| !done));
                    fault
                }
            });
        }
        // If every call failed with `NoMaster`, none has run, so the entire multicall can still go
        // to the master.
        no_master.filter(|_error| !done).map_or(Ok(Value::Array(results)), Err)
    }

    async fn run_multicall_item(&self, call: &Value) -> Result<Value, RpcError> {
        let wrong = |message: &str| Err(RpcError::new(ErrorCode::InvalidRequest, message));
        let Some(method) = call["methodName"].as_str() else {
            return wrong("a call in system.multicall has a methodName");
        };
        if method == MULTICALL {
            return wrong("system.multicall cannot contain itself");
        }
        let params = match &call["params"] {
            Value::Null => Params::none(),
            Value::Array(list) => Params::Positional(list.clone()),
            _ => return wrong("the params of a call in system.multicall are a list"),
        };
        self.call_single(method, params).await?.into_tree()
    }

    /// Handles the built-in methods other than multicall. Returns `None` for any other method.
    fn call_builtin(&self, method: &str, params: &Params) -> Option<Result<Value, RpcError>> {
        let service = &self.shared.service;
        let about = |answer: &dyn Fn(&str) -> Option<Value>| {
            let name = method_name_argument(params)?;
            answer(name).ok_or_else(|| {
                let mut error = unknown_method_error(name).field("name");
                error.code = ErrorCode::InvalidArguments;
                error
            })
        };
        Some(match method {
            "rpc.discover" => Ok(service.openrpc_document()),
            "system.getCapabilities" => Ok(xmlrpc_capabilities()),
            "system.listMethods" => {
                let mut names = service.method_names();
                names.extend(BUILTIN_METHODS);
                names.sort_unstable();
                Ok(json!(names))
            }
            "system.methodHelp" => about(&|name| {
                builtin_help(name)
                    .map(Value::from)
                    .or_else(|| Some(service.method_help(name)?.into()))
            }),
            "system.methodSignature" => about(&|name| {
                builtin_signature(name)
                    .map(|one| json!([one]))
                    .or_else(|| Some(json!(service.method_signatures(name)?)))
            }),
            _ => return None,
        })
    }
}

fn method_name_argument(params: &Params) -> Result<&str, RpcError> {
    let name = match params {
        Params::Positional(list) => list.first(),
        Params::Named(map) => map.get("name"),
    };
    name.and_then(Value::as_str).ok_or_else(|| {
        RpcError::new(ErrorCode::InvalidArguments, "the name of a method is missing").field("name")
    })
}

/// The specifications that the XML-RPC endpoint follows, in the format of `system.getCapabilities`.
fn xmlrpc_capabilities() -> Value {
    let entry = |url: &str, version: i32| json!({"specUrl": url, "specVersion": version});
    let mut all = Map::new();
    all.insert("xmlrpc".to_owned(), entry("http://xmlrpc.com/spec.md", 1));
    let introspection = "http://xmlrpc-c.sourceforge.net/introspection.html";
    all.insert("introspection".to_owned(), entry(introspection, 1));
    let multicall = "http://mirrors.talideon.com/articles/multicall.html";
    all.insert("system.multicall".to_owned(), entry(multicall, 1));
    let faults = "http://xmlrpc-epi.sourceforge.net/specs/rfc.fault_codes.php";
    all.insert("faults_interop".to_owned(), entry(faults, 20_010_516));
    Value::Object(all)
}

fn builtin_help(method: &str) -> Option<&'static str> {
    Some(match method {
        "rpc.discover" => "rpc.discover(): the OpenRPC document of this service.",
        "system.getCapabilities" => "system.getCapabilities(): the specifications followed.",
        "system.listMethods" => "system.listMethods(): the names of all methods, sorted.",
        "system.methodHelp" => "system.methodHelp(name): a string that describes a method.",
        "system.methodSignature" => {
            "system.methodSignature(name): a list of signatures, each a list of type names with \
             the result's first."
        }
        MULTICALL => {
            "system.multicall([{methodName, params}, …]): the calls in order; for each a list \
             with its result, or its fault. At most 100."
        }
        _ => return None,
    })
}

fn builtin_signature(method: &str) -> Option<&'static [&'static str]> {
    Some(match method {
        "rpc.discover" | "system.getCapabilities" => &["struct"],
        "system.listMethods" => &["array"],
        "system.methodHelp" => &["string", "string"],
        "system.methodSignature" => &["array", "string"],
        MULTICALL => &["array", "array"],
        _ => return None,
    })
}

/// Awaits a service call, and converts a panic into an internal error that reveals no details.
async fn catch_panic(
    method: &str,
    calling: BoxFuture<'static, Result<RpcResult, RpcError>>,
) -> Result<RpcResult, RpcError> {
    AssertUnwindSafe(calling).catch_unwind().await.unwrap_or_else(|_panic| {
        tracing::error!(method, "a call panicked");
        Err(RpcError::new(ErrorCode::Internal, "the daemon failed in this call"))
    })
}
