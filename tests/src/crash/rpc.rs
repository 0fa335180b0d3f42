//! A minimal JSON-RPC client over keep-alive TLS that distinguishes error responses from missing
//! ones.
//!
//! A single-node client never retries, because the ledger handles missing responses. A cluster
//! client knows every node, follows redirects and retries for a configured time, so its calls must
//! be idempotent.

use super::Failure;
use crate::wire::Login;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Calls of a batch at most: the daemon's own limit.
pub const BATCH_MAX: usize = 100;
/// The longest time that any call of a round may take.
const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// Delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Why a call has no result.
#[derive(Debug)]
pub enum CallError {
    /// No answer came: whether the call took effect is not known.
    Unanswered(String),
    /// The daemon answered with an error.
    Refused {
        /// Its stable number.
        code: i64,
        /// Its text.
        message: String,
    },
}

impl CallError {
    /// Whether another try, here or elsewhere, may bring an answer.
    pub fn is_transient(&self) -> bool {
        match self {
            CallError::Unanswered(_) => true,
            // Redirect, no master, draining; no_master, too_busy, outcome_unknown.
            CallError::Refused { code, .. } => {
                matches!(code, 302 | 503 | -32005 | -32006 | -32010)
            }
        }
    }
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CallError::Unanswered(why) => write!(f, "no answer: {why}"),
            CallError::Refused { code, message } => write!(f, "error {code}: {message}"),
        }
    }
}

impl std::error::Error for CallError {}

/// One client with its own connections.
#[derive(Clone)]
pub struct Rpc {
    http: reqwest::Client,
    urls: Vec<String>,
    /// Index in `urls` of the node to call. Shared between clones.
    at: Arc<AtomicUsize>,
    login: Login,
    retry_timeout: Duration,
}

/// Timeouts of a cluster client.
#[derive(Clone, Copy, Debug)]
pub struct RpcTimeouts {
    /// For a connection, with its handshake.
    pub connect: Duration,
    /// For an answer.
    pub answer: Duration,
    /// Total time for retries, on any node.
    pub retry: Duration,
}

impl Rpc {
    /// A client of one node that trusts this CA file alone.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn new(ca: &Path, address: SocketAddr, login: Login) -> Result<Rpc, Failure> {
        let waits =
            RpcTimeouts { connect: ANSWER_WAIT, answer: ANSWER_WAIT, retry: Duration::ZERO };
        Rpc::for_cluster(ca, &[address], login, waits)
    }

    /// A client of a cluster whose nodes have these addresses.
    ///
    /// # Errors
    /// The CA file cannot be read.
    pub fn for_cluster(
        ca: &Path,
        addresses: &[SocketAddr],
        login: Login,
        waits: RpcTimeouts,
    ) -> Result<Rpc, Failure> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(ca)? {
            roots.add(certificate?)?;
        }
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(waits.connect)
            .timeout(waits.answer)
            .build()?;
        let urls = addresses.iter().map(|address| format!("https://{address}/")).collect();
        Ok(Rpc { http, urls, at: Arc::default(), login, retry_timeout: waits.retry })
    }

    /// Sends a body until there is an answer, gives the JSON that came back.
    async fn post(&self, body: &Value) -> Result<Value, CallError> {
        let begun = Instant::now();
        loop {
            let at = self.at.load(Ordering::Relaxed);
            let error = match self.post_to(at, body).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let moved = self.switch_node(at, &error);
            if !error.is_transient() || begun.elapsed() >= self.retry_timeout {
                return Err(error);
            }
            if !moved {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// After a transient error from the node at `at`, switches to the redirect target or else the
    /// next node. Returns whether there was a redirect.
    fn switch_node(&self, at: usize, error: &CallError) -> bool {
        let pointed = match error {
            CallError::Refused { code: 302, message } => {
                self.urls.iter().position(|url| message == url)
            }
            _ => None,
        };
        let next = pointed.unwrap_or((at + 1) % self.urls.len().max(1));
        if error.is_transient() {
            // Another call that shares this client may already have switched nodes.
            let _ = self.at.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed);
        }
        pointed.is_some()
    }

    async fn post_to(&self, at: usize, body: &Value) -> Result<Value, CallError> {
        let url = self.urls.get(at).map(String::as_str).unwrap_or_default();
        let call = self.http.post(url).body(body.to_string());
        let call = match &self.login {
            Login::None => call,
            Login::Basic(user, password) => call.basic_auth(user, Some(password)),
            Login::Bearer(token) => call.bearer_auth(token),
        };
        let unanswered = |error: reqwest::Error| CallError::Unanswered(format!("{error:?}"));
        let answer = call.send().await.map_err(unanswered)?;
        let status = answer.status().as_u16();
        let location = answer.headers().get("location").and_then(|value| value.to_str().ok());
        let location = location.unwrap_or_default().to_owned();
        let text = answer.text().await.map_err(unanswered)?;
        match status {
            200 => serde_json::from_str(&text).map_err(|e| CallError::Unanswered(e.to_string())),
            302 => Err(CallError::Refused { code: 302, message: location }),
            _ => Err(CallError::Refused { code: i64::from(status), message: text }),
        }
    }

    /// One call.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(&self, method: &str, params: Value) -> Result<Value, CallError> {
        outcome(self.post(&request(1, method, &params)).await?)
    }

    /// Calls of one method, as many batches as needed; results in the order of `params`.
    ///
    /// # Errors
    /// A batch had no answer.
    pub async fn call_batch(
        &self,
        method: &str,
        params: Vec<Value>,
    ) -> Result<Vec<Result<Value, CallError>>, CallError> {
        let mut results = Vec::with_capacity(params.len());
        for chunk in params.chunks(BATCH_MAX) {
            let numbered = chunk.iter().enumerate();
            let body = numbered.map(|(id, params)| request(id, method, params)).collect();
            let Value::Array(mut answers) = self.post(&Value::Array(body)).await? else {
                return Err(CallError::Unanswered("the answer to a batch is no list".to_owned()));
            };
            if answers.len() != chunk.len() {
                return Err(CallError::Unanswered(
                    "a batch has a member without answer".to_owned(),
                ));
            }
            answers.sort_by_key(|answer| answer["id"].as_u64());
            results.extend(answers.into_iter().map(outcome));
        }
        Ok(results)
    }

    /// A volatile read: the job's output, no record.
    ///
    /// # Errors
    /// See [`CallError`]; a job that did not end well is one too.
    pub async fn read(&self, job: &str, params: Value) -> Result<Value, CallError> {
        let kwargs = json!({"params": params, "volatile": true});
        let mut result = self.call("job_exec", json!([job, kwargs])).await?;
        match result["result_code"].as_i64() {
            Some(0) => Ok(result["result_output"].take()),
            code => Err(CallError::Refused {
                code: code.unwrap_or_default(),
                message: result["result_desc"].to_string(),
            }),
        }
    }
}

fn request(id: usize, method: &str, params: &Value) -> Value {
    json!({"jsonrpc": "2.0", "id": id, "method": method, "params": params})
}

fn outcome(mut answer: Value) -> Result<Value, CallError> {
    match &answer["error"] {
        Value::Null => Ok(answer["result"].take()),
        error => Err(CallError::Refused {
            code: error["code"].as_i64().unwrap_or_default(),
            message: error["message"].as_str().unwrap_or_default().to_owned(),
        }),
    }
}
