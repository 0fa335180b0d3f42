//! Runs the commands of the README and the tutorial's single node, so that a new user's first steps
//! work.
//!
//! Commands are taken verbatim, except for values that would collide with other tests (the address,
//! the directory under `/tmp`) and the directory of the built binaries.

use super::manual_root;
use std::path::Path;
use std::process::Command;
use tiebeam_tests::program::{self, ProgramOutput, profile_folder};

const README: &str = "README.md";
const API: &str = "daemon/docs/api.md";
const CONCEPTS: &str = "daemon/docs/concepts.md";
const TUTORIAL: &str = "daemon/docs/tutorial.md";

/// Returns a page's fenced code blocks as (language, unindented text).
fn code_blocks(page: &str) -> Vec<(String, String)> {
    let mut blocks: Vec<(String, String)> = Vec::new();
    let mut open = false;
    let text = tiebeam_tests::node::read(&manual_root().join(page));
    for line in text.lines() {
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
fn find_code_block(page: &str, language: &str, part: &str) -> String {
    let found =
        code_blocks(page).into_iter().find(|(l, text)| l == language && text.contains(part));
    found.unwrap_or_else(|| panic!("{page} has no {language} block with {part}")).1
}

fn run_shell(script: &str) -> ProgramOutput {
    let folder = profile_folder();
    let script = script.replace("target/debug/", &format!("{}/", folder.display()));
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("/bin/bash");
    command.args(["-euc", &script]).env("PATH", path).current_dir(manual_root());
    program::run(&mut command, "")
}

/// Ids, times and durations differ in each run, and so do the units of durations.
fn without_numbers(line: &str) -> String {
    let line = line.split("  +").next().unwrap_or(line);
    line.chars().filter(|c| !c.is_ascii_digit()).collect()
}

#[test]
fn readme_dev_command_demonstrates_a_failover() {
    let text = find_code_block(README, "sh", "tiebeamd dev");
    let (build, run) = text.split_once("&&").expect("it builds, then runs");
    assert_eq!(build.trim(), "cargo build --bin tiebeamd --bin tiebeam");
    let run = run.replace("tiebeamd dev", "tiebeamd dev --listen 127.0.0.221:20003");
    let out = run_shell(&run).ok();
    let stages = ["submitted", "scheduled", "executed", "finished", "committed"];
    let failover = ["ROLE", "~ app/colour: blue → green", "offline", "after the crash", "WHAT"];
    assert!(
        !out.contains("reached:"),
        "the tour prints YAML:
{out}"
    );
    for expected in stages.into_iter().chain(failover) {
        assert!(out.contains(expected), "{expected} is missing in:\n{out}");
    }
    let printed = Vec::from_iter(out.lines().map(without_numbers));
    for (page, language) in [(README, "text"), (CONCEPTS, "text"), (CONCEPTS, "yaml")] {
        let mut rest = printed.iter();
        for line in find_code_block(page, language, "first try").lines() {
            let is_printed = rest.any(|printed| *printed == without_numbers(line));
            assert!(is_printed, "{page} shows `{line}`, which is missing in:\n{out}");
        }
    }
}

#[test]
fn readme_test_script_exists_and_is_executable() {
    let command = find_code_block(README, "sh", "tests/run");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(command.trim());
    use std::os::unix::fs::PermissionsExt;
    let mode = std::fs::metadata(&path).expect("the script is there").permissions().mode();
    assert_eq!(mode & 0o111, 0o111, "{} can be run", path.display());
}

#[test]
fn readme_manual_setup_serves_the_python_example() {
    let folder = std::env::temp_dir().join(format!("tiebeam-readme-{}", std::process::id()));
    let place = folder.display().to_string();
    let own = |text: &str| {
        text.replace("/tmp/tiebeam-n11", &place).replace("127.0.0.11:20003", "127.0.0.213:20003")
    };
    let commands = own(&find_code_block(TUTORIAL, "sh", "tiebeamd init"));
    let (init, run) = commands.trim_end().split_once('\n').expect("two commands");
    let made = run_shell(init).ok();
    let password = made.lines().find_map(|line| line.strip_prefix("password: "));
    let password = password.and_then(|rest| rest.split(' ').next()).expect("it is printed once");
    let python =
        own(&find_code_block(API, "python", "xmlrpc.client")).replace("PASSWORD", password);
    let script = format!(
        "{run} 2>/dev/null & node=$!\ntrap 'kill $node; wait $node || true' EXIT\n\
         for n in $(seq 600); do [ -S {place}/tiebeam.sock ] && break; sleep 0.1; done\n\
         python3 -c '{python}'"
    );
    let out = run_shell(&script).ok();
    std::fs::remove_dir_all(&folder).expect("it was made here");
    assert!(out.contains("'role': 'voter'"), "{out}");
}
