//! Tests of peer connections over real sockets and TLS, with certificates from the cluster's CA.
//!
//! `PeerTestCa` issues the members' keys and certificates. `RunningPeer` is a peer endpoint with
//! its own listener and a test double for the daemon. The tests are grouped by subject in `frames`,
//! `requests` and `entry`.

mod entry;
mod frames;
mod requests;

use super::*;
use crate::local::ca::tests::{CLUSTER, Pki};
use crate::local::ca::{derive_public_key, public_key_hash};
use crate::local::node_identity::NodeIdentity;
use crate::local::secret_wrapper::Secret;
use http_body_util::BodyExt;
use std::net::SocketAddr;
use std::time::SystemTime;
use tiebeam_proto::report;
use tiebeam_proto::time::Time;
use tiebeam_testkit::eventually_async;
use tiebeamd_front::listener::tls_handshake::PeerConnectionHandler;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::LazyConfigAcceptor;

/// Timeout for every wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Counter that gives each test member a unique loopback address.
static NEXT_ADDRESS: AtomicU64 = AtomicU64::new(1);
const YEAR_MICROS: i64 = 365 * 86_400 * 1_000_000;

pub fn now() -> Time {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    Time(i64::try_from(since.as_micros()).expect("before 300000"))
}

/// The identity, credentials and address of a test member.
pub struct TestPeerConfig {
    pub identity: NodeIdentity,
    pub key: Secret<String>,
    pub certificate: String,
    pub address: SocketAddr,
}

impl TestPeerConfig {
    pub fn peer_address(&self) -> PeerDialTarget {
        PeerDialTarget {
            raft_id: self.identity.raft_id(),
            key_hash: public_key_hash(&self.key).expect("a hash"),
            address: self.address.to_string(),
        }
    }
}

/// A cluster's CA.
pub struct PeerTestCa(pub Pki);

impl PeerTestCa {
    pub fn new() -> PeerTestCa {
        PeerTestCa(Pki::new())
    }

    /// A node's certificate, issued at `at`.
    pub fn issue(&self, identity: &NodeIdentity, key: &Secret<String>, at: Time) -> String {
        let hosts = ["127.0.0.1".to_owned()];
        let public = derive_public_key(key).expect("a public key");
        self.0
            .authority()
            .issue_node_certificate(&public, identity, &hosts, at)
            .expect("a certificate")
    }

    /// Creates a member with its own key, certificate and port.
    pub fn new_member(&self, node_id: u32, incarnation: u32) -> TestPeerConfig {
        let key = Pki::new().node_key;
        let name = format!("n{node_id}");
        let cluster_id = CLUSTER.to_owned();
        let identity = NodeIdentity { format: 1, cluster_id, node_id, incarnation, name };
        let certificate = self.issue(&identity, &key, now());
        // Use a unique IP address, so that no other socket takes the port while the member is
        // stopped.
        let [.., high, low] = NEXT_ADDRESS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let own = SocketAddr::from(([127, 77, high, low], 0));
        let listener = std::net::TcpListener::bind(own).expect("a port");
        let address = listener.local_addr().expect("an address");
        TestPeerConfig { identity, key, certificate, address }
    }

    pub fn tls(&self, seed: &TestPeerConfig) -> Arc<ReloadablePeerTlsConfig> {
        let tls = ReloadablePeerTlsConfig::new(&seed.certificate, &seed.key);
        Arc::new(tls.unwrap_or_else(|error| panic!("{}", report::chain(&error))))
    }

    /// Starts members 1 to `count` and waits until they are all connected.
    pub async fn start_cluster(&self, count: u32) -> Vec<RunningPeer> {
        let seeds: Vec<TestPeerConfig> = (1..=count).map(|node| self.new_member(node, 1)).collect();
        let known: Vec<PeerDialTarget> = seeds.iter().map(TestPeerConfig::peer_address).collect();
        let mut nodes = Vec::new();
        for seed in seeds {
            nodes.push(RunningPeer::start(self, seed, &known).await);
        }
        for node in &nodes {
            eventually_async("all streams", async || {
                node.peer_ids().iter().all(|id| node.peers.is_connected(*id))
            })
            .await;
            // Clear the outages from startup, when the first nodes dialled before the last one was
            // listening.
            node.inbox.unreachable.lock().clear();
        }
        nodes
    }
}

/// A member directory that tests can modify.
pub struct FakePeerDirectory {
    pub members: Mutex<Vec<PeerDialTarget>>,
}

impl PeerMembershipSource for FakePeerDirectory {
    fn cluster_id(&self) -> String {
        CLUSTER.to_owned()
    }

    fn other_members(&self) -> Vec<PeerDialTarget> {
        self.members.lock().clone()
    }
}

/// A test double for the daemon. It stores frames, and answers a request with the request's body
/// and sender.
#[derive(Default)]
pub struct RecordingPeerService {
    pub frames: Mutex<Vec<(u64, u8, Bytes)>>,
    pub unreachable: Mutex<Vec<u64>>,
}

impl RecordingPeerService {
    pub fn frame_count(&self) -> usize {
        self.frames.lock().len()
    }

    pub fn outages(&self) -> Vec<u64> {
        self.unreachable.lock().clone()
    }
}

impl PeerMessageHandler for RecordingPeerService {
    fn on_frame(&self, from: u64, kind: u8, frame: Bytes) {
        self.frames.lock().push((from, kind, frame));
    }

    fn on_unreachable(&self, peer: u64) {
        self.unreachable.lock().push(peer);
    }

    fn on_request(
        &self,
        from: PeerId,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, http::Response<BoxBody<Bytes, io::Error>>> {
        Box::pin(async move {
            if request.uri().path() == "/never" {
                std::future::pending::<()>().await;
            }
            if request.uri().path() == "/busy" {
                std::thread::sleep(wire_format::KEEPALIVE_EVERY * (wire_format::SILENT_MAX + 3));
            }
            let path = request.uri().path().to_owned();
            let body = request.into_body().collect().await.expect("a body").to_bytes();
            http::Response::builder()
                .header("from", from.node)
                .header("path", path)
                .body(Full::new(body).map_err(|never| match never {}).boxed())
                .expect("a response")
        })
    }
}

/// A running peer endpoint.
pub struct RunningPeer {
    pub id: u64,
    pub seed: TestPeerConfig,
    pub tls: Arc<ReloadablePeerTlsConfig>,
    pub peers: Arc<PeerConnectionManager>,
    pub inbox: Arc<RecordingPeerService>,
    pub member_directory: Arc<FakePeerDirectory>,
    stop: CancellationToken,
    accepting: tokio::task::JoinHandle<()>,
}

impl RunningPeer {
    /// Starts a node with `known` as its members. The list may include the node itself.
    pub async fn start(
        site: &PeerTestCa,
        seed: TestPeerConfig,
        known: &[PeerDialTarget],
    ) -> RunningPeer {
        let listener = TcpListener::bind(seed.address).await.expect("the port");
        let mut node = RunningPeer::without_listener(site, seed, known);
        node.accepting = tokio::spawn(accept(listener, node.peers.acceptor()));
        node
    }

    /// Like `start`, but without a listener.
    pub fn without_listener(
        site: &PeerTestCa,
        seed: TestPeerConfig,
        known: &[PeerDialTarget],
    ) -> RunningPeer {
        let id = seed.identity.raft_id();
        let others = known.iter().filter(|one| one.raft_id != id).cloned().collect();
        let book = Arc::new(FakePeerDirectory { members: Mutex::new(others) });
        let tls = site.tls(&seed);
        let inbox = Arc::<RecordingPeerService>::default();
        let stop = Default::default();
        let directory = Arc::clone(&book) as _;
        let service = Arc::clone(&inbox) as _;
        let peers = PeerConnectionManager::start(
            Arc::clone(&tls),
            directory,
            service,
            CancellationToken::clone(&stop),
        );
        let accepting = tokio::spawn(std::future::ready(()));
        RunningPeer { id, seed, tls, peers, inbox, member_directory: book, stop, accepting }
    }

    /// Stops all tasks of this node, as if its process had exited.
    pub async fn shut_down(self) -> TestPeerConfig {
        self.accepting.abort();
        let _aborted = self.accepting.await;
        self.stop.cancel();
        self.seed
    }

    pub fn peer_ids(&self) -> Vec<u64> {
        self.member_directory.other_members().iter().map(|member| member.raft_id).collect()
    }

    pub fn set_members(&self, members: Vec<PeerDialTarget>) {
        *self.member_directory.members.lock() = members;
        self.peers.refresh();
    }

    pub fn refused_count(&self) -> u64 {
        self.peers.counters().refused.load(Ordering::Relaxed)
    }
}

/// Passes each incoming ClientHello to the acceptor, as `Front` does.
async fn accept(listener: TcpListener, acceptor: Arc<PeerConnectionAcceptor>) {
    while let Ok((stream, address)) = listener.accept().await {
        let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await;
        if let Ok(hello) = hello {
            acceptor.accept(hello, address);
        }
    }
}

/// Opens a raw TLS connection to a node, with the given client certificate or none.
pub async fn connect_raw(
    site: &PeerTestCa,
    address: SocketAddr,
    client_cert: Option<(&str, &Secret<String>)>,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    for authority in crate::local::cert_parsing::chain_from_pem(&site.0.ca, "ca").expect("a CA") {
        roots.add(authority).expect("an authority");
    }
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(
        crate::local::cert_parsing::crypto_provider(),
    ))
    .with_protocol_versions(&[&rustls::version::TLS13])
    .expect("TLS 1.3")
    .with_root_certificates(roots);
    let mut config = match client_cert {
        None => config.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain =
                crate::local::cert_parsing::chain_from_pem(certificate, "cert").expect("a chain");
            let key = crate::local::cert_parsing::build_certified_key(key, chain).expect("a pair");
            let key = Arc::new(rustls::sign::SingleCertAndKey::from(key));
            config.with_client_cert_resolver(key)
        }
    };
    config.alpn_protocols = vec![tiebeamd_front::listener::tls_config::ALPN_PEER.to_vec()];
    let name = rustls::pki_types::ServerName::try_from("127.0.0.1").expect("a name");
    let tcp = TcpStream::connect(address).await?;
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await
}
