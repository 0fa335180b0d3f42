//! Checks the layering of imports between a crate's modules.
//!
//! Only top-level modules count, meaning directories and files directly in a crate's `src`. Test
//! code is exempt and may import anything.

use super::rust;
use super::workspace::{self, SourceFile};
use std::collections::{BTreeMap, BTreeSet};

/// The daemon's modules, lowest layer first. Each may import only itself and lower layers.
const DAEMON_LAYERS: [&str; 11] = [
    "local",
    "auth",
    "state",
    "cluster",
    "engine",
    "features",
    "background",
    "pipeline",
    "controllers",
    "service",
    "program",
];
/// The CLI's modules, lowest layer first.
const CLI_LAYERS: [&str; 5] = ["import", "output", "args", "session", "commands"];
/// Two daemon modules that must not import each other.
const INDEPENDENT: [&str; 2] = ["auth", "state"];

/// These groups may import `devices`.
const BUILT_ON_DEVICES: [&str; 2] = ["firmware", "storage"];
/// The module that may import all groups.
const LIST_OF_JOBS: &str = "catalogue";

/// Imports from module to module, each with the files that have it.
type Imports = BTreeMap<(String, String), BTreeSet<String>>;

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("/tests.rs") || path.ends_with("/fixture.rs")
}

/// Collects the imports between the top-level modules under the path `src`.
fn imports(src: &str, files: &[SourceFile]) -> Imports {
    let mut found = Imports::new();
    for file in files.iter().filter(|file| !is_test(&file.path)) {
        let Some(path) = file.path.strip_prefix(src) else { continue };
        let inner = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let module = inner.split('/').next().unwrap_or(inner);
        let depth = inner.split('/').count();
        if ["lib", "main"].contains(&module) {
            continue;
        }
        for other in used_root_names(&rust::without_tests(&file.text), depth) {
            if other != module {
                let pair = (module.to_owned(), other);
                found.entry(pair).or_default().insert(file.path.clone());
            }
        }
    }
    let known: BTreeSet<String> = modules(src, files);
    // A root-level name that is not a module is a re-exported item.
    found.retain(|(_, to), _| known.contains(to));
    found
}

fn modules(src: &str, files: &[SourceFile]) -> BTreeSet<String> {
    let within = files.iter().filter_map(|file| file.path.strip_prefix(src));
    let names = within.map(|path| path.split('/').next().unwrap_or(path).trim_end_matches(".rs"));
    names.filter(|name| !["lib", "main", "tests"].contains(name)).map(str::to_owned).collect()
}

/// The root-level names used by a module that is `depth` levels below the crate root.
fn used_root_names(masked: &str, depth: usize) -> BTreeSet<String> {
    let up = "super::".repeat(depth);
    let mut found = BTreeSet::new();
    for root in ["crate::", up.as_str()] {
        for (at, _) in masked.match_indices(root) {
            let before = masked[..at].chars().next_back();
            if before.is_some_and(|c| c.is_alphanumeric() || "_$:".contains(c)) {
                continue;
            }
            let rest = &masked[at + root.len()..];
            match rest.strip_prefix('{') {
                Some(group) => found.extend(first_segments(group)),
                None => found.extend(first_segment(rest)),
            }
        }
    }
    found
}

/// The first segment of a path.
fn first_segment(path: &str) -> Option<String> {
    let word: String = path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    (!word.is_empty()).then_some(word)
}

/// The first segment of each path in `a::b, c::{d, e}}`, up to the group's closing brace.
fn first_segments(group: &str) -> Vec<String> {
    let mut depth = 0;
    let mut begins = true;
    let mut found = Vec::new();
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => begins = true,
            c if begins && c.is_alphabetic() => {
                found.extend(first_segment(&group[at..]));
                begins = false;
            }
            _ => {}
        }
    }
    found
}

/// Whether a folder of the daemon may import another one.
fn daemon_can_import(from: &str, to: &str) -> bool {
    let layer = |name: &str| DAEMON_LAYERS.iter().position(|folder| *folder == name);
    let are_apart = INDEPENDENT.contains(&from) && INDEPENDENT.contains(&to);
    !are_apart && layer(to).is_some() && layer(to) < layer(from)
}

fn jobs_can_import(from: &str, to: &str) -> bool {
    from == LIST_OF_JOBS
        || (from == "definition" && to != LIST_OF_JOBS)
        || (to == "devices" && BUILT_ON_DEVICES.contains(&from))
        || matches!((from, to), ("database" | "shared", "schedules"))
        || matches!(to, "framework" | "shared")
}

/// The modules that are part of an import cycle.
fn modules_in_cycles(imports: &Imports) -> BTreeSet<String> {
    let reaches = |from: &str| {
        let mut seen = BTreeSet::new();
        let mut waiting = vec![from.to_owned()];
        while let Some(module) = waiting.pop() {
            let next = imports.keys().filter(|(here, _)| *here == module).map(|(_, to)| to.clone());
            waiting.extend(next.filter(|to| seen.insert(to.clone())));
        }
        seen
    };
    let modules: BTreeSet<&String> = imports.keys().map(|(from, _)| from).collect();
    modules.into_iter().filter(|module| reaches(module).contains(*module)).cloned().collect()
}

/// Returns the imports that violate a crate's layering, and prints import statistics.
fn layer_violations(
    src: &str,
    files: &[SourceFile],
    can_import: fn(&str, &str) -> bool,
) -> Vec<String> {
    let imports = imports(src, files);
    let wrong: Vec<String> = imports
        .iter()
        .filter(|((from, to), _)| !can_import(from, to))
        .map(|((from, to), files)| format!("{from} must not import {to}: {files:?}"))
        .collect();
    println!(
        "{src}: {} modules, {} imports between them, {} against the order, {} modules in circles",
        modules(src, files).len(),
        imports.len(),
        wrong.len(),
        modules_in_cycles(&imports).len()
    );
    wrong
}

#[test]
fn modules_import_only_lower_layers() {
    let files = workspace::sources();
    let of_daemon = layer_violations("daemon/src/", &files, daemon_can_import);
    let of_jobs = layer_violations("daemon/jobs/src/", &files, jobs_can_import);
    super::assert_none("imports against the order", [of_daemon, of_jobs].concat());
}

#[test]
fn the_command_line_has_four_folders_without_a_cycle() {
    let within_cli = |file: &SourceFile| SourceFile {
        path: file.path.clone(),
        text: file.text.replace("crate::cli::", "crate::"),
    };
    let sources = workspace::sources();
    let files = sources.iter().filter(|file| file.path != "client/src/cli/mod.rs");
    let files: Vec<SourceFile> = files.map(within_cli).collect();
    assert_eq!(modules("client/src/cli/", &files), CLI_LAYERS.map(str::to_owned).into());
    let may_import = |from: &str, to: &str| {
        let position = |name: &str| CLI_LAYERS.iter().position(|folder| *folder == name);
        position(to) < position(from)
    };
    super::assert_none(
        "imports against the order",
        layer_violations("client/src/cli/", &files, may_import),
    );
}

#[test]
fn every_top_level_daemon_module_has_a_layer() {
    let folders = modules("daemon/src/", &workspace::sources());
    let known = DAEMON_LAYERS.iter().map(|folder| (*folder).to_owned()).collect();
    assert_eq!(folders, known);
}

#[test]
fn layer_violations_are_found_in_every_import_syntax() {
    let file = |path: &str, text: &str| SourceFile { path: path.to_owned(), text: text.to_owned() };
    let rest = [file("x/src/service/mod.rs", ""), file("x/src/local/mod.rs", "")];
    for text in [
        "use crate::service::Node;",
        "use crate::{local::clock, service::{self, Node}};",
        "fn f() { crate::service::run() }",
        "use super::super::service;",
    ] {
        let files =
            [file("x/src/local/disk.rs", text)].into_iter().chain(rest.each_ref().map(copy));
        let found = layer_violations("x/src/", &files.collect::<Vec<_>>(), daemon_can_import);
        assert_eq!(found.len(), 1, "{text}: {found:?}");
    }
    for text in [
        "// use crate::service::Node;",
        "#[cfg(test)]\nmod tests {\n    use crate::service::Node;\n}",
        "use super::clock;\nuse crate::local::{disk, service};",
    ] {
        let files =
            [file("x/src/local/disk.rs", text)].into_iter().chain(rest.each_ref().map(copy));
        let found = layer_violations("x/src/", &files.collect::<Vec<_>>(), daemon_can_import);
        assert!(found.is_empty(), "{text}: {found:?}");
    }
    assert!(!daemon_can_import("auth", "state") && !daemon_can_import("state", "auth"));
    assert!(jobs_can_import("users", "shared") && !jobs_can_import("users", "cluster"));
    assert!(jobs_can_import("catalogue", "users") && !jobs_can_import("shared", "users"));
}

fn copy(file: &SourceFile) -> SourceFile {
    SourceFile { path: file.path.clone(), text: file.text.clone() }
}
