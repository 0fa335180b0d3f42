//! Tests of client behaviour that the specifications leave open. Each request is either served as
//! intended or rejected with advice.

use serde_json::json;
use tiebeam_tests::{Login, Options, Reply, TestNode};

/// A call of `user_state`, which any user may make.
const CALL: &str = r#"{"jsonrpc": "2.0", "id": 1, "method": "user_state"}"#;

fn post(node: &TestNode, login: &Login, headers: &[(&str, &str)], body: &[u8]) -> Reply {
    node.connect().request("POST", "/", login, headers, body).expect("an answer")
}

/// Builds a Basic `Authorization` header from password bytes in any encoding.
fn basic_auth_header(user: &str, password: &[u8]) -> String {
    use base64::Engine;
    let login = [user.as_bytes(), b":", password].concat();
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(login))
}

#[test]
fn passwords_are_accepted_in_utf8_and_latin1() {
    let node = TestNode::start(Options::default());
    for (userid, (user, password, latin_1)) in (1201..).zip([
        ("grüße", "Grüße-an-alle", b"Gr\xfc\xdfe-an-alle".as_slice()),
        ("cafe", "café crème 26", b"caf\xe9 cr\xe8me 26"),
        ("nono", "¡señor-ñandú!", b"\xa1se\xf1or-\xf1and\xfa!"),
        // These Latin-1 bytes are also valid UTF-8 for another string, and UTF-8 takes precedence.
        ("pair", "Ã¤-and-more-26", b"\xc3\xa4-and-more-26"),
    ]) {
        let name = format!("user{userid}");
        let made = json!({"username": name, "userid": userid, "group": "exausers",
                          "password": password});
        node.output("user_create", made);
        for (bytes, right) in
            [(password.as_bytes(), 200), (latin_1, if user == "pair" { 401 } else { 200 })]
        {
            let head = basic_auth_header(&name, bytes);
            let reply = post(&node, &Login::None, &[("Authorization", &head)], CALL.as_bytes());
            assert_eq!(reply.status, right, "{user}: {bytes:?}");
        }
        let wrong = basic_auth_header(&name, b"Gr\xfc\xdfe-an-keinen");
        let reply = post(&node, &Login::None, &[("Authorization", &wrong)], CALL.as_bytes());
        assert_eq!(reply.status, 401, "{user}");
    }
}

#[test]
fn compressed_bodies_and_redirected_gets_are_rejected_with_a_hint() {
    let node = TestNode::start(Options::default());
    for encoding in ["gzip", "deflate", "br", "zstd"] {
        let reply = post(&node, &node.admin(), &[("Content-Encoding", encoding)], b"\x1f\x8b\x08");
        let text = reply.text();
        assert_eq!(reply.status, 415, "{text}");
        assert!(text.contains(encoding) && text.contains("Content-Encoding"), "{text}");
    }
    for encoding in ["identity", "Identity"] {
        let headers = [("Content-Encoding", encoding)];
        assert_eq!(post(&node, &node.admin(), &headers, CALL.as_bytes()).status, 200);
    }
    // After a 301 or 302 many clients call again with GET.
    for path in ["/rpc", "/RPC2"] {
        let reply = node.get(&node.admin(), path);
        assert_eq!((reply.status, reply.header("allow")), (405, Some("POST")));
        assert!(reply.text().contains("redirected"), "{}", reply.text());
    }
}

#[test]
fn an_origin_header_equal_to_the_node_url_is_accepted() {
    let node = TestNode::start(Options::default());
    let send = |host: &str, origin: &str| {
        let headers = [("Host", host), ("Origin", origin)];
        post(&node, &node.admin(), &headers, CALL.as_bytes()).status
    };
    let host = node.address.to_string();
    assert_eq!(send(&host, &node.url), 200);
    assert_eq!(send("n11:20003", "https://n11:20003"), 200);
    assert_eq!(send("N11:20003", "https://n11:20003"), 200);
    assert_eq!(send(&host, &format!("http://{host}")), 403, "no page of TLS");
    assert_eq!(send(&host, "https://n11:20003"), 403, "another origin");
    assert_eq!(send("evil.example", "https://evil.example"), 403, "no member");
}

#[test]
fn a_utf16_xml_call_gets_an_xml_response() {
    let node = TestNode::start(Options::default());
    let call = "<?xml version=\"1.0\" encoding=\"UTF-16\"?><methodCall><methodName>user_state\
                </methodName></methodCall>";
    let little: Vec<u8> = call.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = call.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for body in [[b"\xff\xfe".as_slice(), &little].concat(), [b"\xfe\xff", &big[..]].concat(), big]
    {
        let reply = post(&node, &node.admin(), &[], &body);
        assert_eq!(reply.status, 200);
        assert!(reply.text().contains("<methodResponse>"), "{}", reply.text());
    }
}

#[test]
fn nil_is_omitted_for_clients_that_do_not_support_it() {
    let node = TestNode::start(Options::default());
    node.output("config_set", json!({"path": "app/a", "value": {"no": null, "list": [null, 1]}}));
    let call = "<methodCall><methodName>job_exec</methodName><params><param><value>config_get\
                </value></param><param><value><struct><member><name>params</name><value><struct>\
                <member><name>path</name><value>app/a</value></member></struct></value></member>\
                </struct></value></param></params></methodCall>";
    for (agent, has_nil) in
        [("XMLRPC::Client (Ruby 3.1.2)", false), ("Python-xmlrpc/3.11", true), ("curl/8", true)]
    {
        let headers = [("Content-Type", "text/xml"), ("User-Agent", agent)];
        let text = post(&node, &node.admin(), &headers, call.as_bytes()).text();
        assert!(text.contains("<name>list</name>"), "{text}");
        assert_eq!(text.contains("<nil/>"), has_nil, "{agent}: {text}");
        assert_eq!(text.contains("<name>no</name>"), has_nil, "{agent}: {text}");
    }
}

#[test]
fn numbers_that_lose_digits_are_refused_at_every_endpoint() {
    let node = TestNode::start(Options::default());
    let set = |number: &str| {
        format!(
            r#"{{"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": ["config_set",
                {{"params": {{"path": "app/n", "value": {number}}}}}]}}"#
        )
    };
    for (number, word) in [
        ("18446744073709551616", "64 bits"),
        ("-9223372036854775809", "64 bits"),
        ("[1, 89490200001234567890]", "64 bits"),
        ("9223372036854775808", "9223372036854775807"),
    ] {
        let reply = post(&node, &node.admin(), &[], set(number).as_bytes());
        let error = &reply.json()["error"];
        assert!(error["message"].to_string().contains(word), "{number}: {error}");
        assert!(error["data"]["hint"].to_string().contains("text"), "{number}: {error}");
    }
    for number in ["9223372036854775807", "-9223372036854775808", "0.1"] {
        let reply = post(&node, &node.admin(), &[], set(number).as_bytes());
        assert_eq!(reply.json()["result"]["result_code"], 0, "{number}: {}", reply.text());
        let stored = node.output("config_get", json!({"path": "app/n"}));
        assert_eq!(stored.to_string(), number);
    }
}
