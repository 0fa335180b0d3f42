//! Style checks as ordinary tests: sizes, import directions, and forgotten files.
//!
//! Only the workspace's own files are read. Checks that rustc and clippy can do (missing docs,
//! unsafe code, banned functions) are left to them.

mod folders;
mod python;
mod rust;
mod workspace;

use std::collections::BTreeSet;
use workspace::{Manifest, SourceFile};

/// Maximum lines in a function, including signature and braces, so that it fits on a screen.
const FUNCTION_LINES_MAX: usize = 70;
/// Maximum lines of code in a file, excluding comments, blank lines and inline tests.
const FILE_LINES_MAX: usize = 500;
/// Maximum characters in a line, so that two files fit side by side.
const COLUMNS_MAX: usize = 100;

/// The workspace crates that each crate may import. A crate without a row fails the check.
const IMPORTS: [(&str, &[&str]); 23] = [
    ("tiebeam-os", &[]),
    ("tiebeam-render", &["tiebeam-proto", "tiebeam-jinja", "tiebeam-os"]),
    ("tiebeam-proto", &[]),
    ("tiebeam-history", &["tiebeam-proto"]),
    ("tiebeam-inventory", &["tiebeam-proto"]),
    ("tiebeam-schema", &[]),
    ("tiebeam-jinja", &[]),
    ("tiebeam-core", &["tiebeam-proto", "tiebeam-schema"]),
    ("tiebeam-replica", &["tiebeam-proto", "tiebeam-core"]),
    ("tiebeam-executor", &["tiebeam-proto", "tiebeam-core"]),
    ("tiebeam-devices", &["tiebeam-proto", "tiebeam-core", "tiebeam-inventory"]),
    ("tiebeam-databases", &["tiebeam-core"]),
    (
        "tiebeam-jobs",
        &[
            "tiebeam-jinja",
            "tiebeam-proto",
            "tiebeam-history",
            "tiebeam-core",
            "tiebeam-devices",
            "tiebeam-databases",
        ],
    ),
    (
        "tiebeamd-postgres",
        &["tiebeam-proto", "tiebeam-core", "tiebeam-databases", "tiebeamd-store"],
    ),
    ("tiebeamd-probe", &["tiebeam-proto", "tiebeam-devices"]),
    ("tiebeamd-front", &["tiebeam-proto", "tiebeam-inventory"]),
    ("tiebeamd-store", &["tiebeam-proto", "tiebeam-history", "tiebeam-os"]),
    ("tiebeamd-host", &["tiebeam-proto", "tiebeam-os", "tiebeam-executor", "tiebeamd-store"]),
    (
        "tiebeamd",
        &[
            "tiebeam-jinja",
            "tiebeam-render",
            "tiebeam-proto",
            "tiebeam-history",
            "tiebeam-core",
            "tiebeam-replica",
            "tiebeam-executor",
            "tiebeam-jobs",
            "tiebeamd-front",
            "tiebeamd-store",
            "tiebeamd-host",
            "tiebeam-devices",
            "tiebeamd-probe",
            "tiebeam-databases",
            "tiebeamd-postgres",
        ],
    ),
    ("tiebeam", &["tiebeam-proto", "tiebeam-history", "tiebeam-inventory", "tiebeam-render"]),
    (TEST_KIT, &[]),
    (
        "tiebeam-sim",
        &[
            "tiebeam-proto",
            "tiebeam-core",
            "tiebeam-replica",
            "tiebeam-executor",
            "tiebeam-devices",
            "tiebeam-databases",
            "tiebeam-jobs",
        ],
    ),
    (
        "tiebeam-tests",
        &[
            "tiebeam-proto",
            "tiebeam-history",
            "tiebeam-inventory",
            "tiebeam-core",
            "tiebeam-replica",
            "tiebeam-executor",
            "tiebeam-devices",
            "tiebeam-databases",
            "tiebeam-jobs",
            "tiebeamd-front",
            "tiebeamd-store",
            "tiebeamd-postgres",
            "tiebeamd-probe",
            "tiebeamd",
            "tiebeam",
            "tiebeam-sim",
            TEST_KIT,
        ],
    ),
];

/// Extra imports allowed in a crate's tests. They let tests verify the daemon's output with the
/// same code that users run.
const TEST_IMPORTS: [(&str, &[&str]); 1] = [("tiebeamd-store", &["tiebeam"])];

/// Every crate may use the test kit as a dev-dependency. Only the test suites may use it as a
/// normal dependency.
const TEST_KIT: &str = "tiebeam-testkit";

/// Crates that do no I/O. They must not depend on any crate in `IMPURE`.
const PURE: [&str; 8] = [
    "tiebeam-jinja",
    "tiebeam-inventory",
    "tiebeam-devices",
    "tiebeam-proto",
    "tiebeam-schema",
    "tiebeam-core",
    "tiebeam-replica",
    "tiebeam-executor",
];
const IMPURE: [&str; 14] = [
    "clap",
    "fs2",
    "getrandom",
    "hyper",
    "nix",
    "rand",
    "reqwest",
    "rustix",
    "rustls",
    "sled",
    "tempfile",
    "tokio",
    "ureq",
    "uuid",
];

/// The declaration that identifies a job's source file. `JOB_REGISTRY` must list each such job.
const JOB_DECLARATION: &str = "static JOB:";
const JOB_REGISTRY: &str = "daemon/jobs/src/catalogue.rs";

fn assert_none(what: &str, found: Vec<String>) {
    assert!(found.is_empty(), "{what}:\n  {}", found.join("\n  "));
}

#[test]
fn functions_and_files_are_short() {
    let mut found = Vec::new();
    for file in workspace::sources() {
        let (functions, lines) = match file.is_python() {
            true => (python::functions(&file.text), python::code_lines(&file.text)),
            false => (rust::functions(&file.text), rust::code_lines(&file.text)),
        };
        let long = functions.into_iter().filter(|(_, lines)| *lines > FUNCTION_LINES_MAX);
        found.extend(long.map(|(name, lines)| format!("{}: {name} has {lines}", file.path)));
        if lines > FILE_LINES_MAX {
            found.push(format!("{} has {lines}", file.path));
        }
    }
    assert_none("too many lines", found);
}

#[test]
fn lines_fit_the_column_limit() {
    let wide = |file: &SourceFile| -> Vec<String> {
        let lines = file.text.lines().enumerate();
        lines
            .filter(|(_, line)| line.chars().count() > COLUMNS_MAX)
            .map(|(at, line)| format!("{}:{} has {}", file.path, at + 1, line.chars().count()))
            .collect()
    };
    assert_none("over 100 columns", workspace::sources().iter().flat_map(wide).collect());
}

#[test]
fn sources_have_no_todo_markers() {
    // The markers are split so that this file does not match them.
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];
    let left = |file: &SourceFile| -> Vec<String> {
        let lines = file.text.lines().enumerate();
        lines
            .filter(|(_, line)| marks.iter().any(|mark| has_word(line, mark)))
            .map(|(at, line)| format!("{}:{} {}", file.path, at + 1, line.trim()))
            .collect()
    };
    assert_none("left for later", workspace::sources().iter().flat_map(left).collect());
}

fn has_word(line: &str, word: &str) -> bool {
    line.split(|c: char| !c.is_alphanumeric() && c != '_').any(|part| part == word)
}

#[test]
fn files_named_in_comments_exist() {
    let sources = workspace::sources();
    let is_there = |name: &str| {
        sources.iter().any(|file| file.path == name || file.path.ends_with(&format!("/{name}")))
    };
    let missing = |file: &SourceFile| -> Vec<String> {
        let comments = file.text.lines().enumerate().filter(|(_, line)| {
            let line = line.trim_start();
            line.starts_with("//") && line.contains(".rs`")
        });
        let named = comments.flat_map(|(at, line)| {
            let words = line.split('`').skip(1).step_by(2).filter(|word| word.ends_with(".rs"));
            words.map(move |word| (at + 1, word))
        });
        let gone = named.filter(|(_, word)| !is_there(word));
        gone.map(|(at, word)| format!("{}:{at} {word}", file.path)).collect()
    };
    assert_none("files that are not there", sources.iter().flat_map(missing).collect());
}

#[test]
fn crate_dependencies_follow_the_layering() {
    let mut wrong = Vec::new();
    for manifest in workspace::manifests() {
        let Some((_, allowed)) = IMPORTS.iter().find(|(name, _)| *name == manifest.name) else {
            wrong.push(format!("{} has no row in IMPORTS", manifest.name));
            continue;
        };
        wrong.extend(wrong_imports(&manifest, allowed));
    }
    assert_none("imports (proto, core, then jobs and replica, then the daemon)", wrong);
}

fn wrong_imports(manifest: &Manifest, allowed: &[&str]) -> Vec<String> {
    let ours = |name: &&String| IMPORTS.iter().any(|(known, _)| known == name);
    let pure = PURE.contains(&manifest.name.as_str());
    let impure = |name: &&String| pure && IMPURE.contains(&name.as_str());
    let depends = &manifest.dependencies;
    let by_tests = &manifest.dev_dependencies;
    let row = TEST_IMPORTS.iter().find(|(name, _)| *name == manifest.name);
    let by_tests_allowed = row.map_or(&[][..], |(_, more)| more);
    let not = |list: &[&str], name: &String| !list.contains(&name.as_str());
    let upwards = depends.iter().filter(ours).filter(|name| not(allowed, name));
    let upwards_by_tests = by_tests.iter().filter(ours).filter(|name| name.as_str() != TEST_KIT);
    let upwards_by_tests =
        upwards_by_tests.filter(|name| not(allowed, name) && not(by_tests_allowed, name));
    upwards
        .chain(upwards_by_tests)
        .chain(depends.iter().chain(by_tests).filter(impure))
        .map(|name| format!("{} must not import {name}", manifest.name))
        .collect()
}

#[test]
fn every_rust_file_is_compiled_by_a_crate() {
    let mut reached = BTreeSet::new();
    let mut roots = Vec::new();
    for manifest in workspace::manifests() {
        for root in manifest.roots() {
            reached.extend(workspace::module_files(&root));
            roots.push(root);
        }
    }
    let sources = workspace::sources();
    let rust = sources.iter().filter(|file| !file.is_python());
    let orphans = rust.filter(|file| !reached.contains(&file.path)).map(|file| file.path.clone());
    assert_none("files that no crate compiles (a forgotten `mod`?)", orphans.collect());
}

#[test]
fn every_job_is_registered_and_lies_in_the_folder_of_its_group() {
    let registry = workspace::read(JOB_REGISTRY);
    let jobs = workspace::sources().into_iter().filter(|file| {
        file.path.starts_with("daemon/jobs/src/") && file.text.contains(JOB_DECLARATION)
    });
    let misplaced = jobs.filter(|file| {
        let group = file.path.rsplit('/').nth(1).unwrap_or_default();
        tiebeam_jobs::find_public_or_internal_job(file.stem()).map_or_else(
            || !registry.contains(&format!("{group}::{}::JOB", file.stem())),
            |job| job.declaration.group != group,
        )
    });
    assert_none("jobs that are not registered", misplaced.map(|file| file.path).collect());
}
