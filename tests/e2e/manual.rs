//! Runs the manual's commands verbatim on booted machines.
//!
//! HTML comments in a page control the run. `<!-- on n11 n12 -->` before a block runs the block on
//! these machines. `<!-- on n11: COMMAND -->` sets up a precondition of the page. `<!-- copy
//! n11:FILE n12:FILE -->` performs a step that the page describes without a command. `<!-- let WORD
//! on n11: COMMAND -->` replaces the word with the command's output from then on.
//!
//! `workstation` is this machine, with a temporary working and home directory. `checkout` is this
//! repository. Every command must exit with 0.

mod disaster;

use crate::e2e::systemd::lock_machines;
use crate::e2e::systemd::machine::{DATA, Machine};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tiebeam_tests::net::TestNetwork;
use tiebeam_tests::prerequisites::not_run;
use tiebeam_tests::program::{command, profile_folder, run};

/// Number in the first machine's name.
const FIRST_NODE_ID: usize = 11;
/// Path of the checkout on a machine.
const CHECKOUT: &str = "root/tiebeam";

/// An action that a page of the manual specifies.
#[derive(Debug, PartialEq, Eq)]
enum ManualStep {
    Run { on: Vec<String>, script: String },
    Copy { from: String, to: String },
    Let { word: String, on: String, script: String },
}

/// Parses the steps of a page. The error is the line number of a block without an `on` directive.
fn parse_steps(text: &str) -> Result<Vec<ManualStep>, usize> {
    let mut steps = Vec::new();
    let mut place = None;
    let mut block = None::<String>;
    for (at, line) in text.lines().enumerate() {
        let line = line.trim_start();
        let directive = line.strip_prefix("<!-- ").and_then(|line| line.strip_suffix(" -->"));
        match (&mut block, line) {
            (Some(_), "```") => {
                let on = place.take().ok_or(at)?;
                let script = block.take().unwrap_or_default();
                steps.push(ManualStep::Run { on, script });
            }
            (Some(script), line) => script.push_str(&format!("{line}\n")),
            (None, "```sh") if place.is_none() => return Err(at + 1),
            (None, "```sh") => block = Some(String::new()),
            (None, _) => match directive.map(parse_directive) {
                Some(PageDirective::Hosts(on)) => place = Some(on),
                Some(PageDirective::Step(step)) => steps.push(step),
                Some(PageDirective::Other) | None => {}
            },
        }
    }
    Ok(steps)
}

enum PageDirective {
    Hosts(Vec<String>),
    Step(ManualStep),
    Other,
}

fn parse_directive(directive: &str) -> PageDirective {
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let (head, script) = match directive.split_once(": ") {
        Some((head, script)) => (head, Some(script.to_owned())),
        None => (directive, None),
    };
    match (words(head).as_slice(), script) {
        ([on, places @ ..], None) if on == "on" => PageDirective::Hosts(places.to_vec()),
        ([on, places @ ..], Some(script)) if on == "on" => {
            PageDirective::Step(ManualStep::Run { on: places.to_vec(), script })
        }
        ([copy, from, to], None) if copy == "copy" => {
            PageDirective::Step(ManualStep::Copy { from: from.clone(), to: to.clone() })
        }
        ([be, word, on, place], Some(script)) if be == "let" && on == "on" => {
            PageDirective::Step(ManualStep::Let { word: word.clone(), on: place.clone(), script })
        }
        _ => PageDirective::Other,
    }
}

/// The options with which `tests/run` builds.
const TEST_BUILD: &str = "--workspace --profile quick --features tiebeamd/crash-points";

/// Machines and a workstation.
struct ManualRunner {
    machines: Vec<Machine>,
    net: TestNetwork,
    workstation: PathBuf,
    substitutions: Vec<(String, String)>,
}

impl ManualRunner {
    fn new(machines: Vec<Machine>, net: TestNetwork) -> ManualRunner {
        let name = format!("tiebeam-manual-{}-{}", std::process::id(), machines.len());
        let workstation = std::env::temp_dir().join(name);
        fs::create_dir_all(&workstation).expect("a new folder");
        ManualRunner { machines, net, workstation, substitutions: Vec::new() }
    }

    fn machine(&self, name: &str) -> &Machine {
        let number = name.strip_prefix('n').and_then(|number| number.parse::<usize>().ok());
        let machine =
            number.and_then(|number| self.machines.get(number.checked_sub(FIRST_NODE_ID)?));
        machine.unwrap_or_else(|| panic!("there is no machine {name}"))
    }

    /// Resolves `MACHINE:FILE` to a local path. Workstation paths are relative to its directory.
    fn local_path(&self, place: &str) -> PathBuf {
        let (name, path) = place.split_once(':').expect("MACHINE:FILE");
        match name {
            "workstation" => self.workstation.join(path),
            name => self.machine(name).path(path.trim_start_matches('/')),
        }
    }

    /// Substitutes this network's addresses and the values of `let` directives.
    fn substitute(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (nth, _) in self.machines.iter().enumerate() {
            let address = self.net.address(nth).ip().to_string();
            text = text.replace(&format!("10.10.10.{}", FIRST_NODE_ID + nth), &address);
        }
        self.substitutions.iter().fold(text, |text, (word, value)| text.replace(word, value))
    }

    /// Runs a script and returns its standard output.
    fn run(&self, on: &str, script: &str) -> String {
        let script = format!("set -e\n{}", self.substitute(script));
        let ended = match on {
            "workstation" => {
                let path = std::env::var("PATH").unwrap_or_default();
                let path = format!("{}:{path}", profile_folder().display());
                let mut shell = command("sh", &["-c", &script]);
                shell.current_dir(&self.workstation).env("HOME", &self.workstation);
                run(shell.env("PATH", path), "")
            }
            "checkout" => {
                let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
                // The machines get the tests' own programs, and a release build takes ten minutes.
                let script = script.replace("--release", TEST_BUILD);
                let mut shell = command("sh", &["-c", &script]);
                // Cargo sets these variables for tests, and ring's build script watches them.
                // Keeping them would rebuild every crate that needs TLS, here and again afterwards.
                for (name, _) in std::env::vars() {
                    if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
                        shell.env_remove(name);
                    }
                }
                // `tests/run` sets this variable for test programs, and build scripts watch it too.
                shell.env_remove("RUSTC_BOOTSTRAP");
                run(shell.current_dir(root), "")
            }
            name => {
                let script = format!("export HOME=/root; cd /{CHECKOUT}; {script}");
                self.machine(name).run(&["sh", "-c", &script])
            }
        };
        assert_eq!(ended.code, 0, "on {on}:\n{script}\n{}{}", ended.out, ended.err);
        ended.out
    }

    /// Runs a page or a part of it, and returns what its commands printed.
    fn run_text(&mut self, page: &str, text: &str) -> String {
        let steps = parse_steps(text).unwrap_or_else(|line| panic!("{page}:{line} is run nowhere"));
        assert!(!steps.is_empty(), "{page} has no commands");
        let mut printed = String::new();
        for step in steps {
            match step {
                ManualStep::Run { on, script } => {
                    for on in &on {
                        let output = self.run(on, &script);
                        print!("{on}$ {}\n{output}", script.trim_end());
                        printed += &output;
                    }
                }
                ManualStep::Copy { from, to } => {
                    let from = self.local_path(&from);
                    let to = self.local_path(&to);
                    fs::copy(&from, to).unwrap_or_else(|error| panic!("{from:?}: {error}"));
                }
                ManualStep::Let { word, on, script } => {
                    let value = self.run(&on, &script).trim().to_owned();
                    assert!(!value.is_empty(), "{word} is nothing: {script}");
                    self.substitutions.push((word, value));
                }
            }
        }
        printed
    }
}

fn read_page(page: &str) -> String {
    let file = super::manual_root().join("daemon/docs").join(page);
    fs::read_to_string(file).expect("the page is there")
}

impl Drop for ManualRunner {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.workstation);
    }
}

/// Creates a checkout with built programs on the machine, and installs the programs.
fn check_out(machine: &Machine) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let target = machine.path(CHECKOUT).join("target/release");
    fs::create_dir_all(&target).expect("a new folder");
    let copy = |from: &Path, to: PathBuf| {
        let mut copy = Command::new("cp");
        run(copy.args(["--recursive", "--remove-destination"]).arg(from).arg(to), "").ok();
    };
    copy(&root.join("etc"), machine.path(CHECKOUT).join("etc"));
    for program in ["tiebeamd", "tiebeam"] {
        copy(&profile_folder().join(program), target.join(program));
        copy(&profile_folder().join(program), machine.path("usr/bin").join(program));
    }
}

/// Runs the pages' commands on `count` machines, which are either bare or already a cluster.
fn run_pages(count: u8, is_cluster: bool, pages: &[&str]) {
    let _turn = lock_machines();
    let Some(net) = TestNetwork::new("manual", count) else { return };
    let booted = match is_cluster {
        true => Machine::boot_cluster(&net, count.into(), ""),
        false => Machine::boot_bare(&net, count.into(), &[]),
    };
    let machines = match booted {
        Ok(machines) => machines,
        Err(reason) => return not_run("manual", &reason),
    };
    machines.iter().for_each(check_out);
    let mut world = ManualRunner::new(machines, net);
    if is_cluster {
        let ca = world.machine("n11").path(DATA).join("keys/ca.crt");
        fs::copy(ca, world.workstation.join("ca.crt")).expect("it can be copied");
    }
    pages.iter().for_each(|page| drop(world.run_text(page, &read_page(page))));
}

#[test]
fn the_commands_of_the_operating_page_succeed() {
    run_pages(4, false, &["operating.md"]);
}

#[test]
fn the_commands_of_the_troubleshooting_page_succeed() {
    run_pages(3, true, &["troubleshooting.md"]);
}

#[test]
fn the_commands_of_the_security_and_monitoring_pages_succeed() {
    run_pages(1, true, &["access.md", "security.md", "monitoring.md"]);
}

#[test]
fn the_commands_of_the_proxies_page_succeed() {
    run_pages(1, true, &["proxies.md"]);
}

#[test]
fn page_directives_are_parsed_into_steps() {
    let text = "<!-- on n11: true -->\n- x\n  <!-- on n11 n12 -->\n  ```sh\n  a \\\n    b\n  ```\n\
                <!-- copy n11:/a n12:/b -->\n```\nnot this\n```\n<!-- let ID on n12: id -->\n";
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let expected = [
        ManualStep::Run { on: names(&["n11"]), script: "true".to_owned() },
        ManualStep::Run { on: names(&["n11", "n12"]), script: "a \\\nb\n".to_owned() },
        ManualStep::Copy { from: "n11:/a".to_owned(), to: "n12:/b".to_owned() },
        ManualStep::Let { word: "ID".to_owned(), on: "n12".to_owned(), script: "id".to_owned() },
    ];
    assert_eq!(parse_steps(text).expect("all are run"), expected);
    assert_eq!(parse_steps("text\n```sh\nls\n```\n"), Err(2));
}
