//! A mock Redfish BMC that, unlike the emulators, can count requests, delay responses and inject
//! faults.
//!
//! This module is the HTTPS server. `RedfishState` produces the responses.

use super::redfish_state::{RedfishFault, RedfishState};
use super::{Lab, bmc};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body, Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{Certificate, CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;
use tiebeam_testkit::eventually;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;

/// Bytes of padding in an oversized response.
pub const FLOOD_BYTES: usize = 100_000_000;
static SPACES: [u8; 10_000] = [b' '; 10_000];

/// Runtime shared by the BMCs of all labs. This works because a socket stays in the network
/// namespace in which it was bound.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

type Shared = Arc<Mutex<RedfishState>>;

fn lock(firmware: &Shared) -> MutexGuard<'_, RedfishState> {
    firmware.lock().expect("nobody has panicked with the firmware")
}

/// A BMC on port 443. Its port and its connections close when it is dropped.
pub struct MockRedfishBmc {
    firmware: Shared,
    accepting: JoinHandle<()>,
}

impl MockRedfishBmc {
    /// Starts a machine's BMC with a new key and a self-signed certificate.
    #[track_caller]
    pub fn start(lab: &Lab, machine: u32) -> MockRedfishBmc {
        let key = KeyPair::generate().expect("a key");
        let certificate = CertificateParams::default().self_signed(&key).expect("a certificate");
        MockRedfishBmc::start_with(lab, machine, &certificate, &key)
    }

    /// Starts the BMC of a machine with this certificate.
    #[track_caller]
    pub fn start_with(
        lab: &Lab,
        machine: u32,
        shown: &Certificate,
        key: &KeyPair,
    ) -> MockRedfishBmc {
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has them")
            .with_no_client_auth()
            .with_single_cert(vec![shown.der().clone()], key)
            .expect("the key fits");
        let listener = lab.listen(bmc(machine), 443);
        let firmware = Arc::new(Mutex::new(RedfishState::new(machine)));
        let accepting = RUNTIME.spawn(accept(listener, Arc::new(tls).into(), firmware.clone()));
        MockRedfishBmc { firmware, accepting }
    }

    /// Waits for `more` further requests to `path`.
    #[track_caller]
    pub fn wait_for_reads(&self, path: &str, more: usize) {
        let reads = || self.state().requests.iter().filter(|(_, read)| read == path).count();
        let before = reads();
        eventually(&format!("{path} is read"), || (reads() >= before + more).then_some(()));
    }

    /// Waits until the BMC has received `count` resets in total.
    #[track_caller]
    pub fn wait_for_resets(&self, count: usize) {
        eventually("the reset arrives", || (self.state().resets.len() >= count).then_some(()));
    }

    /// Locks the BMC's state. All responses block while the guard is held.
    pub fn state(&self) -> MutexGuard<'_, RedfishState> {
        lock(&self.firmware)
    }
}

impl Drop for MockRedfishBmc {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept(listener: std::net::TcpListener, tls: TlsAcceptor, firmware: Shared) {
    listener.set_nonblocking(true).expect("it is a socket");
    let listener = TcpListener::from_std(listener).expect("the runtime takes it");
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let _ = stream.set_nodelay(true);
        let handshake = tls.accept(stream);
        let firmware = firmware.clone();
        connections.spawn(async move {
            let Ok(stream) = handshake.await else { return };
            let service = service_fn(|request| handle_request(firmware.clone(), request));
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn handle_request(
    firmware: Shared,
    request: Request<Incoming>,
) -> hyper::Result<Response<Either<Full<Bytes>, FloodBody>>> {
    let (head, body) = request.into_parts();
    let body = serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
    let reply = lock(&firmware).respond(&head, &body).map(Bytes::from);
    let delay = lock(&firmware).delay;
    tokio::time::sleep(delay).await;
    while lock(&firmware).should_stall(&head) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let floods = lock(&firmware).fault == Some(RedfishFault::Flood) && reply.status() == 200;
    Ok(reply.map(|body| match floods {
        true => Either::Right(FloodBody { firmware, sent_bytes: 0, end: Some(body) }),
        false => Either::Left(Full::new(body)),
    }))
}

/// An oversized body without a Content-Length, so that the client must enforce its own limit.
struct FloodBody {
    firmware: Shared,
    sent_bytes: usize,
    end: Option<Bytes>,
}

impl Body for FloodBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.sent_bytes >= FLOOD_BYTES {
            return Poll::Ready(self.end.take().map(|end| Ok(Frame::data(end))));
        }
        self.sent_bytes += SPACES.len();
        lock(&self.firmware).flooded_bytes += SPACES.len();
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(&SPACES)))))
    }
}
