//! Tests of `command_run` on a node without systemd: the program, its user, and its termination.
//!
//! They use real processes and signals. The `systemd` tests cover the same under the systemd unit.

mod output;
pub mod process_tree;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Uid;
use process_tree::{ProcessTag, TREE_SCRIPT, TREE_SIZE};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tiebeam_testkit::eventually;
use tiebeam_tests::os_user::command_user;
use tiebeam_tests::{Options, TestNode};

/// The number of commands that are started concurrently.
const COMMANDS: usize = 30;

/// Starts a node that allows only `/bin/sh`.
fn start() -> TestNode {
    let options = Options::default()
        .set("exec.enabled", "true")
        .set("exec.allow", "/bin/sh")
        .set("exec.users", &command_user());
    TestNode::start(options)
}

/// Creates a test directory that commands can write to.
fn shared_dir(node: &TestNode) -> PathBuf {
    let folder = node.folder.join("shared");
    std::fs::create_dir_all(&folder).expect("a new folder");
    std::fs::set_permissions(&folder, PermissionsExt::from_mode(0o777)).expect("it is ours");
    folder
}

fn script(text: &str) -> Value {
    json!({"argv": ["/bin/sh", "-c", text]})
}

/// Runs `command_run` and returns the result object and the node's entry in it.
fn sh(node: &TestNode, params: Value) -> (Value, Value) {
    let result = node.exec("command_run", params);
    let of_node = result["result_output"]["11"].clone();
    (result, of_node)
}

fn start_command(node: &TestNode, params: Value) -> String {
    let id = node.call(&node.admin(), "job_start", json!(["command_run", {"params": params}]));
    id.expect("a job").as_str().expect("an id is text").to_owned()
}

/// Waits for a job to end and returns its result object.
fn wait_for_result(node: &TestNode, id: &str) -> Value {
    eventually("the job ends", || {
        let ended = node.call(&node.admin(), "job_wait", json!([id, 30])).expect("it is known");
        (ended == true).then_some(())
    });
    node.call(&node.admin(), "job_result", json!([id])).expect("a result object")
}

#[test]
fn a_program_gets_its_arguments_stdin_cwd_and_a_clean_environment() {
    let node = start();
    let text = "pwd; echo \"$#:$1\"; tr a-z A-Z; echo; env | sort; id -un; echo to stderr >&2";
    let params = json!({
        "argv": ["/bin/sh", "-c", text, "sh", "an argument; $(with) 'everything'"],
        "stdin": "what it reads",
        "env": {"GREETING": "hello", "TOKEN": "canary-in-env"},
        "cwd": "/usr",
    });
    let (result, of_node) = sh(&node, params);
    assert_eq!((&result["result_code"], &of_node["status"]), (&json!(0), &json!(0)), "{result}");
    let output = of_node["output"].as_str().expect("a text");
    let lines: Vec<&str> = output.lines().collect();
    let first = ["/usr", "1:an argument; $(with) 'everything'", "WHAT IT READS"];
    assert_eq!(lines[..3], first);
    assert_eq!(lines[lines.len() - 2..], [command_user().as_str(), "to stderr"]);
    let names: Vec<&str> =
        lines[3..lines.len() - 2].iter().filter_map(|line| Some(line.split_once('=')?.0)).collect();
    let clean = ["GREETING", "HOME", "LANG", "LOGNAME", "PATH", "PWD", "TOKEN", "USER"];
    assert_eq!(names, clean, "{output}");
    assert!(
        output.contains("\nTOKEN=[secret]\n"),
        "a secret that is printed is withheld: {output}"
    );
    assert_eq!(
        (&of_node["truncated"], &of_node["output_bytes"]),
        (&json!(false), &json!(output.len()))
    );
    let file = node.call(&node.admin(), "job_file", json!([result["result_jobid"]]));
    let file = file.expect("a job file").to_string();
    for secret in ["canary-in-env", "what it reads"] {
        assert!(!file.contains(secret), "{secret} is in {file}");
    }
}

/// `stdin` is declared secret, so records and files must not contain it even if a program prints
/// it.
#[test]
fn stdin_echoed_by_a_program_is_redacted() {
    let node = start();
    let input = "user: admin\ncanary-in-a-line\n";
    let text = "read user; echo \"$user\"; read word; echo \"got $word.\"";
    let params = json!({"argv": ["/bin/sh", "-c", text], "stdin": input});
    assert_eq!(sh(&node, params).1["output"], "user: admin\ngot [secret].\n");
    let params = json!({"argv": ["/bin/sh", "-c", "cat"], "stdin": "canary of several words\n"});
    let (result, of_node) = sh(&node, params);
    assert_eq!(of_node["output"], "[secret]\n", "{result}");
    // The output of a script passed on stdin is not redacted.
    let params = json!({"argv": ["/bin/sh"], "stdin": "echo it works\n"});
    assert_eq!(sh(&node, params).1["output"], "it works\n");
}

#[test]
fn exit_status_signal_and_spawn_failure_are_reported() {
    let node = start();
    for (text, status, reason) in [
        ("echo no; exit 7", json!(7), "exit status 7"),
        ("kill -KILL $$", json!(-9), "ended by signal 9"),
    ] {
        let (result, of_node) = sh(&node, script(text));
        let desc = result["result_desc"].as_str().unwrap_or_default();
        assert_eq!((&result["result_code"], &of_node["result"]), (&json!(1), &json!("failed")));
        assert_eq!(of_node["status"], status, "{result}");
        assert_eq!(desc, format!("1 of 1 nodes did not succeed: node 11: {reason}"));
    }
    let nowhere = json!({"argv": ["/bin/sh", "-c", "echo here"], "cwd": "/no/such/folder"});
    let (result, of_node) = sh(&node, nowhere);
    assert_eq!((&of_node["result"], &of_node["output"]), (&json!("failed"), &json!("")));
    assert!(result["result_desc"].to_string().contains("/no/such/folder"), "{result}");
}

#[test]
fn output_is_kept_up_to_its_limits() {
    let node = start();
    let text = "echo begin; head -c 300000 /dev/zero | tr '\\0' x; echo; echo end";
    for most in [json!(null), json!(1000), json!(0)] {
        let mut params = script(text);
        params["output_bytes_max"] = most.clone();
        let (result, of_node) = sh(&node, params);
        let output = of_node["output"].as_str().expect("a text");
        assert_eq!(result["result_code"], 0, "{most}");
        assert_eq!(
            (&of_node["output_bytes"], &of_node["truncated"]),
            (&json!(300_011), &json!(true))
        );
        // A limit below the record's own output limit also applies to the record.
        let limit = most.as_u64().map_or(64 * 1024, |most| most as usize);
        assert!(output.len() <= limit + 1024, "{most}: {}", output.len());
        assert_eq!(output.ends_with("x\nend\n"), most.is_null(), "{most}");
        assert!(output.contains(" bytes not shown]"), "{most}");
        assert_eq!(output.starts_with("begin\nx"), most != 0, "{most}");
        let record = node.call(&node.admin(), "job_info", json!([result["result_jobid"]]));
        let command = record.expect("a record")["commands"][0].clone();
        assert_eq!(
            command["output_sha256"].is_string(),
            most != 0,
            "{most}: {}",
            command["output_sha256"]
        );
    }
}

#[test]
fn only_allowed_programs_and_users_can_run() {
    let node = start();
    let oper = node.create_user("oper", 2001, "exaadm");
    let refused = |params: Value| {
        let result = node.exec_as(&oper, "command_run", params);
        assert_eq!(
            (&result["result_code"], &result["result_output"]["11"]["output"]),
            (&json!(1), &json!("")),
            "{result}"
        );
        result["result_desc"].as_str().unwrap_or_default().to_owned()
    };
    for program in ["/bin/ls", "/usr/bin/env", "/usr/bin/../bin/id"] {
        let text = refused(json!({"argv": [program]}));
        assert!(
            text.contains("does not allow the program") && text.contains("exec.allow"),
            "{text}"
        );
    }
    // A command runs only as a user listed in `exec.users`, and root is no exception.
    for user in ["root", "daemon"] {
        let text = refused(json!({"argv": ["/bin/sh", "-c", "id"], "user": user}));
        assert!(text.contains(&format!("as {user} (node setting exec.users)")), "{text}");
    }
    let absent = refused(json!({"argv": ["/bin/sh", "-c", "id"], "user": "no-such-user"}));
    assert!(absent.contains("no-such-user"), "{absent}");
    let own = json!(["command_run", {"params": {"argv": ["/bin/sh"], "own": true}}]);
    let error = node.call(&oper, "job_start", own).expect_err("there is no such parameter");
    assert_eq!(
        (&error["data"]["name"], &error["data"]["field"]),
        (&json!("invalid_parameter"), &json!("own"))
    );
    let guest = node.create_user("guest", 2002, "exausers");
    let params = json!(["command_run", {"params": {"argv": ["/bin/sh"]}}]);
    let error = node.call(&guest, "job_start", params).expect_err("guests run nothing");
    assert_eq!(error["data"]["name"], "forbidden", "{error}");
}

#[test]
fn commands_run_as_root_if_exec_users_lists_root() {
    if !Uid::effective().is_root() {
        return tiebeam_tests::prerequisites::not_run("commands as root", "it takes root");
    }
    let options = Options::default()
        .set("exec.enabled", "true")
        .set("exec.allow", "/usr/bin/id")
        .set("exec.users", "nobody,root");
    let node = TestNode::start(options);
    let id = |user: Value| {
        sh(&node, json!({"argv": ["/usr/bin/id", "-u"], "user": user})).1["output"].clone()
    };
    assert_eq!(id(json!("root")), "0\n");
    assert_eq!(id(json!(null)), "65534\n", "the first of exec.users is the default");
}

#[test]
fn sighup_reads_the_allowed_programs_again() {
    let mut node = TestNode::init(Options::default());
    let settings = node.data.join("tiebeamd.yaml");
    let original = tiebeam_tests::node::read(&settings);
    let allow = |programs: &str| {
        let user = command_user();
        let exec = format!("exec: {{enabled: true, allow: [{programs}], users: [{user}]}}\n");
        std::fs::write(&settings, format!("{original}{exec}")).expect("it can be written");
    };
    allow("/bin/sh");
    node.run();
    let runs =
        |program: &str| sh(&node, json!({"argv": [program, "-c", "exit 0"]})).0["result_code"] == 0;
    assert!(runs("/bin/sh") && !runs("/bin/true"));
    allow("/bin/true");
    node.signal(Signal::SIGHUP);
    eventually("what is named now runs", || runs("/bin/true").then_some(()));
    assert!(!runs("/bin/sh"), "what is named no more does not");
    // Invalid settings leave the current ones in effect.
    allow("[[[");
    node.signal(Signal::SIGHUP);
    eventually("the log says so", || {
        tiebeam_tests::node::read(&node.log_file()).contains("not read again").then_some(())
    });
    assert!(runs("/bin/true"));
}

fn tree_params(mark: &ProcessTag) -> Value {
    let mut params = script(TREE_SCRIPT);
    params["env"] = mark.env();
    params
}

#[test]
fn a_timeout_kills_the_process_tree() {
    let node = start();
    let mark = ProcessTag::new();
    let mut params = tree_params(&mark);
    // The timeout is long enough for a busy machine to start all the processes.
    params["timeout_s"] = json!(8);
    let id = start_command(&node, params);
    mark.await_processes(TREE_SIZE);
    let result = wait_for_result(&node, &id);
    let of_node = &result["result_output"]["11"];
    assert_eq!((&result["result_name"], &of_node["result"]), (&json!("FAILED"), &json!("timeout")));
    assert_eq!(of_node["output"], "ready\n", "{result}");
    assert!(result["result_desc"].to_string().contains("did not end in time"), "{result}");
    assert_eq!(mark.processes(), [0; 0]);
}

#[test]
fn cancelling_a_job_kills_the_process_tree() {
    let node = start();
    let mark = ProcessTag::new();
    let id = start_command(&node, tree_params(&mark));
    mark.await_processes(TREE_SIZE);
    let cancelled = node.call(&node.admin(), "job_cancel", json!([id]));
    assert_eq!(cancelled, Ok(json!("stopping")));
    let result = wait_for_result(&node, &id);
    assert_eq!(result["result_name"], "CANCELLED", "{result}");
    assert_eq!(result["result_output"]["11"]["result"], "cancelled", "{result}");
    assert_eq!(mark.processes(), [0; 0]);
    let again = node.call(&node.admin(), "job_cancel", json!([id]));
    assert_eq!(again, Ok(json!("too_late")));
}

#[test]
fn a_program_that_ignores_sigterm_is_killed_after_the_grace_period() {
    let node = start();
    let mark = ProcessTag::new();
    let mut params = script("trap '' TERM; echo ready; sleep 600; sleep 600; sleep 600");
    params["env"] = mark.env();
    params["timeout_s"] = json!(4);
    let (_, of_node) = sh(&node, params);
    assert_eq!((&of_node["result"], &of_node["status"]), (&json!("timeout"), &json!(-9)));
    assert_eq!(mark.processes(), [0; 0]);
}

#[test]
fn a_deadline_ends_the_job_and_its_command() {
    let node = start();
    let mark = ProcessTag::new();
    let kwargs = json!({"params": tree_params(&mark), "deadline_s": 3});
    let result = node.call(&node.admin(), "job_exec", json!(["command_run", kwargs]));
    let result = result.expect("a result object");
    assert_eq!(result["result_name"], "TIMEOUT", "{result}");
    assert_eq!(mark.processes(), [0; 0]);
}

/// Starts a command that logs each start to a file and runs until its gate file exists. Returns the
/// job id and the log file.
fn start_counted(node: &TestNode, mark: &ProcessTag) -> (String, PathBuf) {
    let count = shared_dir(node).join("count");
    let text = format!(
        "echo started >> {}; while [ ! -e {} ]; do sleep 0.1; done; echo done",
        count.display(),
        gate(&count).display()
    );
    let mut params = script(&text);
    params["env"] = mark.env();
    let id = start_command(node, params);
    mark.await_processes(2);
    (id, count)
}

/// The file for which a counted command waits.
fn gate(count: &Path) -> PathBuf {
    count.with_extension("gate")
}

fn open_gate(count: &Path) {
    std::fs::write(gate(count), "").expect("the folder is ours");
}

fn assert_done_once(node: &TestNode, id: &str, count: &Path) {
    let result = wait_for_result(node, id);
    assert_eq!(result["result_name"], "OK", "{result}");
    assert_eq!(result["result_output"]["11"]["output"], "done\n", "{result}");
    assert_eq!(tiebeam_tests::node::read(count), "started\n", "it ran once");
    let record = node.call(&node.admin(), "job_info", json!([id])).expect("a record");
    let commands = record["commands"].as_array().expect("commands");
    assert_eq!((commands.len(), &commands[0]["result"]), (1, &json!("ok")), "{record}");
}

#[test]
fn a_command_survives_daemon_crashes_and_restarts() {
    let mut node = start();
    let mark = ProcessTag::new();
    let (id, count) = start_counted(&node, &mark);
    for _ in 0..2 {
        node.kill9();
        assert!(!mark.processes().is_empty(), "the command goes on");
        node.run();
    }
    open_gate(&count);
    assert_done_once(&node, &id, &count);
}

/// The daemon crashes while commands are variously finished, running, starting and queued.
#[test]
fn concurrent_commands_each_run_once_across_a_crash() {
    let mut node = start();
    let folder = shared_dir(&node);
    let commands: Vec<(String, PathBuf)> = (0..COMMANDS)
        .map(|number| {
            let count = folder.join(number.to_string());
            let text = format!("echo started >> {}; sleep 0.{number}; echo done", count.display());
            (start_command(&node, script(&text)), count)
        })
        .collect();
    node.kill9();
    node.run();
    for (id, count) in &commands {
        assert_done_once(&node, id, count);
    }
}

#[test]
fn a_command_that_ended_while_no_daemon_ran_is_reported() {
    let mut node = start();
    let mark = ProcessTag::new();
    let (id, count) = start_counted(&node, &mark);
    node.kill9();
    open_gate(&count);
    mark.await_processes(0);
    node.run();
    assert_done_once(&node, &id, &count);
}

#[test]
fn a_cancel_reaches_a_command_that_an_earlier_daemon_started() {
    let mut node = start();
    let mark = ProcessTag::new();
    let id = start_command(&node, tree_params(&mark));
    mark.await_processes(TREE_SIZE);
    node.kill9();
    node.run();
    assert_eq!(node.call(&node.admin(), "job_cancel", json!([id])), Ok(json!("stopping")));
    assert_eq!(wait_for_result(&node, &id)["result_name"], "CANCELLED");
    assert_eq!(mark.processes(), [0; 0]);
}

#[test]
fn a_command_whose_shim_was_killed_is_in_doubt_and_never_run_again() {
    let mut node = start();
    let mark = ProcessTag::new();
    let (id, count) = start_counted(&node, &mark);
    let found = node.shims();
    assert_eq!(found.len(), 1, "{found:?}");
    node.kill9();
    kill(found[0], Signal::SIGKILL).expect("the shim runs");
    node.run();
    let result = wait_for_result(&node, &id);
    assert_eq!(result["result_name"], "INDETERMINATE", "{result}");
    assert_eq!(tiebeam_tests::node::read(&count), "started\n", "it ran once");
    let message = result["result_desc"].to_string();
    assert!(
        message.contains("shim process") && message.contains("ended without a result"),
        "{message}"
    );
    assert_eq!(mark.processes(), [0; 0], "nothing of it is left");
}

/// An indeterminate job records its command's late result, even if a restarted daemon observes it.
#[test]
fn a_late_command_result_is_added_to_an_indeterminate_job() {
    let mut node = start();
    let mark = ProcessTag::new();
    let (id, _) = start_counted(&node, &mark);
    let shim = node.shims()[0];
    // A stopped shim simulates a machine that is out of memory or has a hung disk.
    kill(shim, Signal::SIGSTOP).expect("the shim runs");
    let cancelled = node.call(&node.admin(), "job_cancel", json!([id]));
    assert_eq!(cancelled, Ok(json!("stopping")));
    let result = wait_for_result(&node, &id);
    assert_eq!(result["result_name"], "INDETERMINATE", "{result}");
    assert_eq!(node.output("lock_list", json!({})), json!([]), "the job never held one");
    node.kill9();
    // The kernel normally resumes a stopped process when its parent dies. This signal is a
    // fallback.
    let _ = kill(shim, Signal::SIGCONT);
    mark.await_processes(0);
    node.run();
    let addenda = eventually("the doubt is over", || {
        let file = node.call(&node.admin(), "job_file", json!([id])).expect("a job file");
        let (_, addenda) = file.as_str().expect("a text").split_once("\naddenda:\n")?;
        Some(addenda.to_owned())
    });
    assert!(addenda.contains("result: cancelled"), "{addenda}");
}
