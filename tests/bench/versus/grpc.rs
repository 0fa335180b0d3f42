//! A minimal gRPC client on an HTTP/2 connection over TLS. It encodes
//! etcd's few messages directly, so that the benchmark measures the server.

use crate::window::Client;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// An HTTP/2 connection for gRPC calls. Clones share it.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    authority: String,
}

impl Connection {
    /// Connects and performs the TLS and HTTP/2 handshakes.
    pub async fn open(tls: &TlsConnector, address: SocketAddr) -> std::io::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::IpAddress(address.ip().into());
        let stream = tls.connect(name, stream).await?;
        let begun = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (sender, connection) = begun.map_err(std::io::Error::other)?;
        tokio::spawn(async move {
            // The next call reports a closed connection.
            let _ = connection.await;
        });
        Ok(Connection { sender, authority: address.to_string() })
    }

    /// Sends a call's only message, and returns the response's headers and unread body.
    async fn begin(&mut self, path: &str, message: &[u8]) -> Result<(HeaderMap, Incoming), String> {
        let mut body = Vec::with_capacity(5 + message.len());
        body.push(0);
        body.extend_from_slice(&(message.len() as u32).to_be_bytes());
        body.extend_from_slice(message);
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("https://{}{path}", self.authority))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(Bytes::from(body)))
            .expect("a request of known parts");
        let describe = |error: hyper::Error| error.to_string();
        self.sender.ready().await.map_err(describe)?;
        let (head, body) = self.sender.send_request(request).await.map_err(describe)?.into_parts();
        if head.status != StatusCode::OK {
            return Err(format!("HTTP {}", head.status));
        }
        Ok((head.headers, body))
    }

    /// Makes a call that is answered by a stream of messages.
    pub async fn into_stream(mut self, path: &str, message: &[u8]) -> Result<Stream, String> {
        let (_, body) = self.begin(path, message).await?;
        Ok(Stream { _connection: self, body, buffer: Vec::new() })
    }

    /// Makes a unary call and returns the response message.
    pub async fn call(&mut self, path: &str, message: &[u8]) -> Result<Bytes, String> {
        let (headers, body) = self.begin(path, message).await?;
        let body = body.collect().await.map_err(|error| error.to_string())?;
        // A response without a message has its status in the headers.
        check_status(body.trailers().unwrap_or(&headers))?;
        let bytes = body.to_bytes();
        if bytes.len() < 5 {
            return Err("the response has no message".to_owned());
        }
        Ok(bytes.slice(5..))
    }
}

/// The messages of a streaming response.
pub struct Stream {
    _connection: Connection,
    body: Incoming,
    buffer: Vec<u8>,
}

impl Stream {
    /// Waits for the next message. Panics if the stream ends.
    pub async fn message(&mut self) -> Vec<u8> {
        loop {
            if let Some(message) = take_message(&mut self.buffer) {
                return message;
            }
            let frame = self.body.frame().await.expect("the stream is open").expect("a frame");
            self.buffer.extend_from_slice(&frame.into_data().expect("the stream is open"));
        }
    }
}

/// Removes the first message from `buffer`, if all of it has arrived.
fn take_message(buffer: &mut Vec<u8>) -> Option<Vec<u8>> {
    let end = 5 + u32::from_be_bytes(buffer.get(1..5)?.try_into().ok()?) as usize;
    let message = buffer.get(5..end)?.to_vec();
    buffer.drain(..end);
    Some(message)
}

impl Client for Connection {
    /// The method's path and the message.
    type Request = (&'static str, Vec<u8>);

    async fn send(&mut self, (path, message): Self::Request) -> Result<(), String> {
        self.call(path, &message).await.map(drop)
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), String> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status") {
        Some("0") => Ok(()),
        Some(code) => Err(format!("gRPC status {code}: {}", text("grpc-message").unwrap_or(""))),
        None => Err("the response has no gRPC status".to_owned()),
    }
}

/// Encodes a length-delimited protobuf field.
pub fn encode_field(number: u8, value: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    let mut length = value.len();
    while length >= 0x80 {
        out.push((length as u8 & 0x7f) | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(value);
    out
}

/// Decodes the top-level fields of a protobuf message as (field number, varint, bytes).
pub fn decode_fields(mut bytes: &[u8]) -> Vec<(u64, u64, Vec<u8>)> {
    let mut found = Vec::new();
    while let Some(tag) = varint(&mut bytes) {
        match tag & 7 {
            0 => match varint(&mut bytes) {
                Some(value) => found.push((tag >> 3, value, Vec::new())),
                None => return found,
            },
            2 => {
                let length = varint(&mut bytes).unwrap_or(0) as usize;
                if length > bytes.len() {
                    return found;
                }
                let (value, rest) = bytes.split_at(length);
                found.push((tag >> 3, 0, value.to_vec()));
                bytes = rest;
            }
            _ => return found,
        }
    }
    found
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for nth in 0..10 {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << (7 * nth);
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::take_message;

    #[test]
    fn messages_need_not_end_with_their_frames() {
        let mut buffer = vec![0, 0, 0, 0, 1, 7, 0, 0, 0, 0, 2, 8];
        assert_eq!(take_message(&mut buffer), Some(vec![7]));
        assert_eq!(take_message(&mut buffer), None);
        buffer.push(9);
        assert_eq!(take_message(&mut buffer), Some(vec![8, 9]));
        assert_eq!(take_message(&mut buffer), None);
    }
}
