//! The callers that the security tests use, with their credentials, transports and access levels.

use super::protocols::RpcTestSession;
use serde_json::{Value, json};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tiebeam_core::config::validation::BUILT_IN_GROUPS;
use tiebeam_proto::time::Time;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::raw_connection::RawEndpoint;
use tiebeam_tests::tls::Certificate;
use tiebeam_tests::{Login, Options, TestNode, Wire, need};
use tiebeamd::local::ca;
use tiebeamd::local::keys::{self, NodeKeys, ca_files};
use tiebeamd::local::node_identity::NodeIdentity;

/// The uid of `nobody`, an operating system user that is not a cluster user.
const NOBODY_UID: u32 = 65534;

/// A caller's access level, which determines every expected response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccessLevel {
    /// Presents no credentials.
    NoLogin,
    /// Presents wrong, expired or revoked credentials.
    BadLogin,
    /// A process on the unix socket whose uid belongs to no cluster user.
    Stranger,
    /// The user `root`.
    Root,
    /// In `exaadm`.
    Administrator,
    /// In `auditor`.
    Auditor,
    /// In `monitor`.
    Monitor,
    /// In no group with rights of its own.
    Plain,
}

impl AccessLevel {
    pub(super) fn is_authenticated(self) -> bool {
        !matches!(self, AccessLevel::NoLogin | AccessLevel::BadLogin | AccessLevel::Stranger)
    }

    pub(super) fn can_see_all_jobs(self) -> bool {
        matches!(self, AccessLevel::Root | AccessLevel::Administrator | AccessLevel::Auditor)
    }

    pub(super) fn is_admin(self) -> bool {
        matches!(self, AccessLevel::Root | AccessLevel::Administrator)
    }
}

enum CallerTransport {
    Tls(RawEndpoint),
    Unix(PathBuf),
    /// Through a process of another user that relays bytes to the unix socket.
    Relay(SocketAddr),
}

/// A caller with its credentials and transport.
pub(super) struct TestPrincipal {
    /// Column heading in the printed table.
    pub(super) title: &'static str,
    /// The user name, or empty if the caller is not a user.
    pub(super) user: &'static str,
    pub(super) rank: AccessLevel,
    pub(super) login: Login,
    /// Whether each connection comes from a new network. This avoids the per-source throttling of
    /// failed logins.
    rotates_source: bool,
    transport: CallerTransport,
}

static NETWORK: AtomicU32 = AtomicU32::new(0);

/// An address of the loopback network in a /24 that was not used before.
pub(super) fn new_network() -> Ipv4Addr {
    let number = NETWORK.fetch_add(1, Ordering::Relaxed);
    Ipv4Addr::new(127, 32 + ((number >> 8) & 0x3f) as u8, (number & 0xff) as u8, 9)
}

impl TestPrincipal {
    /// Opens a connection as this principal.
    pub(super) fn connect(&self) -> io::Result<Wire> {
        match &self.transport {
            CallerTransport::Tls(endpoint) if self.rotates_source => {
                endpoint.with_source(new_network()).open()
            }
            CallerTransport::Tls(endpoint) => endpoint.open(),
            CallerTransport::Unix(socket) => Wire::unix(socket),
            CallerTransport::Relay(address) => Wire::plain(*address),
        }
    }

    /// Returns a session that calls as this principal. A principal that rotates its source needs a
    /// new session for each call.
    pub(super) fn session(&self) -> RpcTestSession<'_> {
        RpcTestSession::new(&self.login, || self.connect())
    }

    pub(super) fn rotates_source(&self) -> bool {
        self.rotates_source
    }
}

/// A running node and all test principals.
pub(super) struct PrincipalFixture {
    pub(super) node: TestNode,
    pub(super) people: Vec<TestPrincipal>,
    _relay: Option<Relay>,
    /// The follower that the principals connect to, if they do not connect to `node`.
    _follower: Option<TestNode>,
}

/// Group name, test user and access level of each group, in the order of [`BUILT_IN_GROUPS`].
const GROUPS: [(&str, &str, AccessLevel); 8] = [
    ("root", "root", AccessLevel::Root),
    ("exausers", "u_exausers", AccessLevel::Plain),
    ("exaadm", "u_exaadm", AccessLevel::Administrator),
    ("exadbadm", "u_exadbadm", AccessLevel::Plain),
    ("exastoradm", "u_exastoradm", AccessLevel::Plain),
    ("exabfsadm", "u_exabfsadm", AccessLevel::Plain),
    ("monitor", "u_monitor", AccessLevel::Monitor),
    ("auditor", "u_auditor", AccessLevel::Auditor),
];

impl PrincipalFixture {
    /// Creates all principals, which connect directly to this node.
    pub(super) fn new(node: TestNode) -> PrincipalFixture {
        let (people, relay) = create_principals(&node, &node);
        PrincipalFixture { node, people, _relay: relay, _follower: None }
    }

    /// Creates all principals, which connect to a follower that forwards calls to the master.
    pub(super) fn via_follower() -> PrincipalFixture {
        let options = Options::default().set("rpc.on_follower", "forward");
        let mut cluster = TestCluster::start(2, &options);
        let node = cluster.nodes.remove(cluster.master());
        let follower = cluster.nodes.pop().expect("two nodes");
        let (people, relay) = create_principals(&node, &follower);
        PrincipalFixture { node, people, _relay: relay, _follower: Some(follower) }
    }
}

/// Creates all principals on `node`, the master. They connect to `front`.
fn create_principals(node: &TestNode, front: &TestNode) -> (Vec<TestPrincipal>, Option<Relay>) {
    let endpoint =
        RawEndpoint::new(front.address, &front.ca_file, "http/1.1", None).expect("a door");
    let names: Vec<&str> = BUILT_IN_GROUPS.iter().map(|(name, _)| *name).collect();
    let titles: Vec<&str> = GROUPS.iter().map(|(title, _, _)| *title).collect();
    assert_eq!(titles, names, "each default group has its user here");

    let person = |title, user, rank, login| TestPrincipal {
        title,
        user,
        rank,
        login,
        rotates_source: false,
        transport: CallerTransport::Tls(endpoint.clone()),
    };
    let mut people = vec![person("none", "", AccessLevel::NoLogin, Login::None)];
    let wrong = Login::basic("admin", "this-is-not-the-password");
    people.push(TestPrincipal {
        rotates_source: true,
        ..person("wrong", "", AccessLevel::BadLogin, wrong)
    });
    people.extend(invalidated_logins(node).map(|(title, login)| TestPrincipal {
        rotates_source: title == "disabled",
        ..person(title, "", AccessLevel::BadLogin, login)
    }));
    let has_root = need("security: the user root", &["sh", "-c", "[ $(id -u) = 0 ]"]);
    if has_root {
        set_root_password(node);
    }
    for (number, (title, user, rank)) in GROUPS.into_iter().enumerate() {
        let login = match user {
            "root" if has_root => Login::basic("root", &node.password),
            "root" => continue,
            user => node.create_user(user, 2000 + number as u32, title),
        };
        people.push(person(title, user, rank, login));
    }
    let token = token(node, "u_exaadm", 3600);
    people.push(person("bearer", "u_exaadm", AccessLevel::Administrator, Login::Bearer(token)));
    people.extend(certificate_principals(node, front, &endpoint));
    if has_root {
        let way = CallerTransport::Unix(front.socket());
        people.push(TestPrincipal {
            transport: way,
            ..person("unix:0", "root", AccessLevel::Root, Login::None)
        });
    }
    let relay = Relay::start(front);
    if let Some(relay) = &relay {
        let way = CallerTransport::Relay(relay.address);
        let stranger = person("unix:nobody", "", AccessLevel::Stranger, Login::None);
        people.push(TestPrincipal { transport: way, ..stranger });
    }
    (people, relay)
}

fn set_root_password(node: &TestNode) {
    let mut wire = Wire::unix(&node.socket()).expect("the socket");
    let kwargs = json!({"params": {"username": "root", "password": node.password}});
    let result = wire.call(&Login::None, "job_exec", json!(["user_passwd", kwargs]));
    assert_eq!(result.expect("a job")["result_code"], 0);
}

/// Returns a bearer token for a user created by [`TestNode::user`].
pub(super) fn token(node: &TestNode, user: &str, ttl_s: u64) -> String {
    let params = json!([user, format!("{user}-has-a-password"), ttl_s]);
    let made = node.call(&Login::None, "user_login", params).expect("a token");
    made["token"].as_str().expect("a token is a text").to_owned()
}

/// Returns an expired token, a revoked token and the login of a disabled user.
fn invalidated_logins(node: &TestNode) -> impl Iterator<Item = (&'static str, Login)> {
    node.create_user("u_former", 1900, "exaadm");
    let login = node.create_user("u_disabled", 1901, "exaadm");
    node.output("user_modify", json!({"username": "u_disabled", "login_enabled": false}));
    let expired = token(node, "u_former", 1);
    let ended = token(node, "u_former", 3600);
    let itself = Login::Bearer(ended.clone());
    assert_eq!(node.call(&itself, "user_logout", json!([ended])), Ok(json!(true)));
    std::thread::sleep(Duration::from_millis(1500));
    [("expired", Login::Bearer(expired)), ("revoked", itself), ("disabled", login)].into_iter()
}

/// Returns the principals with client certificates: a node's, which authenticates no user, and a
/// user's.
fn certificate_principals(
    node: &TestNode,
    front: &TestNode,
    endpoint: &RawEndpoint,
) -> Vec<TestPrincipal> {
    let changes = json!({"ssl": {"cert_verify": "optional"}});
    node.output("general_settings", json!({"changes": changes}));
    let keys = NodeKeys::load(&front.data).expect("the node's keys");
    let node_key = keys.node_key.expose().as_str();
    let node_chain =
        std::fs::read_to_string(front.data.join(keys::FOLDER).join(ca::NODE_CERTIFICATE))
            .expect("the node's certificate");
    let (user_chain, user_key) = user_certificate(node, "u_exausers");
    let person = |title, user, rank, chain: &str, key: &str| {
        let own = Some(Certificate { chain, key });
        let endpoint =
            RawEndpoint::new(endpoint.address, &node.ca_file, "http/1.1", own).expect("a door");
        let way = CallerTransport::Tls(endpoint);
        TestPrincipal {
            title,
            user,
            rank,
            login: Login::None,
            rotates_source: false,
            transport: way,
        }
    };
    let by_node = person("node cert", "", AccessLevel::BadLogin, &node_chain, node_key);
    let by_user = person("user cert", "u_exausers", AccessLevel::Plain, &user_chain, &user_key);
    wait_for_certificates(&by_user);
    vec![by_node, by_user]
}

/// Issues a user certificate from the cluster's CA. Returns the certificate and its key.
pub(super) fn user_certificate(node: &TestNode, user: &str) -> (String, String) {
    let authority = ca_files::issuer(&node.data, &Default::default()).map(|(_, issuer)| issuer);
    let identity = NodeIdentity::read(&node.data).expect("the node's identity");
    let key = rcgen::KeyPair::generate().expect("a key");
    let public = key.public_key_pem();
    let now = Time(now_us());
    let issued = authority.expect("an authority").issue_user_certificate(
        &public,
        &identity.cluster_id,
        user,
        now,
    );
    (issued.expect("a certificate"), key.serialize_pem())
}

pub(super) fn now_us() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    i64::try_from(now.expect("after 1970").as_micros()).expect("before 292000")
}

/// Waits until the node accepts client certificates, which is shortly after the setting changes.
fn wait_for_certificates(holder: &TestPrincipal) {
    let until = Instant::now() + Duration::from_secs(20);
    while Instant::now() < until {
        let mut wire = holder.connect().expect("a connection");
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_state"}).to_string();
        let reply = wire.request("POST", "/", &Login::None, &[], body.as_bytes());
        if reply.expect("an answer").status == 200 {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("a user's certificate does not log in");
}

/// A process running as `nobody` that relays bytes between a TCP port and the unix socket.
struct Relay {
    address: SocketAddr,
    child: Child,
}

const RELAY: &str = "
import socket, sys, threading
def pass_on(a, b):
    try:
        while True:
            some = a.recv(65536)
            if not some: break
            b.sendall(some)
    except OSError: pass
    for end in (a, b):
        try: end.shutdown(socket.SHUT_RDWR)
        except OSError: pass
listener = socket.create_server((sys.argv[1], int(sys.argv[2])))
print('ready', flush=True)
while True:
    near, _ = listener.accept()
    far = socket.socket(socket.AF_UNIX)
    far.connect(sys.argv[3])
    for ends in ((near, far), (far, near)):
        threading.Thread(target=pass_on, args=ends, daemon=True).start()
";

impl Relay {
    fn start(node: &TestNode) -> Option<Relay> {
        let group = "security: another user at the unix socket";
        // Switching to another user needs root, and the relay needs Python.
        let is_there = need(group, &["python3", "-c", "import os; assert os.getuid() == 0"]);
        if !is_there {
            return None;
        }
        let free = TcpListener::bind((node.address.ip(), 0)).expect("a port");
        let address = free.local_addr().expect("its address");
        drop(free);
        open_to_all(node.folder.as_path(), 0o711);
        open_to_all(&node.data, 0o711);
        open_to_all(&node.socket(), 0o666);
        let child = Command::new("python3")
            .args(["-c", RELAY, &address.ip().to_string(), &address.port().to_string()])
            .arg(node.socket())
            .current_dir("/")
            .uid(NOBODY_UID)
            .gid(NOBODY_UID)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python3 starts");
        let mut relay = Relay { address, child };
        let out = relay.child.stdout.take().expect("it is piped");
        let mut line = String::new();
        io::BufRead::read_line(&mut io::BufReader::new(out), &mut line).expect("its first line");
        assert_eq!(line, "ready\n");
        Some(relay)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn open_to_all(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("a mode");
}

/// Builds the parameters of a `job_exec` call.
pub(super) fn job_exec_params(name: &str, kwargs: Value) -> Value {
    json!([name, kwargs])
}
