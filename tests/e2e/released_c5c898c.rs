//! The current daemon opens a data directory of release c5c898c, and everything in it still works.
//!
//! That release's `tiebeamd` wrote `tests/fixtures/c5c898c/n11.tar.zst` as a cluster of one, with
//! the simulated BMCs of `tests/system/lab`. The keys in it belong to nobody. It holds:
//!
//! | kind | content |
//! |---|---|
//! | users | alice in `exaadm`, bob in `ops` |
//! | devices | m1 and m2, with labels, a credential and pinned BMCs. alice holds m2 |
//! | firmware | two images, the snapshot `before`, and a finished update of m1 |
//! | permits | bob may switch rack r1 off three times; `ops` may look at all devices |
//! | feeds | `hook`, a signed webhook for cancelled jobs; `audit`, lines in a file |
//! | jobs | a `config_set` that is deferred until 2099 |
//!
//! `answers.json` has calls with that release's answers, and `bmc.json` has the resources of m1's
//! BMC. The BMCs borrowed the node's key, so a mock can show the pinned key.
//!
//! The fixture's CA is valid until December 2046, and the node renews its own certificate.
//! The permit of bob ends by the wall clock on 23 December 2036, and this test needs it.
//! Records of reads expire by cluster time, which stands still while no node runs.
//! All addresses are fixed, so this file has only one test.

use super::released_data::{
    assert_contains, assert_responses_unchanged, fixture, recorded_node, stop_and_check,
    wait_for_upgrade,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::tls13::OkmBlock;
use rustls::pki_types::PrivateKeyDer;
use serde_json::json;
use std::sync::{Arc, Mutex};
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;
use tiebeam_tests::{Login, Options, TestNode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

const BMC_ADDRESS: &str = "127.0.77.2:23000";
const BMC_LOGIN: &str = "ops:a-secret-of-the-bmcs";
const SYSTEM: &str = "/redfish/v1/Systems/1";
const HOOK_ADDRESS: &str = "127.0.77.3:23080";
const HOOK_PATH: &str = "/hooks/path-of-the-hook?key=key-of-the-hook";
const HOOK_KEY: &[u8] = b"the-key-that-signs-each-message";
const DEFERRED_JOB: &str = "11.29";

#[test]
fn a_data_directory_of_c5c898c_opens_and_works() {
    let options = Options::default().set("images.listen", "127.0.77.1:20080");
    let mut node = recorded_node("c5c898c/n11", options);
    let mocks = Runtime::new().expect("a runtime");
    start_bmc(&mocks, &node);
    let posts = start_webhook(&mocks);
    node.run();
    wait_for_upgrade(&node);

    assert_responses_unchanged(&node, "c5c898c");
    assert_images_intact(&node);
    assert_hold_declines_acts(&node);
    assert_permits_work(&node);
    cancel_deferred_job(&node);
    assert_feeds_report_cancel(&node, &posts);
    stop_and_check(&mut node);
}

/// Checks the image files through a plan, which is ready only if a member has the file.
fn assert_images_intact(node: &TestNode) {
    let plan = node.output("firmware_update", json!({"snapshot": "before", "devices": "m1"}));
    let rows = plan["rows"].as_array().expect("rows");
    let row = rows.iter().find(|row| row["target"] == "PSU").expect("a row of the PSU");
    let back = json!({"from": "2.0", "to": "1.0", "image": "psu-1.0", "result": "ready"});
    assert_contains(row, &back, "the plan");
}

fn assert_hold_declines_acts(node: &TestNode) {
    let result = node.exec("device_power", json!({"devices": "m2", "to": "off"}));
    assert_eq!(result["result_name"], "DECLINED", "{result}");
    assert!(result["result_desc"].to_string().contains("on loan"), "{result}");
    let alice = Login::basic("alice", "alice-has-a-password");
    let result = node.exec_as(&alice, "device_release", json!({"devices": "m2"}));
    assert_eq!(result["result_code"], 0, "{result}");
}

/// The act also needs the pinned key and the decrypted password of the BMC.
fn assert_permits_work(node: &TestNode) {
    let bob = Login::basic("bob", "bob-has-a-password");
    let call = json!(["device_power", {"params": {"devices": "m2", "to": "off"}}]);
    let error = node.call(&bob, "job_exec", call).expect_err("m2 is in another rack");
    assert_eq!(error["code"], tiebeam_proto::ErrorCode::Forbidden.number(), "{error}");

    let result = node.exec_as(&bob, "device_power", json!({"devices": "m1", "to": "off"}));
    let output = json!({"m1": {"result": "ok", "by": "redfish", "power": "off", "sent": 1}});
    assert_contains(&result["result_output"], &output, &result.to_string());
    let permits = json!([{"to": "bob", "uses": 2}, {"to": "group:ops"}]);
    assert_contains(&node.output("permit_list", json!({})), &permits, "permit_list");
}

fn cancel_deferred_job(node: &TestNode) {
    let call = |method| node.call(&node.admin(), method, json!([DEFERRED_JOB])).expect("the job");
    assert_eq!(call("job_finished"), false);
    assert_eq!(call("job_info")["scheduling"]["not_before"], "2099-01-01T00:00:00.000000Z");
    assert_eq!(call("job_cancel"), "cancelled");
    assert_eq!(call("job_result")["result_name"], "CANCELLED");
    assert!(node.output("config_get", json!({"path": "app"})).get("night").is_none());
}

/// The webhook's path and key are stored encrypted.
fn assert_feeds_report_cancel(node: &TestNode, posts: &Mutex<Vec<Request<Bytes>>>) {
    let post = eventually("the webhook gets a message", || posts.lock().expect("a lock").pop());
    assert_eq!(post.uri(), HOOK_PATH);
    let body = std::str::from_utf8(post.body()).expect("text");
    let message = json!({"type": "job.cancelled", "data": {"job": DEFERRED_JOB}});
    assert_contains(&serde_json::from_str(body).expect("JSON"), &message, body);

    let header = |name: &str| post.headers()[name].to_str().expect("text");
    let signed = format!("{}.{}.{body}", header("webhook-id"), header("webhook-timestamp"));
    let sha256 = TLS13_AES_128_GCM_SHA256.tls13().expect("a suite of TLS 1.3").hkdf_provider;
    let signature = sha256.hmac_sign(&OkmBlock::new(HOOK_KEY), signed.as_bytes());
    assert_eq!(header("webhook-signature"), format!("v1,{}", BASE64.encode(signature)));

    eventually("the file gets the message", || {
        read(&node.data.join("feeds/audit.jsonl")).contains("job.cancelled")
    });
}

/// Serves the recorded resources of m1's BMC. Any POST switches the machine off.
fn start_bmc(runtime: &Runtime, node: &TestNode) {
    let key = KeyPair::from_pem(&read(&node.data.join("keys/node.key"))).expect("a key");
    let certificate = CertificateParams::default().self_signed(&key).expect("a certificate");
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has them")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .expect("the key fits");

    let resources = Mutex::new(fixture("c5c898c/bmc.json"));
    let login = format!("Basic {}", BASE64.encode(BMC_LOGIN));
    let handler = move |request: Request<Bytes>| {
        let path = request.uri().path().trim_end_matches('/');
        let is_logged_in = request.headers().get("authorization").is_some_and(|got| *got == *login);
        if !is_logged_in && path != "/redfish/v1" {
            return (StatusCode::UNAUTHORIZED, String::new());
        }
        let mut resources = resources.lock().expect("a lock");
        if request.method() == "POST" {
            resources[SYSTEM]["PowerState"] = json!("Off");
            return (StatusCode::NO_CONTENT, String::new());
        }
        match resources.get(path) {
            Some(resource) => (StatusCode::OK, resource.to_string()),
            None => (StatusCode::NOT_FOUND, String::new()),
        }
    };
    listen(runtime, BMC_ADDRESS, Some(Arc::new(tls).into()), Arc::new(handler));
}

fn start_webhook(runtime: &Runtime) -> Arc<Mutex<Vec<Request<Bytes>>>> {
    let posts = Arc::new(Mutex::new(Vec::new()));
    let received = posts.clone();
    let handler = move |request| {
        received.lock().expect("a lock").push(request);
        (StatusCode::OK, String::new())
    };
    listen(runtime, HOOK_ADDRESS, None, Arc::new(handler));
    posts
}

type Handler = Arc<dyn Fn(Request<Bytes>) -> (StatusCode, String) + Send + Sync>;

/// Serves HTTP until the runtime is dropped.
fn listen(runtime: &Runtime, address: &str, tls: Option<TlsAcceptor>, handler: Handler) {
    let listener = runtime.block_on(TcpListener::bind(address));
    let listener = listener.unwrap_or_else(|error| panic!("{address}: {error}"));
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            let handler = handler.clone();
            tokio::spawn(async move {
                let Some(tls) = tls else { return serve(stream, handler).await };
                if let Ok(stream) = tls.accept(stream).await {
                    serve(stream, handler).await;
                }
            });
        }
    });
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, handler: Handler) {
    let service = service_fn(|request: Request<Incoming>| {
        let handler = handler.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await?.to_bytes();
            let (status, body) = handler(Request::from_parts(head, body));
            let mut response = Response::new(Full::new(Bytes::from(body)));
            *response.status_mut() = status;
            Ok::<_, hyper::Error>(response)
        }
    });
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}
