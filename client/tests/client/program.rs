//! Runs the CLI as a process and checks its standard output, standard error and exit status.

use crate::stub::{Ca, RecordedRequest, Reply, Stub, start_unix};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use tempfile::TempDir;
use tiebeam_proto::xml::BASE64_KEY;
use tokio::runtime::Runtime;

struct Cluster {
    _runtime: Runtime,
    ca: Ca,
    stub: Stub,
    home: PathBuf,
    _folder: TempDir,
}

fn cluster(
    name: &str,
    behaviour: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
) -> Cluster {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let ca = Ca::new(name);
    let stub = runtime.block_on(ca.start(behaviour));
    let folder = TempDir::new().unwrap();
    let home = folder.path().to_owned();
    std::fs::write(home.join("password"), "hunter2\n").unwrap();
    Cluster { _runtime: runtime, ca, stub, home, _folder: folder }
}

impl Cluster {
    fn command(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .env_clear()
            .env("HOME", &self.home)
            // Disable the cache, so that the CLI makes only the command's own calls.
            .env("XDG_CACHE_HOME", "/dev/null")
            .env("TIEBEAM_URL", &self.stub.url)
            .env("TIEBEAM_CA", &self.ca.file)
            .env("TIEBEAM_USER", "admin")
            .env("TIEBEAM_PASSWORD_FILE", self.home.join("password"));
        command
    }

    fn run_as(&self, program: &Path, arguments: &[&str]) -> Output {
        self.command(program, arguments).output().unwrap()
    }

    fn run(&self, arguments: &[&str]) -> (String, String, i32) {
        let output = self.run_as(Path::new(env!("CARGO_BIN_EXE_tiebeam")), arguments);
        decode_output(output)
    }
}

fn decode_output(output: Output) -> (String, String, i32) {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr), output.status.code().unwrap())
}

fn result(code: i64, name: &str, output: Value) -> Value {
    json!({"result_code": code, "result_name": name, "result_desc": "what happened",
           "result_jobid": "11.7", "result_output": output})
}

fn with_job_desc(
    then: impl Fn(&RecordedRequest) -> Reply + Send + Sync,
) -> impl Fn(&RecordedRequest) -> Reply {
    move |request| match request.method() {
        "job_desc" if request.params()[0] == "nonsense" => {
            Reply::Result(json!([false, "there is no job nonsense"]))
        }
        "job_desc" => Reply::Result(json!([true, ["makes a user",
            {"username": {"desc": "name", "type": "str"}, "userid": {"desc": "n", "type": "int"}},
            {"shell": {"desc": "s", "type": "str"}}, {}, [], [], [], "modify", "users", {}]])),
        _ => then(request),
    }
}

#[test]
fn exec_types_its_parameters_and_prints_the_output_only() {
    let cluster =
        cluster("exec", with_job_desc(|_| Reply::Result(result(0, "OK", json!("running")))));
    let (out, err, status) = cluster.run(&[
        "exec",
        "user_create",
        "username:",
        "8.10",
        "userid:",
        "5",
        "--reason",
        "t 1",
    ]);
    assert_eq!((out.as_str(), err.as_str(), status), ("running\n", "", 0));
    let calls = cluster.stub.calls();
    let sent = &calls.last().unwrap().params()[1];
    assert_eq!(sent["params"], json!({"username": "8.10", "userid": 5}));
    assert_eq!(sent["reason"], "t 1");
    let (out, _, _) = cluster.run(&["exec", "-c", "user_create", "-a", "{userid: 5}", "-j"]);
    assert_eq!(out, "\"running\"\n");
}

#[test]
fn members_are_found_when_the_one_that_is_named_is_down() {
    let address = std::sync::OnceLock::<String>::new();
    let listed = Arc::new(address);
    let known = Arc::clone(&listed);
    let cluster = cluster("members", move |request| match request.params()[0].as_str() {
        Some("node_list") => {
            let nodes = json!({"11": {"address": "127.0.0.1:1"}, "12": {"address": known.get()}});
            Reply::Result(result(0, "OK", nodes))
        }
        _ => Reply::Result(result(0, "OK", json!("running"))),
    });
    listed.set(cluster.stub.url.replace("https://", "")).unwrap();
    let run = |url: &str| {
        let program = Path::new(env!("CARGO_BIN_EXE_tiebeam"));
        let mut command = cluster.command(program, &["exec", "node_state", "--retry-for", "0"]);
        decode_output(
            command.env_remove("XDG_CACHE_HOME").env("TIEBEAM_URL", url).output().unwrap(),
        )
    };
    let both = format!("https://127.0.0.1:1,{}", cluster.stub.url);
    assert_eq!(run(&both).2, 0);
    assert_eq!(run("https://127.0.0.1:1").0, "running\n", "its list is kept by the first address");
    assert_eq!(run("https://127.0.0.1:2").2, 4, "that is another cluster's, for all it knows");
}

#[test]
fn invoked_as_confd_client_the_cli_behaves_like_exec() {
    let cluster = cluster(
        "confd",
        with_job_desc(|request| match request.method() {
            "job_list" => Reply::Result(json!(["db_list", "user_create"])),
            "job_help" => Reply::Result(json!("Description: makes a user\n")),
            _ => Reply::Result(result(0, "OK", json!({"b": 1, "a": [true]}))),
        }),
    );
    let link = cluster.home.join("confd_client");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_tiebeam"), &link).unwrap();
    for (arguments, printed) in [
        (&["user_create", "userid:", "5"][..], "a:\n- true\nb: 1\n"),
        (&["-c", "db_list", "-j"], "{\n  \"a\": [\n    true\n  ],\n  \"b\": 1\n}\n"),
        (
            &["-j", "-A", "{\"userid\": 5}", "-c", "user_create"],
            "{\n  \"a\": [\n    true\n  ],\n  \"b\": 1\n}\n",
        ),
        (&["-c", "help", "-a", "user_create"], "Description: makes a user\n"),
        (&["-c", "list"], "- db_list\n- user_create\n"),
    ] {
        let (out, err, status) = decode_output(cluster.run_as(&link, arguments));
        assert_eq!((out.as_str(), err.as_str(), status), (printed, "", 0), "{arguments:?}");
    }
}

#[test]
fn exit_statuses_follow_result_and_error_codes() {
    let cluster = cluster(
        "status",
        with_job_desc(|request| {
            let error = |code: i64| {
                Reply::Error(json!({"code": code, "message": "no",
            "data": {"name": "x", "field": "grp", "hint": "try again", "retryable": false}}))
            };
            match request.params()[0].as_str().unwrap_or_default() {
                "failed" => Reply::Result(result(1, "FAILED", json!("partly"))),
                "doubtful" => Reply::Result(result(7, "INDETERMINATE", Value::Null)),
                "refused" => error(-32002),
                "forbidden" => error(-32003),
                "closed" => Reply::Status(401),
                "headless" => Reply::Status(503),
                "running" | "left" => Reply::Result(result(5, "UNFINISHED", Value::Null)),
                "11.7" => Reply::Status(503),
                _ => error(-32603),
            }
        }),
    );
    for (arguments, expected) in [
        (&["exec", "failed"][..], 1),
        (&["exec", "doubtful"], 6),
        (&["exec", "refused"], 2),
        (&["exec", "forbidden"], 3),
        (&["exec", "closed"], 3),
        (&["exec", "headless", "--retry-for", "0"], 4),
        (&["exec", "nonsense", "a:", "1"], 2),
        (&["exec", "x", "a:", "1", "a:", "2"], 2),
        (&["exec"], 2),
        (&["nonsense"], 2),
        (&["exec", "x", "a:", "{< /nonexistent}"], 2),
        (&["result", "running"], 5),
        (&["exec", "left", "--retry-for", "0"], 5),
    ] {
        let (_, err, status) = cluster.run(arguments);
        assert_eq!(status, expected, "{arguments:?}: {err}");
    }
    let (out, err, _) = cluster.run(&["exec", "failed"]);
    assert_eq!(
        (out.as_str(), err.as_str()),
        ("partly\n", "job 11.7 ended FAILED: what happened\n")
    );
    let (_, err, _) = cluster.run(&["exec", "refused"]);
    assert_eq!(err, "error: no\n  name invalid_parameter\n  field grp\n  hint try again\n");
}

#[test]
fn login_stores_a_token_for_later_calls() {
    let cluster = cluster("login", |request| match request.method() {
        "user_login" => Reply::Result(json!({"token": "tb1.z", "expires": "2026-11-20T04:05:06Z"})),
        "job_exec" => Reply::Result(result(0, "OK", json!({"12": {"address": "10.0.0.4:20003"}}))),
        _ => Reply::Result(json!(true)),
    });
    let (out, err, status) = cluster.run(&["login"]);
    assert!(out.starts_with("logged in as admin until 2026-11-20T04:05:06Z"), "{out}{err}");
    assert_eq!(status, 0);
    assert_eq!(cluster.stub.calls()[0].params(), &json!(["admin", "hunter2"]));
    let stored = std::fs::read_to_string(cluster.home.join(".config/tiebeam/client.yaml")).unwrap();
    assert!(stored.contains("members:") && stored.contains("10.0.0.4:20003"), "{stored}");
    let output = Command::new(env!("CARGO_BIN_EXE_tiebeam"))
        .args(["wait", "11.2"])
        .env_clear()
        .env("HOME", &cluster.home)
        .env("XDG_CACHE_HOME", "/dev/null")
        .output()
        .unwrap();
    assert_eq!(decode_output(output), ("true\n".to_owned(), String::new(), 0));
    assert_eq!(cluster.stub.calls()[2].authorization.as_deref(), Some("Bearer tb1.z"));
    // Logout revokes the stored token, even if the environment sets a user and a password.
    assert_eq!(cluster.run(&["logout"]), ("logged out\n".to_owned(), String::new(), 0));
    assert_eq!(cluster.stub.calls()[3].params(), &json!(["tb1.z"]));
}

#[test]
fn a_login_is_not_sent_to_another_cluster() {
    let own = cluster("own", |request| match request.method() {
        "user_login" => Reply::Result(json!({"token": "tb1.z", "expires": "2026-11-20T04:05:06Z"})),
        _ => Reply::Result(json!(true)),
    });
    let other = cluster("other", |_| Reply::Status(401));
    let (_, err, status) = own.run(&["login"]);
    assert_eq!(status, 0, "{err}");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tiebeam"));
    command.env_clear().env("HOME", &own.home).args(["wait", "11.2"]);
    command.arg("--url").arg(&other.stub.url).arg("--ca").arg(&other.ca.file);
    let (_, err, status) = decode_output(command.output().unwrap());
    assert_eq!(status, 3, "{err}");
    assert!(err.contains(&format!("the kept login is for {}", own.stub.url)), "{err}");
    assert!(err.contains(&format!("`tiebeam login NAME --url {}", other.stub.url)), "{err}");
    let sent: Vec<_> = other.stub.calls().into_iter().map(|call| call.authorization).collect();
    assert_eq!(sent, [None::<String>]);

    // A caller that the local node rejects gets no login hint, because the unix socket accepts no
    // credentials.
    let socket = own.home.join("socket");
    let _inside = own._runtime.enter();
    start_unix(&socket, |_| Reply::Status(401));
    let mut command = Command::new(env!("CARGO_BIN_EXE_tiebeam"));
    command.env_clear().env("HOME", &own.home).args(["wait", "11.2", "--socket"]).arg(&socket);
    let (_, err, status) = decode_output(command.output().unwrap());
    assert!(status == 3 && !err.contains("the kept login"), "{err}");
}

#[test]
fn a_non_utf8_environment_variable_is_ignored() {
    let cluster = cluster("variables", |_| Reply::Result(json!(true)));
    let mut command = cluster.command(Path::new(env!("CARGO_BIN_EXE_tiebeam")), &["wait", "11.2"]);
    command.env("ODD", OsStr::from_bytes(b"\xff"));
    assert_eq!(decode_output(command.output().unwrap()), ("true\n".to_owned(), String::new(), 0));
}

#[test]
fn a_closed_output_pipe_does_not_change_the_exit_status() {
    let cluster = cluster("unread", |_| Reply::Result(result(7, "INDETERMINATE", json!("x"))));
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = cluster.command(Path::new(env!("CARGO_BIN_EXE_tiebeam")), &["exec", "x"]);
    command.stdout(writer.try_clone().unwrap()).stderr(writer);
    assert_eq!(command.status().unwrap().code(), Some(6));
}

#[test]
fn an_import_with_an_empty_config_log_does_not_conflict() {
    let cluster = cluster("import", |request| {
        let diff = json!([{"op": "replace", "path": "app/web/port", "old": 80, "value": 81}]);
        let mut planned = result(0, "OK", Value::Null);
        planned["result_plan"] = json!({"diff": diff});
        Reply::Result(match request.params()[0].as_str() {
            // Only a caller who may not read the value asks for its log.
            Some("right_check") => {
                let is_log = request.params()[1]["params"]["job"] == "config_log";
                result(0, "OK", json!({"allowed": is_log}))
            }
            Some("config_log") => result(0, "OK", json!([])),
            _ if request.params()[1]["dry_run"] == true => planned,
            _ => result(0, "OK", diff),
        })
    });
    let file = cluster.home.join("web.yaml");
    std::fs::write(&file, "port: 81\n").unwrap();
    let call = ["config", "import", file.to_str().unwrap(), "--path", "app/web", "--yes"];
    let (out, err, status) = cluster.run(&call);
    assert_eq!((out.as_str(), status), ("~ app/web/port: 80 → 81\n", 0), "{err}");
    let calls = cluster.stub.calls();
    let sent = &calls.last().unwrap().params()[1]["params"];
    assert_eq!(sent, &json!({"path": "app/web", "value": {"port": 81}}));
}

#[test]
fn login_stores_the_certificate_and_logout_clears_an_expired_token() {
    let cluster = cluster("logout", |request| match request.method() {
        "user_login" => Reply::Result(json!({"token": "tb1.z", "expires": "2026-11-20T04:05:06Z"})),
        // The token has already expired.
        _ => Reply::Status(401),
    });
    let file = |name: &str, text: String| {
        let path = cluster.home.join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let pair = rcgen::KeyPair::generate().unwrap();
    let alice = rcgen::CertificateParams::new(Vec::new()).unwrap().self_signed(&pair).unwrap();
    let cert = file("alice.crt", alice.pem());
    let key = file("alice.key", pair.serialize_pem());
    let (_, err, status) = cluster.run(&["login", "--cert", &cert, "--key", &key]);
    assert_eq!(status, 0, "{err}");
    let stored = std::fs::read_to_string(cluster.home.join(".config/tiebeam/client.yaml")).unwrap();
    assert!(stored.contains(&cert) && stored.contains(&key), "{stored}");
    let at_home = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiebeam"));
        decode_output(
            command.args(arguments).env_clear().env("HOME", &cluster.home).output().unwrap(),
        )
    };
    // Passing the client certificate that the cluster requires does not select a different login.
    let logout = ["logout", "--cert", &cert, "--key", &key];
    assert_eq!(at_home(&logout), ("logged out\n".to_owned(), String::new(), 0));
    let (_, err, status) = at_home(&["wait", "11.2"]);
    assert!(status == 3 && err.contains("`tiebeam login`"), "{err}");
}

/// Creates a directory with two job files and an audit record in one hash chain.
fn create_archive() -> TempDir {
    let top = TempDir::new().unwrap();
    let day = top.path().join("2026/11/20");
    std::fs::create_dir_all(&day).unwrap();
    let mut head = tiebeam_proto::chain::Head::EMPTY;
    let mut lines = String::new();
    for (kind, job) in [("modify", Some("11.1")), ("audit", None), ("read", Some("11.2"))] {
        let record = json!({"format": 1, "job": job, "name": "x", "kind": kind});
        let link = head.extend(&tiebeam_proto::canonical::to_vec(&record));
        let line = tiebeam_proto::chain::ChainLine {
            index: link.index,
            kind: kind.to_owned(),
            job: job.map(str::to_owned),
            previous: link.previous.clone(),
            this: link.this.clone(),
        };
        lines.push_str(&line.to_line());
        if let Some(job) = job {
            let text = tiebeam_proto::jobfile::render(&record, &[], Some(&link));
            std::fs::write(day.join(format!("{job}.yaml")), text).unwrap();
        }
    }
    std::fs::write(day.join("chain.jsonl"), lines).unwrap();
    top
}

#[test]
fn verify_distinguishes_intact_edited_and_pruned_history() {
    let archive = create_archive();
    let top = archive.path();
    let run = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiebeam"));
        decode_output(command.args(arguments).arg(top).env_clear().output().unwrap())
    };
    for command in [&["verify"][..], &["history", "verify"]] {
        let (out, err, status) = run(command);
        assert!(out.starts_with("records 1 to 3: 3 in the chain, 2 job files hold, 0 pruned\n"));
        assert!(out.ends_with("verified\n"), "{out}");
        assert_eq!((err.as_str(), status), ("not signed: no checkpoint covers these records\n", 0));
    }
    let file = top.join("2026/11/20/11.1.yaml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("name: x", "name: y")).unwrap();
    let (out, _, status) = run(&["verify", "-j"]);
    let report: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((status, &report["verified"]), (1, &json!(false)));
    assert!(report["first_problems"][0]["what"].as_str().unwrap().contains("edited"), "{out}");
    std::fs::remove_file(&file).unwrap();
    let (out, _, status) = run(&["verify"]);
    assert!(status == 0 && out.contains("1 pruned"), "{out}");
    let lines = top.join("2026/11/20/chain.jsonl");
    let text = std::fs::read_to_string(&lines).unwrap();
    let cut: Vec<&str> =
        text.lines().enumerate().filter(|(n, _)| *n != 1).map(|(_, l)| l).collect();
    std::fs::write(&lines, cut.join("\n") + "\n").unwrap();
    let (out, _, status) = run(&["verify"]);
    assert!(status == 1 && out.contains("records 2 to 2 are missing"), "{out}");
}

#[test]
fn a_filter_by_user_is_not_a_login_as_that_user() {
    let cluster = cluster("history", |_| Reply::Result(json!({"records": [], "cursor": null})));
    let (out, err, status) = cluster.run(&["history", "--by", "alice", "-n", "5", "-j"]);
    assert_eq!((out.as_str(), err.as_str(), status), ("[]\n", "", 0));
    let calls = cluster.stub.calls();
    assert_eq!(calls[0].params(), &json!([{"user": "alice", "limit": 5}]));
    assert_eq!(calls[0].authorization.as_deref(), Some("Basic YWRtaW46aHVudGVyMg=="));
}

#[test]
fn help_texts_fit_in_100_columns() {
    let program = || Command::new(env!("CARGO_BIN_EXE_tiebeam"));
    for arguments in [&["--help"][..], &["exec", "--help"], &["help", "config"], &["--version"]] {
        let (out, err, status) =
            decode_output(program().args(arguments).env_clear().output().unwrap());
        assert_eq!((err.as_str(), status), ("", 0), "{arguments:?}");
        assert!(out.lines().all(|line| line.chars().count() <= 100), "{arguments:?}\n{out}");
    }
    let (out, _, status) = decode_output(program().args(["completion", "bash"]).output().unwrap());
    assert!(status == 0 && out.contains("__complete") && out.contains("confd_client"));
}

/// Answers for a `device_run` whose command `lines` has printed one line.
fn device_run_reply(request: &RecordedRequest) -> Reply {
    match request.method() {
        "job_desc" => Reply::Result(json!([true, ["runs a program",
            {"devices": {"desc": "d", "type": "str"}}, {}, {}, [], [], [], "act", "d", {}]])),
        "job_output" => {
            let piece = if request.params()[2] == 0 { "b25lCg==" } else { "" };
            Reply::Result(json!({"piece": {BASE64_KEY: piece}, "output_bytes": 4}))
        }
        _ => Reply::Result(json!(true)),
    }
}

#[test]
fn a_machines_lines_are_followed_although_the_first_question_about_the_job_failed() {
    let (was_asked, was_read) = (AtomicBool::new(false), AtomicBool::new(false));
    let cluster = cluster("follow", move |request| match request.method() {
        "job_exec" => Reply::Result(result(5, "RUNNING", Value::Null)),
        "job_info" if !was_asked.swap(true, SeqCst) => Reply::Status(500),
        "job_info" => Reply::Result(json!({"commands": [{"name": "lines"}]})),
        // The job goes on until its line has been read, unless the client only waits for its end.
        "job_wait" if request.params()[1].as_f64().is_some_and(|seconds| seconds <= 1.0) => {
            Reply::Result(json!(was_read.load(SeqCst)))
        }
        "job_result" => Reply::Result(result(1, "FAILED", Value::Null)),
        method => {
            was_read.fetch_or(method == "job_output", SeqCst);
            device_run_reply(request)
        }
    });
    let (out, err, status) = cluster.run(&["exec", "device_run", "devices=n1"]);
    assert_eq!((out.as_str(), status), ("one\n", 1), "{err}");
}

#[test]
fn a_machines_lines_are_printed_although_every_question_about_the_job_failed() {
    for (row, printed) in [
        (json!({"result": "ok", "by": "journal", "command": "lines"}), "one\n"),
        (json!({"result": "ok", "by": "repair"}), "repair"),
    ] {
        let cluster = cluster("lines", move |request| match request.method() {
            "job_exec" => Reply::Result(result(0, "OK", json!({"n1": row}))),
            "job_info" => Reply::Status(500),
            _ => device_run_reply(request),
        });
        let (out, err, status) = cluster.run(&["exec", "device_run", "devices=n1"]);
        assert!(status == 0 && out.contains(printed), "{status}: {out}{err}");
    }
}
