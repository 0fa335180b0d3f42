//! Tests of `tiebeam` and `confd_client` command lines and their exit statuses.

use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use tiebeam_testkit::eventually;
use tiebeam_tests::program::command;
use tiebeam_tests::{
    Options, ProgramOutput, TestNode, client_program, options_allowing_sleep, run,
};

/// Runs the CLI with an environment that points to a test node.
pub struct Shell<'a> {
    node: &'a TestNode,
    program: PathBuf,
    user: &'a str,
    password_file: PathBuf,
}

impl<'a> Shell<'a> {
    /// Creates a shell that logs in as `admin`.
    pub fn new(node: &'a TestNode) -> Shell<'a> {
        let program = client_program();
        let password_file = node.password_file.clone();
        Shell { node, program, user: "admin", password_file }
    }

    /// Creates a shell that runs the CLI as `confd_client`, the name that ConfD users know.
    fn confd_client(node: &'a TestNode) -> Shell<'a> {
        let link = node.folder.join("confd_client");
        std::os::unix::fs::symlink(client_program(), &link).expect("a link");
        Shell { program: link, ..Shell::new(node) }
    }

    /// Runs the program and waits for it to exit.
    #[track_caller]
    pub fn run(&self, arguments: &[&str], input: &str) -> ProgramOutput {
        run(self.prepare(command(&self.program, arguments).env_clear()), input)
    }

    /// Sets the environment with which the CLI finds the node and logs in.
    pub fn prepare<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command
            .env("HOME", &self.node.folder)
            .env("TIEBEAM_URL", &self.node.url)
            .env("TIEBEAM_CA", &self.node.ca_file)
            .env("TIEBEAM_USER", self.user)
            .env("TIEBEAM_PASSWORD_FILE", &self.password_file)
            .current_dir(&self.node.folder)
    }
}

#[track_caller]
fn expect_exit(shell: &Shell, arguments: &[&str], code: i32) -> ProgramOutput {
    let ended = shell.run(arguments, "");
    assert_eq!(ended.code, code, "{arguments:?}\n{}{}", ended.out, ended.err);
    ended
}

#[test]
fn exit_statuses_match_the_documented_table() {
    let mut node = TestNode::start(options_allowing_sleep());
    node.create_user("dave", 1301, "exausers");
    let daves = node.folder.join("dave");
    std::fs::write(&daves, "dave-has-a-password\n").expect("a file");
    let wrong = node.folder.join("wrong");
    std::fs::write(&wrong, "wrong\n").expect("a file");
    let shell = Shell::new(&node);

    let ok = expect_exit(&shell, &["exec", "db_list"], 0);
    assert_eq!(ok.out.trim(), "[]");
    let failed = expect_exit(&shell, &["exec", "user_delete", "username:", "nobody_here"], 1);
    assert!(failed.out.is_empty() && failed.err.contains("nobody_here"), "{failed:?}");
    expect_exit(
        &shell,
        &["exec", "command_run", "argv:", "[/bin/sleep, '60']", "--deadline", "1"],
        1,
    );
    expect_exit(&shell, &["exec", "user_delete"], 2);
    expect_exit(&shell, &["exec", "user_delete", "username:", "x", "extra:", "1"], 2);
    expect_exit(&shell, &["exec", "no_such_job"], 2);
    expect_exit(&shell, &["no_such_command"], 2);
    expect_exit(&shell, &["exec", "db_list", "--not-before", "tomorrow"], 2);
    let dave = Shell { user: "dave", password_file: daves, ..Shell::new(&node) };
    expect_exit(&dave, &["exec", "user_delete", "username:", "admin"], 3);
    let stranger = Shell { password_file: wrong, ..Shell::new(&node) };
    expect_exit(&stranger, &["exec", "db_list"], 3);

    let started = expect_exit(&shell, &["start", "command_run", "argv:", "[/bin/sleep, '600']"], 0);
    let id = started.out.trim().to_owned();
    assert!(id.starts_with("11."), "{id}");
    expect_exit(&shell, &["result", &id], 5);
    expect_exit(&shell, &["cancel", &id], 0);
    assert_eq!(node.call(&node.admin(), "job_wait", json!([id, 60])), Ok(json!(true)));
    expect_exit(&shell, &["result", &id], 1);

    node.terminate();
    let shell = Shell::new(&node);
    expect_exit(&shell, &["exec", "db_list", "--retry-for", "0"], 4);
    for command in ["result", "wait", "follow", "show", "file", "cancel"] {
        expect_exit(&shell, &[command, &id, "--retry-for", "0"], 4);
    }
}

#[test]
fn unfinished_and_indeterminate_jobs_have_their_own_exit_statuses() {
    let mut node = TestNode::start(options_allowing_sleep());
    let shell = Shell::new(&node);
    let started = expect_exit(&shell, &["start", "command_run", "argv:", "[/bin/sleep, '600']"], 0);
    let id = started.out.trim().to_owned();
    let unfinished = expect_exit(&shell, &["wait", &id, "-t", "0"], 5);
    assert_eq!(unfinished.out, "false\n");
    let stderr = expect_exit(&shell, &["result", &id], 5).err;
    assert!(stderr.contains(&format!("job {id} still runs")), "{stderr}");
    // Wait for the shim's child. Until then the journal may not record the start, and the command
    // would run again.
    let shim = eventually("the command runs", || {
        let shim = node.shims().first().copied()?;
        let children = std::fs::read_to_string(format!("/proc/{shim}/task/{shim}/children"));
        children.is_ok_and(|children| !children.is_empty()).then_some(shim)
    });

    node.kill9();
    kill(shim, Signal::SIGKILL).expect("the shim runs");
    node.run();
    let shell = Shell::new(&node);
    let ended = expect_exit(&shell, &["wait", &id], 0);
    assert_eq!(ended.out, "true\n", "it has ended, whichever way");
    for command in ["result", "follow"] {
        let stderr = expect_exit(&shell, &[command, &id], 6).err;
        assert!(stderr.contains(&format!("job {id} ended INDETERMINATE")), "{stderr}");
    }
    let shown = expect_exit(&shell, &["show", &id], 0).out;
    assert!(shown.contains("indeterminate"), "{shown}");
}

#[test]
fn confd_client_accepts_the_legacy_argument_forms() {
    let node = TestNode::start(Options::default());
    let shell = Shell::confd_client(&node);
    let list: Value =
        serde_json::from_str(&expect_exit(&shell, &["node_list", "-j"], 0).out).expect("JSON");
    assert_eq!(list["11"]["name"], "n11");
    let first = expect_exit(&shell, &["-j", "-c", "node_list"], 0).out;
    assert_eq!(serde_json::from_str::<Value>(&first).expect("JSON"), list);
    let yaml = expect_exit(&shell, &["node_list"], 0).out;
    assert!(yaml.contains("name: n11"), "{yaml}");
    let help = expect_exit(&shell, &["-c", "help", "-a", "user_create"], 0).out;
    assert!(help.contains("Mandatory parameters"), "{help}");

    let alice = "{username: alice, userid: 1001, group: exausers, password: a-password-here}";
    expect_exit(&shell, &["-c", "user_create", "-a", alice], 0);
    let bob = r#"{"username": "bob", "userid": 1002, "group": 500, "password": "a-password-here"}"#;
    expect_exit(&shell, &["-c", "user_create", "-A", bob], 0);
    let inline = [
        "user_create",
        "username:",
        "carol",
        "userid:",
        "1003",
        "group:",
        "exausers",
        "password:",
        "a-password-here",
    ];
    expect_exit(&shell, &inline, 0);
    let users = expect_exit(&shell, &["user_list", "-j"], 0).out;
    for name in ["alice", "bob", "carol"] {
        assert!(users.contains(name), "{users}");
    }

    std::fs::write(node.folder.join("motd"), "from a file\n").expect("a file");
    expect_exit(&shell, &["config_set", "path:", "app/file", "value:", "{< motd}"], 0);
    assert!(node.output("config_get", json!({"path": "app/file"})).to_string().contains("a file"));
    let piped = shell.run(&["config_set", "path:", "app/in", "value:", "{< -}"], "from a pipe");
    assert_eq!(piped.code, 0, "{}", piped.err);
    let text = expect_exit(&shell, &["config_get", "path:", "app/in"], 0).out;
    assert_eq!(text.trim_end(), "from a pipe", "a text is printed bare");
}

#[test]
fn everyday_commands_work() {
    let node = TestNode::start(Options::default());
    let shell = Shell::new(&node);
    expect_exit(&shell, &["status"], 0);
    expect_exit(&shell, &["jobs"], 0);
    expect_exit(&shell, &["help", "user_create"], 0);
    expect_exit(&shell, &["config", "set", "app/web/port", "8080"], 0);
    assert!(expect_exit(&shell, &["config", "get", "app/web"], 0).out.contains("8080"));
    assert!(expect_exit(&shell, &["config", "log"], 0).out.contains("add app/web"));
    assert!(expect_exit(&shell, &["config", "diff", "1"], 0).out.contains("app/web"));
    assert!(expect_exit(&shell, &["config", "blame", "app"], 0).out.contains("admin"));
    let history = expect_exit(&shell, &["history", "-j"], 0).out;
    assert!(history.contains("config_set"), "{history}");
    let id = node.exec("db_list", json!({}))["result_jobid"].as_str().expect("an id").to_owned();
    assert!(expect_exit(&shell, &["file", &id], 0).out.starts_with("format: 1\n"));
    expect_exit(&shell, &["wait", &id], 0);
    expect_exit(&shell, &["config", "rollback", "1", "--yes"], 0);
    assert_eq!(node.output("config_get", json!({"path": "app"})), json!({}));
    tiebeam_tests::os_user::allow_socket_login(&node);
    let socket = node.socket().display().to_string();
    let mut by_socket = command(client_program(), &["--socket", &socket, "exec", "db_list"]);
    by_socket.env_clear().env("HOME", &node.folder);
    assert_eq!(run(&mut by_socket, "").ok().trim(), "[]");
}

#[test]
fn command_output_is_returned_byte_for_byte() {
    let node = TestNode::start(options_allowing_sleep());
    let shell = Shell::new(&node);
    let printed = "a line\nand no end";
    // Use the temporary directory, so that the command's user can read the file.
    let text = std::env::temp_dir().join(format!("tiebeam-printed-{}", std::process::id()));
    std::fs::write(&text, printed).expect("a file");
    let call = ["start", "command_run", "argv:", &format!("[/bin/cat, {}]", text.display())];
    let id = expect_exit(&shell, &call, 0).out.trim().to_owned();
    expect_exit(&shell, &["wait", &id], 0);
    std::fs::remove_file(&text).expect("the test's own file");
    let file = expect_exit(&shell, &["file", &id, "--command", "run-n11"], 0);
    assert_eq!(file.out, printed);
    assert!(expect_exit(&shell, &["file", &id], 0).out.starts_with("format: 1\n"));
    let unknown = shell.run(&["file", &id, "--command", "run-n99"], "");
    assert!(unknown.code != 0 && unknown.err.contains("run-n11"), "{unknown:?}");
}
