//! `rpc.on_follower: forward` and the unix socket of a node that is not the master.

use super::{follower, request};
use serde_json::{Value, json};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tiebeam_testkit::{PATIENCE, assert_time_limit, eventually};
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::prerequisites::{self, need};
use tiebeam_tests::program::command;
use tiebeam_tests::{Login, Options, Wire, gauge, options_allowing_sleep, run};

fn forwarding() -> Options {
    Options::default().set("rpc.on_follower", "forward")
}

#[test]
fn a_stock_client_works_on_a_follower_that_forwards() {
    if !need("stock xmlrpc.client", &["python3", "-c", "import ssl, xmlrpc.client"]) {
        return;
    }
    let cluster = TestCluster::start(3, &forwarding());
    let node = &cluster.nodes[follower(&cluster)];
    let path = format!("{}/e2e/stock_forward.py", env!("CARGO_MANIFEST_DIR"));
    let mut script = command("python3", &[&path, &node.address.to_string()]);
    script.arg(&node.ca_file).arg(&node.password);
    let ended = run(&mut script, "");
    assert_eq!(ended.code, 0, "{}{}", ended.out, ended.err);
    let request = &cluster.final_record(&json!(ended.out.trim()))["request"];
    assert_eq!(request["protocol"], "xml-rpc", "{request}");
    let peer = request["peer"].as_str().unwrap_or_default();
    assert!(peer.starts_with("127.0.0.1:"), "the client, not the node that took the call: {peer}");
    assert!(request["user_agent"].to_string().contains("xmlrpc"), "{request}");
}

#[test]
fn a_draining_node_answers_forwarded_calls_like_local_ones() {
    let mut cluster =
        TestCluster::start(3, &options_allowing_sleep().set("rpc.on_follower", "forward"));
    let at = follower(&cluster);
    let master = cluster.master();
    let admin = cluster.admin();
    let follow = json!([{"kinds": ["master"]}]);
    let subscription = cluster.nodes[at].call(&admin, "subscribe", follow).expect("an id");
    // Sleep for longer than a draining node waits for outstanding responses.
    let sleep = json!({"argv": ["/bin/sleep", "20"], "nodes": 11 + master});
    let send = |method: &str, params: Value| {
        let mut wire = cluster.nodes[at].connect();
        let body = request(method, params).to_string();
        wire.send("POST", "/", &admin, &[], body.as_bytes()).expect("it is sent");
        wire
    };
    let mut exec = send("job_exec", json!(["command_run", {"params": sleep}]));
    let id = eventually("the job runs", || {
        let page = cluster.call(&admin, "job_history", json!([{"name": "command_run"}])).ok()?;
        Some(page["records"][0]["job"].as_str()?.to_owned())
    });
    let mut wait = send("job_wait", json!([id, 300]));
    let mut events = send("events", json!([subscription, 300]));
    let waiting = || gauge(&cluster.nodes[master], "tiebeam_waiting_calls");
    eventually("all three wait on the master", || (waiting() == 3).then_some(()));
    assert_eq!(cluster.nodes[at].terminate(), 0, "a drained node ends with 0");

    let answer = |wire: &mut Wire| wire.read_reply().expect("it is answered").json();
    let result = answer(&mut exec)["result"].take();
    assert_eq!((&result["result_code"], &result["result_jobid"]), (&json!(5), &json!(id)));
    assert_eq!(answer(&mut wait)["result"], false);
    assert!(answer(&mut events)["result"].is_array(), "events as on a drain");
    let ended = cluster.result(&id);
    assert_eq!(ended["result_code"], 0, "the job went on: {ended}");
}

#[test]
fn the_unix_socket_of_a_follower_never_redirects() {
    if !nix::unistd::Uid::effective().is_root() {
        return prerequisites::not_run("unix socket of a follower", "it takes root");
    }
    let cluster = TestCluster::start(3, &Options::default());
    let at = follower(&cluster);
    let mut wire = Wire::unix(&cluster.nodes[at].socket()).expect("a connection");
    let state = wire.call(&Login::None, "user_state", json!([])).expect("root is user root");
    assert_eq!((&state["user"], &state["via"]), (&json!("root"), &json!("unix")), "{state}");
    let set = json!(["config_set", {"params": {"path": "app/by-root", "value": 1}}]);
    let result = wire.call(&Login::None, "job_exec", set).expect("a result");
    assert_eq!(result["result_code"], 0, "{result}");
    let record = cluster.final_record(&result["result_jobid"]);
    let caller = format!("unix:{}:0:{}", 11 + at, std::process::id());
    assert_eq!(record["request"]["peer"], caller, "{record}");
    assert_eq!(record["user"], "root");
}

#[test]
fn root_on_a_follower_is_forbidden_when_remote_root_is_off() {
    if !nix::unistd::Uid::effective().is_root() {
        return prerequisites::not_run("unix socket of a follower", "it takes root");
    }
    let cluster =
        TestCluster::start(3, &Options::default().set("unix_socket.remote_root", "false"));
    let at = follower(&cluster);
    let master = cluster.master();
    let call = |at: usize| {
        let mut wire = Wire::unix(&cluster.nodes[at].socket()).expect("a connection");
        wire.call(&Login::None, "job_exec", json!(["node_list"]))
    };
    let refused = call(at).expect_err("root of another node");
    assert_eq!(refused["data"]["name"], "forbidden", "{refused}");
    let own = eventually("root of the master's machine", || call(master).ok());
    assert_eq!(own["result_code"], 0, "{own}");
}

mod timed {
    use super::*;

    #[test]
    fn every_forwarded_call_is_answered_while_the_master_is_killed() {
        const CALLS: usize = 40;
        let mut cluster = TestCluster::start(3, &forwarding().fast_elections());
        let master = cluster.master();
        let (address, ca) = {
            let node = &cluster.nodes[follower(&cluster)];
            (node.address, node.ca_file.clone())
        };
        let admin = cluster.admin();
        let login = admin.clone();
        // The channel has no buffer, so the client is at most one call ahead of this thread.
        let (answered, answers) = mpsc::sync_channel(0);
        let client = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            let mut wire = Wire::tls(address, &ca, None).expect("a connection");
            for number in 0..CALLS {
                let params = json!({"path": format!("app/n{number}"), "value": number});
                let kwargs = json!({"params": params, "request_id": format!("forwarded-{number}")});
                let call = request("job_exec", json!(["config_set", kwargs])).to_string();
                let begun = Instant::now();
                eventually("the call is done", || {
                    let reply = wire.request("POST", "/", &login, &[], call.as_bytes());
                    let reply = reply.expect("a request that was read is answered");
                    // An election may take longer than the node waits for a master.
                    assert!(matches!(reply.status, 200 | 503), "{}", reply.text());
                    (reply.status == 200 && reply.json()["result"].is_object()).then_some(())
                });
                longest = longest.max(begun.elapsed());
                std::thread::sleep(Duration::from_millis(50));
                answered.send(()).expect("the test waits");
            }
            longest
        });
        let await_answers = |count| {
            (0..count).for_each(|_| answers.recv_timeout(PATIENCE).expect("a call is answered"));
        };
        await_answers(CALLS / 4);
        cluster.nodes[master].kill9();
        await_answers(CALLS / 4);
        cluster.nodes[master].start_without_wait();
        await_answers(CALLS / 2);
        cluster.nodes[master].wait_ready();
        let longest = client.join().expect("every call was answered");
        assert_time_limit("the longest call", longest, Duration::from_secs(15));
        let filter = json!([{"name": "config_set", "limit": 200}]);
        let records = eventually("all are recorded", || {
            let page = cluster.call(&admin, "job_history", filter.clone()).expect("a page");
            page["records"].as_array().map(Vec::len).filter(|records| *records >= CALLS)
        });
        assert_eq!(records, CALLS, "each ran once");
    }
}
