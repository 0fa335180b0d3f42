//! Tests of client certificates, and of replacing the server certificate while a connection is
//! open.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::os_user::allow_socket_login;
use tiebeam_tests::tls::Certificate;
use tiebeam_tests::{Login, Options, TestNode, Wire};

/// A certificate authority for tests.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

impl Authority {
    pub fn new() -> Authority {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority of a test");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }

    /// Loads the cluster's CA from its key file, as an operator does to issue user certificates.
    fn from_node(node: &TestNode) -> Authority {
        let pem = tiebeam_tests::node::read(&node.ca_file);
        let key = tiebeam_tests::node::read(&node.data.join("keys/ca.key"));
        let key = KeyPair::from_pem(&key).expect("a key");
        let issuer = Issuer::from_ca_cert_pem(&pem, key).expect("an authority");
        Authority { issuer, pem }
    }

    /// Issues a certificate and returns it with its key, both as PEM.
    fn issue(&self, common_name: &str, names: Vec<SanType>) -> (String, String) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.subject_alt_names = names;
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }

    /// Issues a server certificate for the node's address.
    pub fn for_node(&self, node: &TestNode) -> (String, String) {
        self.issue("node", vec![SanType::IpAddress(node.address.ip())])
    }
}

fn set_verify_mode(node: &TestNode, mode: &str) {
    let changes = json!({"changes": {"ssl": {"cert_verify": mode}}});
    assert_eq!(node.exec("general_settings", changes)["result_code"], 0, "{mode}");
}

/// Calls `user_state` with the given client certificate and login. Returns `None` if TLS fails.
fn call_user_state(
    node: &TestNode,
    certificate: Option<Certificate>,
    login: &Login,
) -> Option<(u16, Value)> {
    let mut wire = Wire::tls(node.address, &node.ca_file, certificate).ok()?;
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_state"}).to_string();
    // With TLS 1.3 the refusal of a certificate arrives after the client's handshake.
    let reply = wire.request("POST", "/", login, &[], body.as_bytes()).ok()?;
    let state = if reply.status == 200 { reply.json()["result"].clone() } else { Value::Null };
    Some((reply.status, state))
}

#[test]
fn a_certificate_is_replaced_without_dropping_a_connection() {
    let mut node = TestNode::start(Options::default());
    let mut old = node.connect();
    let admin = node.admin();
    old.call(&admin, "job_list", json!([])).expect("a list");
    let authority = Authority::new();
    let (cert, key) = authority.for_node(&node);
    let done = node.exec("cert_update", json!({"cert": cert, "key": key, "ca": authority.pem}));
    assert_eq!(done["result_code"], 0, "{done}");
    let new_ca = node.folder.join("new-ca.pem");
    std::fs::write(&new_ca, &authority.pem).expect("a file");
    let mut new = eventually("new connections see the new certificate", || {
        Wire::tls(node.address, &new_ca, None).ok()
    });
    assert_ne!(new.shown, old.shown);
    new.call(&admin, "job_list", json!([])).expect("a list");
    old.call(&admin, "job_list", json!([])).expect("the old connection goes on");
    assert!(Wire::tls(node.address, &node.ca_file, None).is_err(), "the old one is not shown");

    let facts = new.call(&admin, "job_exec", json!(["cert_info"])).expect("facts").to_string();
    assert!(facts.contains("authority of a test"), "{facts}");
    let get = json!(["config_get", {"params": {}}]);
    let file = json!([done["result_jobid"]]);
    let revision = format!("# revision: {}\n", done["result_revision"]);
    let published = eventually("the new revision is published", || {
        let text = std::fs::read_to_string(node.data.join("config/cluster.yaml")).ok();
        text.filter(|text| text.contains(&revision))
    });
    let shown = [
        facts,
        new.call(&admin, "job_exec", get).expect("the configuration").to_string(),
        new.call(&admin, "job_file", file).expect("a job file").to_string(),
        published,
    ];
    for text in shown {
        assert!(!text.contains("PRIVATE KEY"), "the key is shown: {text}");
    }
    node.kill9();
    node.run();
    Wire::tls(node.address, &new_ca, None).expect("the new one after a restart");
}

#[test]
fn a_certificate_that_would_lock_clients_out_is_refused() {
    let node = TestNode::start(Options::default());
    let shown = node.connect().shown;
    let authority = Authority::new();
    let (cert, key) = authority.for_node(&node);
    let (_, other_key) = authority.for_node(&node);
    let (elsewhere, elsewhere_key) =
        authority.issue("x", vec![SanType::IpAddress([10, 0, 0, 1].into())]);
    for (offer, word) in [
        (json!({"cert": cert, "key": other_key, "ca": authority.pem}), "key"),
        (json!({"cert": cert, "key": "nonsense", "ca": authority.pem}), "key"),
        (json!({"cert": "nonsense", "key": key, "ca": authority.pem}), "cert"),
        (json!({"cert": elsewhere, "key": elsewhere_key, "ca": authority.pem}), "cover"),
    ] {
        let end = node.exec("cert_update", offer);
        assert_eq!(end["result_name"], "FAILED", "{end}");
        let text = end["result_desc"].as_str().expect("a text");
        assert!(text.contains(word) && !text.contains("PRIVATE"), "{text}");
    }
    assert_eq!(node.connect().shown, shown, "the former one is served");
    assert_eq!(node.output("cluster_info", json!({}))["revision"], 1);
    let end = node.exec("cert_update", json!({"cert": cert, "key": key}));
    assert_eq!(end["result_name"], "FAILED", "{end}");
    let text = end["result_desc"].as_str().expect("a text");
    assert!(text.contains("issued by CN=authority of a test") && text.contains("fullchain"));
    // With `verify_cert: false` the update succeeds, with a warning about clients that trust only
    // the cluster's CA.
    let sure = json!({"cert": cert, "key": key, "verify_cert": false});
    let end = node.exec("cert_update", sure);
    assert_eq!(end["result_name"], "OK", "{end}");
    assert!(end["result_warnings"].to_string().contains("ca.crt"), "{end}");
}

#[test]
fn a_certificate_accepted_without_its_ca_is_reported_as_a_problem() {
    let node = TestNode::start(Options::default());
    let authority = Authority::new();
    let (cert, key) = authority.for_node(&node);
    // The unix socket works whichever certificate is served.
    allow_socket_login(&node);
    let mut socket = Wire::unix(&node.socket()).expect("a connection");
    let problems = || {
        let mut socket = Wire::unix(&node.socket()).expect("a connection");
        let reply = socket.request("GET", "/health/ready", &node.admin(), &[], b"");
        reply.expect("an answer").json()["problems"].to_string()
    };
    let mut update = |params: serde_json::Value| {
        let call = json!(["cert_update", {"params": params}]);
        let end = socket.call(&node.admin(), "job_exec", call).expect("a result");
        assert_eq!(end["result_name"], "OK", "{end}");
        end["result_warnings"].to_string()
    };
    let issuer = "issued by CN=authority of a test";
    assert!(update(json!({"cert": cert, "key": key, "verify_cert": false})).contains(issuer));
    assert!(problems().contains(issuer), "{}", problems());
    assert!(!update(json!({"cert": cert, "key": key, "ca": authority.pem})).contains(issuer));
    assert!(!problems().contains(issuer), "{}", problems());
}

#[test]
fn client_certificates_log_in_are_optional_or_required() {
    let node = TestNode::start(Options::default());
    node.create_user("alice", 1201, "exausers");
    allow_socket_login(&node);
    let cluster = node.output("cluster_info", json!({}))["id"].as_str().expect("an id").to_owned();
    let authority = Authority::from_node(&node);
    let uri = |text: String| vec![SanType::URI(text.try_into().expect("a URI"))];
    let by_uri = authority.issue("any", uri(format!("tiebeam://{cluster}/user/alice")));
    let by_name = authority.issue("alice", Vec::new());
    let nobody = authority.issue("nobody_here", Vec::new());
    let other_cluster = authority.issue("alice", uri("tiebeam://0000/user/alice".to_owned()));
    let foreign = Authority::new().issue("alice", Vec::new());
    let own = |name: &str| tiebeam_tests::node::read(&node.data.join("keys").join(name));
    let of_node = (own("node.crt"), own("node.key"));
    let call_with = |(chain, key): &(String, String), login: &Login| {
        call_user_state(&node, Some(Certificate { chain, key }), login)
    };

    // In mode `none` the server requests no certificate, so a certificate does not authenticate.
    assert_eq!(call_with(&by_uri, &Login::None).map(|(status, _)| status), Some(401));

    set_verify_mode(&node, "optional");
    let state = eventually("certificates are asked for", || {
        call_with(&by_uri, &Login::None).filter(|(status, _)| *status == 200)
    });
    assert_eq!((&state.1["user"], &state.1["via"]), (&json!("alice"), &json!("certificate")));
    assert_eq!(call_with(&by_name, &Login::None).expect("an answer").1["user"], "alice");
    assert_eq!(call_user_state(&node, None, &node.admin()).expect("an answer").1["user"], "admin");
    assert_eq!(call_user_state(&node, None, &Login::None).expect("an answer").0, 401);
    for (what, pair) in [("a stranger", &nobody), ("another cluster", &other_cluster)] {
        assert_eq!(call_with(pair, &Login::None).map(|(status, _)| status), Some(401), "{what}");
    }
    let status = call_with(&of_node, &Login::None).map(|(status, _)| status);
    assert_eq!(status, Some(401), "a node's certificate logs no user in");
    assert_eq!(call_with(&foreign, &node.admin()), None, "of an unknown authority");

    set_verify_mode(&node, "required");
    eventually("certificates are required", || {
        call_user_state(&node, None, &node.admin()).is_none().then_some(())
    });
    assert_eq!(call_with(&by_uri, &Login::None).expect("an answer").1["user"], "alice");
    let basic = call_with(&nobody, &node.admin()).expect("an answer");
    assert_eq!(basic.1["user"], "admin", "a certificate beside a login");

    let (chain, key) = &by_uri;
    let older = Wire::tls(node.address, &node.ca_file, Some(Certificate { chain, key }));
    let mut older = older.expect("a connection");
    let state = older.call(&Login::None, "user_state", json!([])).expect("a login");
    assert_eq!(state["user"], "alice");

    // An administrator who locked everyone out can revert the setting over the unix socket.
    let mut socket = Wire::unix(&node.socket()).expect("a connection");
    let back = json!({"params": {"changes": {"ssl": {"cert_verify": "none"}}}});
    let done = socket.call(&node.admin(), "job_exec", json!(["general_settings", back]));
    let done = done.expect("a result");
    assert_eq!(done["result_code"], 0, "{done}");
    eventually("nobody is asked", || {
        call_user_state(&node, None, &node.admin()).filter(|(status, _)| *status == 200)
    });
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_state"}).to_string();
    let reply = older.request("POST", "/", &Login::None, &[], body.as_bytes()).expect("an answer");
    assert_eq!(reply.status, 401, "an older connection's certificate is no login any more");
}
