//! A minimal HTTP/1.1 client over TLS, with one request at a time on each connection. It stays
//! small so that the benchmark measures the server.

use crate::window::Client;
use base64::Engine;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Opens authenticated TLS connections to one node.
#[derive(Clone)]
pub struct Connector {
    tls: TlsConnector,
    address: std::net::SocketAddr,
    /// The value of the header `Authorization`.
    pub authorization: String,
}

impl Connector {
    /// Creates a connector that logs in to `address` as admin.
    pub fn new(address: std::net::SocketAddr, data: &Path, password: &str) -> Connector {
        let mut roots = rustls::RootCertStore::empty();
        let pem = std::fs::read(data.join("keys/ca.crt")).expect("init or join wrote the CA");
        for certificate in CertificateDer::pem_slice_iter(&pem) {
            roots.add(certificate.expect("PEM")).expect("a CA");
        }
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider knows TLS 1.3")
            .with_root_certificates(roots);
        let tls = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        let login = base64::engine::general_purpose::STANDARD.encode(format!("admin:{password}"));
        Connector { tls, address, authorization: format!("Basic {login}") }
    }

    /// Opens a connection. Panics if the node is down.
    pub async fn connect(&self) -> Connection {
        self.try_connect().await.expect("the node listens and speaks TLS")
    }

    /// Opens `count` connections, one after the other.
    pub async fn connect_all(&self, count: usize) -> Vec<Connection> {
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(self.connect().await);
        }
        connections
    }

    /// Opens a connection to a node that may be down.
    pub async fn try_connect(&self) -> std::io::Result<Connection> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::IpAddress(self.address.ip().into());
        let stream = self.tls.connect(name, stream).await?;
        let head = format!(
            "POST / HTTP/1.1\r\nHost: {}\r\nAuthorization: {}\r\nContent-Length: ",
            self.address, self.authorization
        );
        Ok(Connection { stream, head, buffer: Vec::with_capacity(16 << 10) })
    }
}

/// A keep-alive connection.
pub struct Connection {
    stream: TlsStream<TcpStream>,
    head: String,
    buffer: Vec<u8>,
}

impl Connection {
    /// Posts `body` and returns the response body.
    pub async fn post(&mut self, body: &str) -> &[u8] {
        self.try_post(body).await.expect("the node answers")
    }

    /// Like `post`, but returns an error if the request fails.
    pub async fn try_post(&mut self, body: &str) -> std::io::Result<&[u8]> {
        let request = format!("{}{}\r\n\r\n{body}", self.head, body.len());
        self.stream.write_all(request.as_bytes()).await?;
        self.stream.flush().await?;
        self.read_response().await
    }

    /// Reads one response and returns its body.
    async fn read_response(&mut self) -> std::io::Result<&[u8]> {
        self.buffer.clear();
        loop {
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            if let Some((start, length)) = body_bounds(&self.buffer)
                && self.buffer.len() >= start + length
            {
                if !self.buffer.starts_with(b"HTTP/1.1 200") {
                    let head = String::from_utf8_lossy(&self.buffer[..start]);
                    return Err(std::io::Error::other(head.lines().next().unwrap_or_default()));
                }
                return Ok(&self.buffer[start..start + length]);
            }
        }
    }

    /// Sends a GET request and returns the response body.
    pub async fn try_get(&mut self, path: &str) -> std::io::Result<String> {
        let head = self.head.replacen("POST /", &format!("GET {path}"), 1);
        let head = head.trim_end_matches("Content-Length: ").to_owned();
        let request = format!("{head}\r\n");
        self.stream.write_all(request.as_bytes()).await?;
        self.stream.flush().await?;
        Ok(String::from_utf8_lossy(self.read_response().await?).into_owned())
    }

    /// The text of `/metrics`, for [`metric`].
    pub async fn metrics(&mut self) -> String {
        self.try_get("/metrics").await.expect("the node answers")
    }

    /// Calls a method and returns its result.
    pub async fn call(&mut self, method: &str, params: serde_json::Value) -> serde_json::Value {
        let body =
            serde_json::json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let answer: serde_json::Value =
            serde_json::from_slice(self.post(&body.to_string()).await).expect("JSON");
        assert!(answer.get("error").is_none(), "{answer}");
        answer["result"].clone()
    }
}

impl Client for Connection {
    /// The body of a `job_start` or `job_exec` call.
    type Request = String;

    async fn send(&mut self, body: String) -> Result<(), String> {
        let response = self.try_post(&body).await.map_err(|error| error.to_string())?;
        if is_success(response) {
            return Ok(());
        }
        Err(String::from_utf8_lossy(response).into_owned())
    }
}

/// Whether a response holds a job id from `job_start`, or a result with `result_code` 0.
///
/// Avoids building a `Value`, because the clients share their cores with the nodes.
fn is_success(response: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Response<'a> {
        #[serde(borrow)]
        result: &'a RawValue,
    }
    #[derive(Deserialize)]
    struct JobResult {
        result_code: i64,
    }
    let Ok(Response { result }) = serde_json::from_slice(response) else {
        return false;
    };
    let is_job_id = result.get().starts_with('"');
    is_job_id || matches!(serde_json::from_str(result.get()), Ok(JobResult { result_code: 0 }))
}

/// The value of a metric without labels. Panics if it is missing, because 0 would look plausible.
pub fn metric(metrics: &str, name: &str) -> f64 {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let value = value.unwrap_or_else(|| panic!("the node has no metric {name}"));
    value.trim().parse().expect("a number")
}

/// Returns the offset and length of the response body.
fn body_bounds(bytes: &[u8]) -> Option<(usize, usize)> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).ok()?;
    let length = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().ok()).flatten()
    });
    Some((end + 4, length?))
}

#[cfg(test)]
mod tests {
    use super::is_success;

    #[test]
    fn a_success_is_a_job_id_or_result_code_0() {
        for (response, expected) in [
            (r#"{"id":1,"result":"11.42"}"#, true),
            (r#"{"id":1,"result":{"result_code":0,"result_output":{"error":1}}}"#, true),
            (r#"{"id":1,"result":{"result_output":{"result_code":0},"result_code":1}}"#, false),
            (r#"{"id":1,"result":{"result_code":5}}"#, false),
            (r#"{"id":1,"result":null}"#, false),
            (r#"{"id":1,"error":{"code":-32000,"message":"too busy"}}"#, false),
            ("", false),
        ] {
            assert_eq!(is_success(response.as_bytes()), expected, "{response}");
        }
    }
}
