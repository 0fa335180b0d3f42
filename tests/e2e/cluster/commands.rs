//! Tests of commands on three nodes while daemons are killed. Each command must run once and
//! deliver its result.

use super::follower;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tiebeam_testkit::eventually;
use tiebeam_tests::Options;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::os_user::command_user;

/// Starts three nodes that allow commands to run `/bin/sh`.
pub(super) fn start() -> TestCluster {
    start_with(Options::default())
}

fn start_with(options: Options) -> TestCluster {
    let options = options
        .set("exec.enabled", "true")
        .set("exec.allow", "/bin/sh")
        .set("exec.users", &command_user());
    TestCluster::start(3, &options)
}

/// Creates the file to which every command appends its process id.
pub(super) fn create_pid_file(cluster: &TestCluster) -> PathBuf {
    let file = cluster.nodes[0].folder.join("marks");
    std::fs::write(&file, "").expect("a new file");
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o666)).expect("it is ours");
    file
}

pub(super) fn read_pids(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).expect("it is there");
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Starts a command that records and prints its process id, sleeps for `seconds` and prints `done`.
fn start_command(cluster: &TestCluster, marks: &Path, seconds: u32, nodes: Value) -> String {
    let text = format!("echo $$ >> {}; echo $$; sleep {seconds}; echo done", marks.display());
    let params = json!({"argv": ["/bin/sh", "-c", text], "nodes": nodes});
    let kwargs = json!({"params": params, "request_id": format!("command-of-{seconds}")});
    let id = cluster.call(&cluster.admin(), "job_start", json!(["command_run", kwargs]));
    id.expect("a job").as_str().expect("an id is text").to_owned()
}

fn wait_for_pids(file: &Path, count: usize) {
    eventually("the commands run", || (read_pids(file).len() >= count).then_some(()));
}

/// Asserts that each node's command succeeded, and that exactly these commands recorded a process
/// id.
#[track_caller]
fn assert_each_ran_once(result: &Value, marks: &Path, nodes: &[usize]) {
    assert_eq!(result["result_code"], 0, "{result}");
    let mut printed_pids: Vec<String> = Vec::new();
    for at in nodes {
        let output = &result["result_output"][(11 + at).to_string()]["output"];
        let mut lines = output.as_str().unwrap_or_default().lines();
        printed_pids.extend(lines.next().map(str::to_owned));
        assert_eq!(lines.next(), Some("done"), "{result}");
    }
    printed_pids.sort();
    assert_eq!(printed_pids, read_pids(marks), "each ran once: {result}");
}

#[test]
fn a_command_on_three_nodes_outlives_two_masters() {
    let mut cluster = start_with(Options::default().fast_elections());
    let marks = create_pid_file(&cluster);
    let begun = Instant::now();
    let id = start_command(&cluster, &marks, 20, json!("all"));
    for second in [5, 12] {
        std::thread::sleep((begun + Duration::from_secs(second)).duration_since(Instant::now()));
        let master = cluster.master();
        cluster.nodes[master].kill9();
        std::thread::sleep(Duration::from_secs(2));
        cluster.nodes[master].start_without_wait();
    }
    assert_each_ran_once(&cluster.result(&id), &marks, &[0, 1, 2]);
    println!("it ended {:.1} s after its start", begun.elapsed().as_secs_f64());
    cluster.nodes.iter_mut().for_each(tiebeam_tests::TestNode::wait_ready);
    let record = cluster.final_record(&json!(id));
    let commands = record["commands"].as_array().expect("commands");
    assert_eq!(commands.len(), 3, "{record}");
    assert!(commands.iter().all(|command| command["result"] == "ok"), "{record}");
}

#[test]
fn a_command_outlives_the_daemon_of_its_own_node() {
    let mut cluster = start();
    let marks = create_pid_file(&cluster);
    let at = follower(&cluster);
    let id = start_command(&cluster, &marks, 6, json!([11 + at]));
    wait_for_pids(&marks, 1);
    cluster.nodes[at].kill9();
    std::thread::sleep(Duration::from_secs(2));
    cluster.nodes[at].start_without_wait();
    assert_each_ran_once(&cluster.result(&id), &marks, &[at]);
}

#[test]
fn a_command_that_ends_while_its_daemon_is_down_is_reported_after_restart() {
    let mut cluster = start();
    let marks = create_pid_file(&cluster);
    let at = follower(&cluster);
    let id = start_command(&cluster, &marks, 2, json!([11 + at]));
    wait_for_pids(&marks, 1);
    cluster.nodes[at].kill9();
    std::thread::sleep(Duration::from_secs(4));
    let unfinished =
        cluster.call(&cluster.admin(), "job_result", json!([id])).expect("it is known");
    assert_eq!(unfinished["result_code"], 5, "{unfinished}");
    cluster.nodes[at].start_without_wait();
    assert_each_ran_once(&cluster.result(&id), &marks, &[at]);
}

#[test]
fn live_output_of_a_remote_command_is_visible() {
    let cluster = start();
    let at = follower(&cluster);
    let gate = cluster.nodes[0].folder.join("gate");
    let text = format!(
        "echo first $CANARY; until test -e {0}; do sleep 0.1; done; echo second",
        gate.display()
    );
    let env = json!({"CANARY": "not-to-be-seen"});
    let params = json!({"argv": ["/bin/sh", "-c", text], "nodes": [11 + at], "env": env});
    let admin = cluster.admin();
    let id = cluster.call(&admin, "job_start", json!(["command_run", {"params": params}]));
    let id = id.expect("a job").as_str().expect("an id is text").to_owned();
    let live = eventually("its output is there while it runs", || {
        let info = cluster.call(&admin, "job_info", json!([id])).expect("it is known");
        assert_eq!(info["ended"], false, "{info}");
        let live = info["live"].as_object().and_then(|live| live.values().next().cloned());
        live.filter(|live| live["output"].as_str().is_some_and(|text| text.contains("first")))
    });
    assert_eq!(live["output"], "first [secret]\n", "{live}");
    assert_eq!((&live["node"], &live["output_bytes"]), (&json!(11 + at), &json!(15)), "{live}");
    let other = cluster.nodes[cluster.master()].create_user("eve", 4711, "exausers");
    let hidden = cluster.call(&other, "job_info", json!([id])).expect_err("it is not theirs");
    assert_eq!(hidden["code"], -32004, "{hidden}");
    std::fs::write(&gate, "").expect("a new file");
    let result = cluster.result(&id);
    let output = &result["result_output"][(11 + at).to_string()]["output"];
    assert_eq!(output, "first [secret]\nsecond\n", "{result}");
    let info = cluster.call(&admin, "job_info", json!([id])).expect("it is known");
    assert!(info.get("live").is_none(), "the record has it now: {info}");
}

#[test]
fn subscribers_receive_job_progress_events() {
    let cluster = start();
    let node = &cluster.nodes[cluster.master()];
    let admin = node.admin();
    let eve = node.create_user("eve", 4711, "exausers");
    let follow = json!([{"jobs": "all", "kinds": ["progress"]}]);
    let polled = [&admin, &eve]
        .map(|login| node.call(login, "subscribe", follow.clone()).expect("a subscription"));
    let mut wire = node.connect();
    assert_eq!(wire.upgrade(&admin).expect("an answer").status, 101);
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "subscribe", "params": follow});
    wire.send_frame(&call.to_string()).expect("an open WebSocket");
    let mut frame = || -> Value {
        serde_json::from_str(&wire.read_text_frame().expect("a frame")).expect("JSON in a frame")
    };
    assert!(frame()["result"].is_number(), "the subscription's id");
    // The second node starts only after the first one has finished.
    let gate = cluster.nodes[0].folder.join("gate");
    let text = format!("until test -e {}; do sleep 0.1; done", gate.display());
    let params = json!({"argv": ["/bin/sh", "-c", text], "nodes": [12, 13], "batch": "1"});
    let id = cluster.call(&admin, "job_start", json!(["command_run", {"params": params}]));
    let id = id.expect("a job");
    let progress = |percent, text| {
        let mut event = json!({"kind": "progress", "text": text});
        (event["job"], event["percent"]) = (id.clone(), json!(percent));
        event
    };
    assert_eq!(frame()["params"]["result"], progress(0, "node 12"));
    let events = node.call(&admin, "events", json!([polled[0], 30])).expect("events");
    assert_eq!(events, json!([progress(0, "node 12")]));
    std::fs::write(&gate, "").expect("a new file");
    assert_eq!(frame()["params"]["result"], progress(50, "node 13"));
    assert_eq!(cluster.result(id.as_str().expect("an id is text"))["result_code"], 0);
    let events = node.call(&eve, "events", json!([polled[1], 0])).expect("events");
    assert_eq!(events, json!([]), "it is not theirs");
}

#[test]
fn cancelling_a_remote_command_kills_it_with_a_definite_result() {
    let cluster = start();
    let marks = create_pid_file(&cluster);
    let at = follower(&cluster);
    let id = start_command(&cluster, &marks, 600, json!([11 + at]));
    wait_for_pids(&marks, 1);
    let response = cluster.call(&cluster.admin(), "job_cancel", json!([id])).expect("a word");
    assert_eq!(response, "stopping");
    let result = cluster.result(&id);
    assert_eq!(result["result_name"], "CANCELLED", "{result}");
    let pid = read_pids(&marks).remove(0);
    assert!(!Path::new(&format!("/proc/{pid}")).exists(), "its process has gone");
    let record = cluster.final_record(&json!(id));
    let command = &record["commands"][0];
    assert_ne!(command["result"], "indeterminate", "{command}");
    let locks = cluster.output("lock_list", json!({}));
    assert!(!locks.to_string().contains(&id), "nothing is held: {locks}");
}

#[test]
fn a_restarted_node_does_not_start_an_abandoned_command() {
    let mut cluster = start();
    let marks = create_pid_file(&cluster);
    let at = follower(&cluster);
    // A frozen node still counts as online, so it gets the command. A killed one would not.
    cluster.nodes[at].signal(Signal::SIGSTOP);
    let away = 11 + at;
    let other = 11 + (at + 1) % 3;
    let text = format!("echo $$ | tee -a {}", marks.display());
    let params = json!({"argv": ["/bin/sh", "-c", text], "nodes": [away, other]});
    let kwargs = json!({"params": params, "deadline_s": 15});
    let id = cluster.call(&cluster.admin(), "job_start", json!(["command_run", kwargs]));
    let id = id.expect("a job").as_str().expect("an id is text").to_owned();
    let result = cluster.result(&id);
    assert_eq!(
        result["result_name"], "INDETERMINATE",
        "nobody can say that it did not run: {result}"
    );
    let text = result["result_desc"].as_str().unwrap_or_default();
    assert!(text.contains(&format!("the end of run-n{away} on node {away} is")), "{result}");
    let ended = |node: usize| &result["result_output"][node.to_string()];
    assert_eq!(ended(away)["result"], "indeterminate", "{result}");
    assert_eq!(ended(other)["result"], "ok", "what is known of the others is told: {result}");
    let ran = read_pids(&marks);
    let printed = ended(other)["output"].as_str().unwrap_or_default();
    assert_eq!(ran, [printed.trim()]);
    cluster.nodes[at].kill9();
    cluster.nodes[at].run();
    eventually("the doubt ends", || {
        let locks = cluster.output("lock_list", json!({}));
        (!locks.to_string().contains(&id)).then_some(())
    });
    assert_eq!(read_pids(&marks), ran, "it was given up long before");
}

/// Line count of an output that is too long to fit in a record.
const LONG_LINES: u64 = 20_000;

/// The SHA-256 of the long output.
const LONG_DIGEST: &str = "131d30ef6802d970a1ba9b337f8533b4993b41b2407bfc6992a4842bb0bfe649";

fn long_output() -> String {
    (1..=LONG_LINES).map(|line| format!("line {line}\n")).collect()
}

/// Runs a command with a long output. Returns the job id and the nodes that store the output.
fn run_long_command(cluster: &TestCluster, at: usize) -> (String, Value) {
    let text = format!("i=0; while [ $i -lt {LONG_LINES} ]; do i=$((i+1)); echo line $i; done");
    let params = json!({"argv": ["/bin/sh", "-c", text], "nodes": [11 + at]});
    let result = cluster.exec("command_run", params);
    assert_eq!(result["result_code"], 0, "{result}");
    let id = result["result_jobid"].as_str().expect("an id").to_owned();
    let record = cluster.final_record(&json!(id));
    let command = &record["commands"][0];
    assert_eq!(command["truncated"], true, "{command}");
    assert_eq!(command["output_sha256"], LONG_DIGEST, "{command}");
    (id, command["holders"].clone())
}

fn has_blob(node: &tiebeam_tests::TestNode, digest: &str) -> bool {
    node.data.join("blobs").join(digest).is_file()
}

#[test]
fn failed_blob_replication_is_retried() {
    let cluster = start();
    let at = follower(&cluster);
    let other = &cluster.nodes[(at + 1) % 3];
    // Block the copy with a directory at the blob's path.
    let taken = other.data.join("blobs").join(LONG_DIGEST);
    std::fs::create_dir_all(taken.join("in-the-way")).expect("the folder is there");
    let (id, holders) = run_long_command(&cluster, at);
    assert_eq!(holders.as_array().map(Vec::len), Some(2), "{holders}");
    std::fs::remove_dir_all(&taken).expect("it is ours");
    eventually("the copy is made", || has_blob(other, LONG_DIGEST).then_some(()));
    for node in &cluster.nodes {
        let marks = node.data.join("blobs").join(format!("{LONG_DIGEST}.jobs"));
        let marks = std::fs::read_to_string(marks).expect("a blob has its jobs before its name");
        assert!(marks.lines().any(|line| line == id), "{marks:?}");
    }
}

#[test]
fn a_long_output_outlives_the_disk_of_its_node() {
    let mut cluster = start();
    let at = follower(&cluster);
    let ((id, holders), digest) = (run_long_command(&cluster, at), LONG_DIGEST);
    assert_eq!(holders, json!([11, 12, 13]));
    assert!(cluster.nodes.iter().all(|node| has_blob(node, digest)));
    let fetch_output = |cluster: &TestCluster| {
        let name = format!("run-n{}", 11 + at);
        cluster.call(&cluster.admin(), "job_file", json!([id, name])).expect("the output")
    };
    assert_eq!(fetch_output(&cluster), long_output());
    cluster.nodes[at].kill9();
    std::fs::remove_dir_all(&cluster.nodes[at].data).expect("it is stopped");
    assert_eq!(fetch_output(&cluster), long_output());
    // A corrupt copy is skipped, and a lost copy is recreated on the node that joins.
    let master = cluster.master();
    let corrupt = cluster.nodes[master].data.join("blobs").join(digest);
    std::fs::write(&corrupt, "line 1\n").expect("its folder is there");
    assert_eq!(fetch_output(&cluster), long_output());
    cluster.output("node_remove", json!({"nid": 11 + at}));
    let options = Options::default();
    let new = tiebeam_tests::TestNode::join(&cluster.nodes[cluster.master()], 14, options);
    cluster.nodes[at] = new;
    cluster.nodes[at].run();
    eventually("the new member has a copy", || has_blob(&cluster.nodes[at], digest).then_some(()));
    assert_eq!(fetch_output(&cluster), long_output());
    let unknown = cluster.call(&cluster.admin(), "job_file", json!([id, "run-n99"]));
    assert_eq!(unknown.expect_err("no such command")["code"], -32602);
}
