//! Which folder of a crate may import which.
//!
//! A room is what stands directly in a crate's `src`: a folder, or a file. Test code is exempt: it
//! may put anything together.

use super::rust;
use super::workspace::{self, SourceFile};
use std::collections::{BTreeMap, BTreeSet};

/// The daemon's folders, lowest first: each imports its own files and lower folders.
const DAEMON: [&str; 9] =
    ["home", "auth", "state", "cluster", "engine", "upkeep", "pipeline", "service", "program"];
/// Two of them that do not see each other.
const APART: [&str; 2] = ["auth", "state"];

/// What of the jobs' crate every group may import; a group imports no other group.
const SHARED_BY_JOBS: [&str; 7] = ["batch", "error", "job", "reserved", "run", "select", "world"];
/// What imports all groups.
const LIST_OF_JOBS: &str = "catalogue";

/// Imports from room to room, each with the files that have it.
type Imports = BTreeMap<(String, String), BTreeSet<String>>;

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("/tests.rs") || path.ends_with("/fixture.rs")
}

/// The imports among the rooms of a crate, whose files begin with `src`.
fn imports(src: &str, files: &[SourceFile]) -> Imports {
    let mut found = Imports::new();
    for file in files.iter().filter(|file| !is_test(&file.path)) {
        let Some(path) = file.path.strip_prefix(src) else { continue };
        let module = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let (room, depth) = (module.split('/').next().unwrap_or(module), module.split('/').count());
        if ["lib", "main"].contains(&room) {
            continue;
        }
        for other in named(&rust::without_tests(&file.text), depth) {
            if other != room {
                let pair = (room.to_owned(), other);
                found.entry(pair).or_default().insert(file.path.clone());
            }
        }
    }
    let rooms: BTreeSet<String> = rooms(src, files);
    // What is named at the root and is no room is an item that the root passes on.
    found.retain(|(_, to), _| rooms.contains(to));
    found
}

fn rooms(src: &str, files: &[SourceFile]) -> BTreeSet<String> {
    let within = files.iter().filter_map(|file| file.path.strip_prefix(src));
    let names = within.map(|path| path.split('/').next().unwrap_or(path).trim_end_matches(".rs"));
    names.filter(|name| !["lib", "main", "tests"].contains(name)).map(str::to_owned).collect()
}

/// The names at the crate's root that a module names, which lies `depth` below it.
fn named(masked: &str, depth: usize) -> BTreeSet<String> {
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
                Some(group) => found.extend(heads(group)),
                None => found.extend(word(rest)),
            }
        }
    }
    found
}

/// The first word of a path.
fn word(path: &str) -> Option<String> {
    let word: String = path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    (!word.is_empty()).then_some(word)
}

/// The first word of each path in `a::b, c::{d, e}}`, up to the brace that closes the group.
fn heads(group: &str) -> Vec<String> {
    let (mut depth, mut begins, mut found) = (0, true, Vec::new());
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => begins = true,
            c if begins && c.is_alphabetic() => {
                found.extend(word(&group[at..]));
                begins = false;
            }
            _ => {}
        }
    }
    found
}

/// Whether a folder of the daemon may import another one.
fn daemon_may(from: &str, to: &str) -> bool {
    let place = |name: &str| DAEMON.iter().position(|folder| *folder == name);
    let are_apart = APART.contains(&from) && APART.contains(&to);
    !are_apart && place(to).is_some() && place(to) < place(from)
}

fn jobs_may(from: &str, to: &str) -> bool {
    from == LIST_OF_JOBS || (SHARED_BY_JOBS.contains(&to) && to != LIST_OF_JOBS)
}

/// Rooms from which an import leads back to them.
fn in_circles(imports: &Imports) -> BTreeSet<String> {
    let reaches = |from: &str| {
        let (mut seen, mut waiting) = (BTreeSet::new(), vec![from.to_owned()]);
        while let Some(room) = waiting.pop() {
            let next = imports.keys().filter(|(here, _)| *here == room).map(|(_, to)| to.clone());
            waiting.extend(next.filter(|to| seen.insert(to.clone())));
        }
        seen
    };
    let rooms: BTreeSet<&String> = imports.keys().map(|(from, _)| from).collect();
    rooms.into_iter().filter(|room| reaches(room).contains(*room)).cloned().collect()
}

/// The imports of a crate that its order forbids; prints what the crate looks like.
fn against(src: &str, files: &[SourceFile], may: fn(&str, &str) -> bool) -> Vec<String> {
    let imports = imports(src, files);
    let wrong: Vec<String> = imports
        .iter()
        .filter(|((from, to), _)| !may(from, to))
        .map(|((from, to), files)| format!("{from} must not import {to}: {files:?}"))
        .collect();
    println!(
        "{src}: {} rooms, {} imports between them, {} against the order, {} rooms in circles",
        rooms(src, files).len(),
        imports.len(),
        wrong.len(),
        in_circles(&imports).len()
    );
    wrong
}

#[test]
fn folders_import_lower_ones_only() {
    let files = workspace::sources();
    let of_daemon = against("daemon/src/", &files, daemon_may);
    let of_jobs = against("daemon/jobs/src/", &files, jobs_may);
    super::assert_none("imports against the order", [of_daemon, of_jobs].concat());
}

#[test]
fn no_loose_file_stands_beside_the_daemons_folders() {
    let folders = rooms("daemon/src/", &workspace::sources());
    let known = DAEMON.iter().map(|folder| (*folder).to_owned()).collect();
    assert_eq!(folders, known);
}

#[test]
fn an_import_against_the_order_is_found_however_it_is_written() {
    let file = |path: &str, text: &str| SourceFile { path: path.to_owned(), text: text.to_owned() };
    let rest = [file("x/src/service/mod.rs", ""), file("x/src/home/mod.rs", "")];
    for text in [
        "use crate::service::Node;",
        "use crate::{home::clock, service::{self, Node}};",
        "fn f() { crate::service::run() }",
        "use super::super::service;",
    ] {
        let files = [file("x/src/home/disk.rs", text)].into_iter().chain(rest.each_ref().map(copy));
        let found = against("x/src/", &files.collect::<Vec<_>>(), daemon_may);
        assert_eq!(found.len(), 1, "{text}: {found:?}");
    }
    for text in [
        "// use crate::service::Node;",
        "#[cfg(test)]\nmod tests {\n    use crate::service::Node;\n}",
        "use super::clock;\nuse crate::home::{disk, service};",
    ] {
        let files = [file("x/src/home/disk.rs", text)].into_iter().chain(rest.each_ref().map(copy));
        let found = against("x/src/", &files.collect::<Vec<_>>(), daemon_may);
        assert!(found.is_empty(), "{text}: {found:?}");
    }
    assert!(!daemon_may("auth", "state") && !daemon_may("state", "auth"));
    assert!(jobs_may("users", "select") && !jobs_may("users", "cluster"));
    assert!(jobs_may("catalogue", "users") && !jobs_may("select", "users"));
}

fn copy(file: &SourceFile) -> SourceFile {
    SourceFile { path: file.path.clone(), text: file.text.clone() }
}
