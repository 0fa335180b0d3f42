//! Three members of etcd with TLS for clients and peers.

use crate::grpc::{self, Connection};
use crate::process::Process;
use crate::window::{self, Measurement, WARM_UP};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_rustls::TlsConnector;

/// The gRPC method that puts a key and value.
pub const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// Moves HTTP to a port of its own. On a shared port, gRPC goes through Go's slower HTTP/2 server.
const HTTP_URLS_FLAG: &str = "--listen-client-http-urls";
/// Timeout for the cluster to start and elect a leader.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Installs Debian's package. Its systemd unit is masked first, because a running service would
/// disturb the measurement.
const INSTALL: &str = "mkdir -p /etc/systemd/system && \
    { test -e /etc/systemd/system/etcd.service || \
      ln -s /dev/null /etc/systemd/system/etcd.service; } && \
    apt-get update -q && apt-get install -q -y --no-install-recommends etcd-server";

/// Installs etcd if it is missing. This needs root and apt-get.
///
/// # Panics
/// If etcd is still missing afterwards.
fn install() {
    let is_there = || Command::new("etcd").arg("--version").output().is_ok();
    if is_there() {
        return;
    }
    if nix::unistd::Uid::effective().is_root() {
        println!("there is no etcd: it is installed");
        // The exit status is ignored, because the assertion below checks the result.
        let _ = Command::new("sh")
            .args(["-c", INSTALL])
            .env("DEBIAN_FRONTEND", "noninteractive")
            .status();
    }
    assert!(is_there(), "there is no etcd: apt-get install etcd-server, or go without by --alone");
}

/// The etcd binary that is measured.
pub struct EtcdProgram {
    path: PathBuf,
    version: String,
    has_http_urls_flag: bool,
}

impl EtcdProgram {
    /// Inspects the binary at `path`. Without a path, takes etcd from `PATH` or installs it.
    pub fn find(path: Option<PathBuf>) -> EtcdProgram {
        let path = path.unwrap_or_else(|| {
            install();
            PathBuf::from("etcd")
        });
        let output_of = |flag: &str| {
            let output = Command::new(&path).arg(flag).output();
            let output = output.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        };
        let text = output_of("--version");
        let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
        let version = version.expect("etcd --version prints a version").to_owned();
        // Patch releases added the flag, so the minor version does not show whether it exists.
        let has_http_urls_flag = output_of("--help").contains(HTTP_URLS_FLAG);
        EtcdProgram { path, version, has_http_urls_flag }
    }

    /// Prints the version, and a warning if it makes the comparison unfair.
    pub fn print_version(&self) {
        let version = &self.version;
        println!("etcd {version} ({})", self.path.display());
        let numbers: Vec<u32> = version.split('.').map_while(|part| part.parse().ok()).collect();
        if numbers < vec![3, 5] {
            println!("WARNING: etcd {version} is older than 3.5, which favours Tiebeam.");
        }
        if !self.has_http_urls_flag {
            println!("WARNING: etcd {version} lacks {HTTP_URLS_FLAG}, which favours Tiebeam.");
        }
    }
}

/// An etcd cluster of three members, indexed 0 to 2.
pub struct Etcd {
    program: EtcdProgram,
    folder: PathBuf,
    /// The third byte of the members' addresses.
    subnet: u8,
    processes: Vec<Process>,
    tls: TlsConnector,
}

/// The client address of member `nth`.
fn address(subnet: u8, nth: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, subnet, 11 + nth as u8], 2379))
}

/// Encodes a put request.
pub fn put_request(client: usize, number: usize) -> Vec<u8> {
    let mut message = grpc::encode_field(1, format!("bench/c{client}").as_bytes());
    message.extend(grpc::encode_field(2, format!("{number:0128}").as_bytes()));
    message
}

/// The value of the first event in a response of Watch.
pub fn watched_value(response: &[u8]) -> String {
    let mut bytes = response.to_vec();
    // The fields `events`, `kv` and `value`, each inside the one before.
    for wanted in [11, 2, 5] {
        let field = grpc::decode_fields(&bytes).into_iter().find(|field| field.0 == wanted);
        bytes = field.expect("an event with a value").2;
    }
    String::from_utf8(bytes).expect("digits")
}

impl Etcd {
    /// Starts the members, and puts the key that reads ask for.
    pub async fn start(program: EtcdProgram, folder: &Path, subnet: u8) -> Etcd {
        let folder = folder.join("etcd");
        std::fs::create_dir_all(&folder).expect("the folder is writable");
        let tls = create_certificates(&folder, subnet);
        let mut etcd = Etcd { program, folder, subnet, processes: Vec::new(), tls };
        for nth in 0..3 {
            let process = etcd.spawn(nth);
            etcd.processes.push(process);
        }
        let mut connection = etcd.connect(etcd.leader().await).await.expect("the leader listens");
        connection.call(PUT, &put_request(0, 0)).await.expect("etcd accepts a put");
        etcd
    }

    fn spawn(&self, nth: usize) -> Process {
        let client = |nth: usize| format!("https://{}", address(self.subnet, nth));
        let peer = |nth: usize| format!("https://{}:2380", address(self.subnet, nth).ip());
        let all: Vec<String> = (0..3).map(|nth| format!("e{nth}={}", peer(nth))).collect();
        let file = |name: &str| self.folder.join(name).display().to_string();
        let mut command = Command::new(&self.program.path);
        command
            .args(["--name", &format!("e{nth}"), "--data-dir", &file(&format!("e{nth}"))])
            .args(["--listen-client-urls", &client(nth), "--advertise-client-urls", &client(nth)])
            .args(["--listen-peer-urls", &peer(nth), "--initial-advertise-peer-urls", &peer(nth)])
            .args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"])
            .args(["--cert-file", &file("node.crt"), "--key-file", &file("node.key")])
            .args(["--client-cert-auth", "--trusted-ca-file", &file("ca.crt")])
            .args(["--peer-cert-file", &file("node.crt"), "--peer-key-file", &file("node.key")])
            .args(["--peer-client-cert-auth", "--peer-trusted-ca-file", &file("ca.crt")])
            .args(["--quota-backend-bytes", "2147483648", "--logger", "zap"])
            .args(["--log-level", "warn", "--heartbeat-interval", "100"])
            .args(["--election-timeout", "1000"]);
        if self.program.has_http_urls_flag {
            command.args([
                HTTP_URLS_FLAG,
                &format!("https://{}:2381", address(self.subnet, nth).ip()),
            ]);
        }
        Process::start(&mut command, &self.folder.join(format!("e{nth}.log")))
    }

    /// Connects to member `nth`.
    pub async fn connect(&self, nth: usize) -> std::io::Result<Connection> {
        Connection::open(&self.tls, address(self.subnet, nth)).await
    }

    /// Watches the first client's key on a new connection to member `nth`.
    pub async fn watch(&self, nth: usize) -> grpc::Stream {
        let connection = self.connect(nth).await.expect("the member listens");
        let create = grpc::encode_field(1, &grpc::encode_field(1, b"bench/c0"));
        let mut stream = connection.into_stream(WATCH, &create).await.expect("a stream");
        // The first message confirms the watch.
        stream.message().await;
        stream
    }

    /// Whether member `nth` answers a linearizable get, for which it must have caught up.
    pub async fn is_ready(&self, nth: usize) -> bool {
        let Ok(mut connection) = self.connect(nth).await else { return false };
        connection.call(RANGE, &grpc::encode_field(1, b"bench/c0")).await.is_ok()
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> usize {
        let begin = Instant::now();
        loop {
            for nth in 0..3 {
                let Ok(mut connection) = self.connect(nth).await else { continue };
                let Ok(answer) = connection.call(STATUS, &[]).await else { continue };
                let fields = grpc::decode_fields(&answer);
                let header = fields.iter().find(|(number, ..)| *number == 1).map(|f| &f.2);
                let own = header.and_then(|header| {
                    grpc::decode_fields(header).into_iter().find(|(number, ..)| *number == 2)
                });
                let leader = fields.iter().find(|(number, ..)| *number == 4).map(|f| f.1);
                if own.is_some_and(|own| Some(own.1) == leader) {
                    return nth;
                }
            }
            assert!(begin.elapsed() < STARTUP_TIMEOUT, "etcd has no leader");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    pub fn process(&mut self, nth: usize) -> &mut Process {
        &mut self.processes[nth]
    }

    /// Restarts a killed member.
    pub fn restart(&mut self, nth: usize) {
        self.processes[nth] = self.spawn(nth);
    }

    /// Total CPU time of all members so far, in milliseconds.
    pub fn cpu_ms(&self) -> u64 {
        self.processes.iter().map(Process::cpu_ms).sum()
    }

    /// Drives the leader with puts or linearizable gets. The counter is CPU time in milliseconds.
    pub async fn run(&self, load: &str, clients: usize, length: Duration) -> Measurement {
        let leader = self.leader().await;
        let mut connections = Vec::new();
        for _ in 0..clients {
            connections.push(self.connect(leader).await.expect("the leader listens"));
        }
        let (reads, one_key) = (load == "volatile", load == "one-key");
        let request = move |client, number| {
            if reads {
                (RANGE, grpc::encode_field(1, b"bench/c0"))
            } else if one_key {
                let (key, value) = crate::one_key_write(client, number);
                (PUT, put_request(key, value))
            } else {
                (PUT, put_request(client, number))
            }
        };
        window::measure(connections, request, WARM_UP, length, async || self.cpu_ms() as f64).await
    }
}

/// Writes a CA and one certificate that members and clients share. Returns a connector for them.
fn create_certificates(folder: &Path, subnet: u8) -> TlsConnector {
    let ca_key = KeyPair::generate().expect("a key");
    let mut ca = CertificateParams::new(Vec::new()).expect("no names");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_certificate = ca.self_signed(&ca_key).expect("a CA");
    let issuer = Issuer::new(ca, ca_key);
    // A member verifies a peer's source address, which is 127.0.0.1 on loopback.
    let mut names: Vec<String> = (0..3).map(|nth| address(subnet, nth).ip().to_string()).collect();
    names.push("127.0.0.1".to_owned());
    let key = KeyPair::generate().expect("a key");
    let mut node = CertificateParams::new(names).expect("addresses");
    node.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = node.signed_by(&key, &issuer).expect("a certificate");
    for (name, text) in [
        ("ca.crt", ca_certificate.pem()),
        ("node.crt", certificate.pem()),
        ("node.key", key.serialize_pem()),
    ] {
        std::fs::write(folder.join(name), text).expect("the folder is writable");
    }
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ca_certificate.der().clone()).expect("a CA");
    let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).expect("a key");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider knows TLS 1.3")
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate.der().clone()], key)
        .expect("certificate and key fit");
    config.alpn_protocols = vec![b"h2".to_vec()];
    TlsConnector::from(Arc::new(config))
}
