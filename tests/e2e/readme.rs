//! Runs the commands in the README, so that a new user's first steps work.
//!
//! Commands are taken verbatim, except for values that would collide with other tests (the address,
//! the directory under `/tmp`) and the directory of the built binaries.

use std::path::Path;
use std::process::Command;
use tiebeam_tests::program::{self, ProgramOutput, profile_folder};
use tiebeam_tests::{Options, TestNode};

fn readme() -> String {
    tiebeam_tests::node::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../README.md"))
}

/// Returns the README's fenced code blocks as (language, unindented text).
fn code_blocks() -> Vec<(String, String)> {
    let mut blocks: Vec<(String, String)> = Vec::new();
    let mut open = false;
    for line in readme().lines() {
        match (line.trim_start().strip_prefix("```"), open) {
            (Some(_), true) => open = false,
            (Some(language), false) => {
                blocks.push((language.to_owned(), String::new()));
                open = true;
            }
            (None, true) => {
                let (_, text) = blocks.last_mut().expect("a block is open");
                text.push_str(line.strip_prefix("   ").unwrap_or(line));
                text.push('\n');
            }
            (None, false) => {}
        }
    }
    blocks
}

/// Returns the first code block in this language that contains `part`.
fn find_code_block(language: &str, part: &str) -> String {
    let found = code_blocks().into_iter().find(|(l, text)| l == language && text.contains(part));
    found.unwrap_or_else(|| panic!("README.md has no {language} block with {part}")).1
}

fn run_shell(script: &str, node: Option<&TestNode>) -> ProgramOutput {
    let folder = profile_folder();
    let script = script.replace("target/debug/", &format!("{}/", folder.display()));
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("/bin/bash");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    command.args(["-euc", &script]).env("PATH", path).current_dir(root);
    if let Some(node) = node {
        command
            .env("TIEBEAM_URL", &node.url)
            .env("TIEBEAM_CA", &node.ca_file)
            .env("TIEBEAM_USER", "admin")
            .env("TIEBEAM_PASSWORD_FILE", &node.password_file);
    }
    program::run(&mut command, "")
}

#[test]
fn readme_dev_command_demonstrates_a_failover() {
    let text = find_code_block("sh", "tiebeamd dev");
    let (build, run) = text.split_once("&&").expect("it builds, then runs");
    assert_eq!(build.trim(), "cargo build --bin tiebeamd --bin tiebeam");
    let run = run.replace("tiebeamd dev", "tiebeamd dev --listen 127.0.0.221:20003");
    let out = run_shell(&run, None).ok();
    // On a busy machine the master may not be node 11. Its return is checked by the empty `pending`
    // list of `node_wait_ready`, because it may briefly appear offline again later.
    let fragments =
        ["node 13: https", "~ app/colour: blue → green", "\": offline", "pending: []", "ok: true"];
    for expected in fragments {
        assert!(out.contains(expected), "{expected} is missing in:\n{out}");
    }
}

#[test]
fn readme_test_script_exists_and_is_executable() {
    let command = find_code_block("sh", "tests/run");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(command.trim());
    use std::os::unix::fs::PermissionsExt;
    let mode = std::fs::metadata(&path).expect("the script is there").permissions().mode();
    assert_eq!(mode & 0o111, 0o111, "{} can be run", path.display());
}

#[test]
fn readme_example_session_runs_as_written() {
    let node = TestNode::start(Options::default());
    let session = find_code_block("", "$ tiebeam exec user_create");
    let mut output = String::new();
    for line in session.lines().filter_map(|line| line.strip_prefix("$ ")) {
        let ended = run_shell(line, Some(&node));
        assert_eq!(ended.code, 0, "{line}\n{}{}", ended.out, ended.err);
        output.push_str(&ended.out);
    }
    for expected in ["+ app/greeting: hello", "hello since ", "first try"] {
        assert!(output.contains(expected), "{expected} is missing in:\n{output}");
    }
}

#[test]
fn readme_manual_setup_serves_the_python_example() {
    let folder = std::env::temp_dir().join(format!("tiebeam-readme-{}", std::process::id()));
    let place = folder.display().to_string();
    let own = |text: &str| {
        text.replace("/tmp/tiebeam-n11", &place).replace("127.0.0.11:20003", "127.0.0.213:20003")
    };
    let commands = own(&find_code_block("sh", "tiebeamd init"));
    let (init, run) = commands.trim_end().split_once('\n').expect("two commands");
    let made = run_shell(init, None).ok();
    let password = made.lines().find_map(|line| line.strip_prefix("password: "));
    let password = password.and_then(|rest| rest.split(' ').next()).expect("it is printed once");
    let python = own(&find_code_block("python", "xmlrpc.client")).replace("PASSWORD", password);
    let script = format!(
        "{run} 2>/dev/null & node=$!\ntrap 'kill $node; wait $node || true' EXIT\n\
         for n in $(seq 600); do [ -S {place}/tiebeam.sock ] && break; sleep 0.1; done\n\
         python3 -c '{python}'"
    );
    let out = run_shell(&script, None).ok();
    std::fs::remove_dir_all(&folder).expect("it was made here");
    assert!(out.contains("'role': 'voter'"), "{out}");
}
