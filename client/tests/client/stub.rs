//! A stub cluster member. It serves HTTP over TLS with a test CA, and a closure decides each reply.

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

/// A stub's response to a request.
pub enum Reply {
    /// JSON-RPC `result`.
    Result(Value),
    /// The same after this time, in which the stub answers other requests.
    Late(Duration, Value),
    /// JSON-RPC `error`.
    Error(Value),
    /// 302 to this location.
    Redirect(String),
    /// A bare status.
    Status(u16),
    /// Closes the connection without a response.
    Disconnect,
}

/// A request as it arrived.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
    pub verb: String,
    pub path: String,
    pub version: hyper::Version,
    pub authorization: Option<String>,
    pub call: Value,
}

impl RecordedRequest {
    pub fn method(&self) -> &str {
        self.call["method"].as_str().unwrap_or_default()
    }

    pub fn params(&self) -> &Value {
        &self.call["params"]
    }
}

type Behaviour = dyn Fn(&RecordedRequest) -> Reply + Send + Sync;

/// A running stub; it stops with the test's runtime.
#[derive(Clone)]
pub struct Stub {
    pub url: String,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    master: Arc<Mutex<String>>,
}

impl Stub {
    /// Sets the answer to `GET /master`.
    pub fn name_as_master(&self, master: &Stub) {
        *self.master.lock().unwrap() = master.url.replace("https://", "");
    }

    /// How often it has been asked for the master.
    pub fn questions(&self) -> usize {
        self.requests.lock().unwrap().iter().filter(|request| request.path == "/master").count()
    }

    /// The RPC calls so far.
    pub fn calls(&self) -> Vec<RecordedRequest> {
        let requests = self.requests.lock().unwrap();
        requests.iter().filter(|request| request.verb == "POST").cloned().collect()
    }
}

/// A test CA and the path of its certificate, which clients trust.
pub struct Ca {
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
    pub file: PathBuf,
    _folder: TempDir,
}

impl Ca {
    pub fn new(name: &str) -> Ca {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let certificate = params.self_signed(&key).unwrap();
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("ca.pem");
        std::fs::write(&file, certificate.pem()).unwrap();
        Ca { issuer: rcgen::Issuer::new(params, key), file, _folder: folder }
    }

    fn acceptor(&self, protocols: &[&[u8]]) -> TlsAcceptor {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into()),
            )
            .unwrap();
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        TlsAcceptor::from(Arc::new(config))
    }

    /// Starts a stub with a certificate signed by this CA.
    pub async fn start(
        &self,
        behaviour: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
    ) -> Stub {
        self.start_with_alpn(&[b"http/1.1"], behaviour).await
    }

    /// Starts a stub that offers these ALPN protocols.
    pub async fn start_with_alpn(
        &self,
        protocols: &[&[u8]],
        behaviour: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
    ) -> Stub {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let stub = Stub { url, requests: Arc::default(), master: Arc::default() };
        let served = stub.clone();
        let acceptor = self.acceptor(protocols);
        let behaviour: Arc<Behaviour> = Arc::new(behaviour);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                let served = served.clone();
                let behaviour = behaviour.clone();
                tokio::spawn(async move {
                    if let Ok(stream) = acceptor.accept(stream).await {
                        serve(stream, behaviour, served).await;
                    }
                });
            }
        });
        stub
    }
}

/// Starts a stub on a unix socket.
pub fn start_unix(
    path: &std::path::Path,
    behaviour: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
) -> Stub {
    let listener = tokio::net::UnixListener::bind(path).unwrap();
    let stub = Stub { url: String::new(), requests: Arc::default(), master: Arc::default() };
    let served = stub.clone();
    let behaviour: Arc<Behaviour> = Arc::new(behaviour);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, behaviour.clone(), served.clone()));
        }
    });
    stub
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    behaviour: Arc<Behaviour>,
    stub: Stub,
) {
    let service = service_fn(|request| handle_request(request, behaviour.clone(), stub.clone()));
    let _ = hyper_util::server::conn::auto::Builder::new(hyper_util::rt::TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

async fn handle_request(
    request: Request<Incoming>,
    behaviour: Arc<Behaviour>,
    stub: Stub,
) -> Result<Response<Full<Bytes>>, std::io::Error> {
    let verb = request.method().to_string();
    let path = request.uri().path().to_owned();
    let version = request.version();
    let authorization = request
        .headers()
        .get("authorization")
        .map(|value| value.to_str().unwrap_or_default().to_owned());
    let body = request.into_body().collect().await.map_err(std::io::Error::other)?.to_bytes();
    let call = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let recorded = RecordedRequest { verb, path, version, authorization, call };
    stub.requests.lock().unwrap().push(recorded.clone());
    // Send a date far from the local clock, so that tests can check which clock a request id uses.
    let head = Response::builder().header("date", "Fri, 20 Nov 2099 04:05:06 GMT");
    if recorded.path == "/master" {
        let master = stub.master.lock().unwrap().clone();
        return Ok(head.body(Full::from(master)).unwrap());
    }
    if recorded.verb == "GET" {
        return Ok(head.body(Full::default()).unwrap());
    }
    let json = |member: &str, value: Value| {
        let text = json!({"jsonrpc": "2.0", "id": recorded.call["id"], member: value}).to_string();
        Full::from(text)
    };
    let response = match behaviour(&recorded) {
        Reply::Result(value) => head.body(json("result", value)),
        Reply::Late(delay, value) => {
            tokio::time::sleep(delay).await;
            head.body(json("result", value))
        }
        Reply::Error(value) => head.body(json("error", value)),
        Reply::Redirect(location) => {
            head.status(302).header("location", location).body(Full::default())
        }
        Reply::Status(status) => {
            head.status(status).header("retry-after", "0").body(Full::default())
        }
        Reply::Disconnect => return Err(std::io::Error::other("as the test wants")),
    };
    Ok(response.unwrap())
}
