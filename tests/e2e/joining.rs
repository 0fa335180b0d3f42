//! Tests of joining a cluster: token checks, key reuse across attempts, and a lost response.

use serde_json::{Value, json};
use std::path::Path;
use tiebeam_tests::program::tiebeamd_command;
use tiebeam_tests::{Login, Options, ProgramOutput, TestNode, run};

/// A machine that is to join the cluster of `master`.
struct JoinCandidate<'a> {
    master: &'a TestNode,
    folder: &'a Path,
    listen: String,
}

impl JoinCandidate<'_> {
    /// Runs `tiebeamd join` with the data directory `data` and the token on standard input.
    fn join(&self, data: &str, name: &str, token: &str) -> ProgramOutput {
        let mut join = tiebeamd_command();
        join.arg("join").arg("--data").arg(self.folder.join(data));
        join.args(["--node-id", "12", "--name", name, "--listen", &self.listen]);
        join.args(["--master", &self.master.address.to_string(), "--token", "-"]);
        run(&mut join, token)
    }

    #[track_caller]
    fn assert_refused(&self, name: &str, token: &str, why: &str) {
        let ended = self.join("data", name, token);
        assert_ne!(ended.code, 0, "{}", ended.out);
        assert!(ended.err.contains(why), "{why}: {}", ended.err);
        assert!(!self.folder.join("data/identity").exists(), "it is no node");
    }
}

fn token(master: &TestNode) -> String {
    let made = master.output("node_token", json!({"nid": 12}));
    let join = made["join"].as_str().expect("a line to paste");
    let token = made["token"].as_str().expect("a text");
    assert!(join.starts_with(&format!("echo {token} | tiebeamd join")), "{join}");
    token.to_owned()
}

/// Returns the token with one of its dot-separated parts altered.
fn corrupt_token(token: &str, part: usize) -> String {
    let mut parts: Vec<String> = token.split('.').map(str::to_owned).collect();
    let first = if parts[part].starts_with('0') { "1" } else { "0" };
    parts[part].replace_range(..1, first);
    parts.join(".")
}

fn history_of(master: &TestNode, name: &str) -> Vec<Value> {
    let asked = json!([{"name": name, "limit": 20}]);
    let found = master.call(&master.admin(), "job_history", asked).expect("the history");
    found["records"].as_array().cloned().unwrap_or_default()
}

#[test]
fn a_node_joins_with_its_own_token_and_key() {
    let master = TestNode::start(Options::default());
    let new_node = TestNode::init(Options::default());
    let folder = new_node.folder.clone();
    let new =
        JoinCandidate { master: &master, folder: &folder, listen: new_node.address.to_string() };
    std::fs::remove_dir_all(&new_node.data).expect("the test's own folder");
    let good = token(&master);
    new.assert_refused("n12", "nonsense", "the token is malformed");
    new.assert_refused("n12", &corrupt_token(&good, 1), "the token is wrong");
    new.assert_refused("n12", &corrupt_token(&good, 2), "the token is wrong");
    new.assert_refused(
        "n12",
        &corrupt_token(&good, 3),
        "did not prove to be a node of the cluster",
    );
    new.assert_refused("n11", &good, "the name n11 belongs to node 11");
    let key = std::fs::read(folder.join("data/keys/node.key")).expect("the key");
    let joined = new.join("data", "n12", &good);
    assert_eq!(joined.code, 0, "{}", joined.err);
    assert_eq!(std::fs::read(folder.join("data/keys/node.key")).expect("the key"), key);
    let again = new.join("data", "n12", &good);
    assert!(again.code != 0 && again.err.contains("is not empty"), "{}", again.err);
    let other = new.join("other", "n12", &good);
    assert!(other.code != 0 && other.err.contains("was used"), "{}", other.err);
    // Simulate a lost response by resetting the directory to a join in progress.
    std::fs::remove_file(folder.join("data/identity")).expect("its identity");
    std::fs::write(folder.join("data/joining"), "").expect("its mark");
    let again = new.join("data", "n12", &good);
    assert_eq!(again.code, 0, "{}", again.err);
    master.final_record(&history_of(&master, "node_add")[0]["job"]);
    let added = history_of(&master, "node_add");
    let outcomes: Vec<&Value> = added.iter().map(|record| &record["outcome"]).collect();
    assert_eq!(outcomes, ["ok", "failed"], "one was added, once; one had a taken name");
    let job = added[0]["job"].as_str().expect("an id");
    let file = master.call(&master.admin(), "job_file", json!([job])).expect("its file");
    let file = file.as_str().expect("YAML");
    let secret = good.split('.').nth(2).expect("the secret");
    assert!(file.contains("protocol: join") && file.contains("user: admin"), "{file}");
    assert!(!file.contains(secret), "{file}");

    let mut node = new_node;
    node.run();
    master.output("node_wait_ready", json!({"nids": [12], "timeout": 60}));
    // A follower redirects a join request to the master.
    let reply = node.connect().request("POST", "/join", &Login::None, &[], b"{}").expect("a reply");
    assert_eq!(reply.status, 302);
    let there = format!("https://{}/join", master.address);
    assert_eq!(reply.header("location"), Some(there.as_str()));
    // A node that was removed needs another token, and becomes another member.
    master.output("node_remove", json!({"nid": "n12"}));
    assert_eq!(node.terminate(), 0);
    std::fs::remove_dir_all(&node.data).expect("the test's own folder");
    new.assert_refused("n12", &good, "was used");
    assert_eq!(new.join("data", "n12", &token(&master)).code, 0);
    let identity = std::fs::read_to_string(folder.join("data/identity")).expect("its identity");
    assert!(identity.contains("incarnation: 2"), "{identity}");
    node.run();
    master.output("node_wait_ready", json!({"nids": [12], "timeout": 60}));
}

#[test]
fn invalid_join_requests_are_rejected() {
    let master = TestNode::start(Options::default());
    let ask = |body: &[u8]| {
        let reply = master.connect().request("POST", "/join", &Login::None, &[], body);
        let reply = reply.expect("a reply");
        (reply.status, reply.text().to_owned())
    };
    assert_eq!(ask(b"").0, 400);
    assert_eq!(ask(br#"{"token": 5}"#).0, 400);
    assert_eq!(ask(&vec![b' '; 17 << 10]).0, 413);
    let request = json!({"token": "tbj1.a.b.0123456789abcdef0123456789abcdef", "name": "n12",
        "address": "127.0.0.12:20003", "request": "", "version": "0", "feature_level": 1});
    let (status, text) = ask(request.to_string().as_bytes());
    assert_eq!(status, 401);
    assert!(text.contains("the token is wrong"), "{text}");
}
