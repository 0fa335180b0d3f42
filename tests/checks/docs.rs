//! Checks the documentation: links resolve, named files exist, and tables match the code.
//!
//! Reads the main Markdown files, the limits of `tiebeam-proto`, and `/metrics` of a running node.
//! The meaning of the prose is not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam_core::config::sections::{SECTIONS, sections_allowing_rollback};
use tiebeam_proto::limits;
use tiebeam_tests::{Options, TestNode};

const BUILT_IN_JOBS: &str = "daemon/docs/built-in-jobs.md";
const LIMITS: &str = "daemon/docs/limits.md";
const MONITORING: &str = "daemon/docs/monitoring.md";
const OUTSIDE_DOCS: [&str; 7] = [
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "client/README.md",
    "client/python/README.md",
    "tests/README.md",
];
/// The top-level directories. A code span that starts with one of them is treated as a path.
const FOLDERS: [&str; 5] = ["client", "daemon", "etc", "proto", "tests"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file relative to the repository root.
fn read(path: &str) -> String {
    tiebeam_tests::node::read(&root().join(path))
}

/// All pages, relative to the repository root.
fn documents() -> Vec<String> {
    let entries = std::fs::read_dir(root().join("daemon/docs")).expect("the manual").flatten();
    let paths = entries.map(|entry| format!("daemon/docs/{}", entry.file_name().display()));
    paths.filter(|path| path.ends_with(".md")).chain(OUTSIDE_DOCS.map(str::to_owned)).collect()
}

/// The lines outside fenced blocks, with their numbers.
fn prose(text: &str) -> Vec<(usize, &str)> {
    let mut fenced = false;
    let mut lines = Vec::new();
    for (at, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        } else if !fenced {
            lines.push((at + 1, line));
        }
    }
    lines
}

/// The contents of fenced blocks in this language.
fn fenced(text: &str, language: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut block: Option<(bool, String)> = None;
    for line in text.lines() {
        match (line.trim_start().strip_prefix("```"), &mut block) {
            (Some(_), Some(_)) => {
                blocks.extend(block.take().filter(|(wanted, _)| *wanted).map(|(_, text)| text));
            }
            (Some(found), None) => block = Some((found == language, String::new())),
            (None, Some((_, text))) => {
                text.push_str(line);
                text.push('\n');
            }
            (None, None) => {}
        }
    }
    blocks
}

/// The commands of a document's `sh` blocks: lines that begin with `$ `, without it.
fn commands(text: &str) -> Vec<String> {
    let blocks = fenced(text, "sh");
    let lines = blocks.iter().flat_map(|block| block.lines());
    lines.filter_map(|line| line.trim_start().strip_prefix("$ ")).map(str::to_owned).collect()
}

/// The contents of a line's code spans.
fn code_spans(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// The targets of `[text](target)`.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target)
}

/// The anchors generated from a document's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).into_iter().filter(|(_, line)| line.starts_with('#'));
    let anchor = |line: &str| -> String {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let allowed = title.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        allowed.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(|(_, line)| anchor(line)).collect()
}

fn is_valid_link(document: &str, target: &str) -> bool {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let folder = Path::new(document).parent().unwrap_or(Path::new(""));
    let file = if path.is_empty() { Path::new(document).to_owned() } else { folder.join(path) };
    let file = root().join(file);
    if anchor.is_empty() {
        return file.exists();
    }
    std::fs::read_to_string(file).is_ok_and(|text| anchors(&text).contains(anchor))
}

/// Headings that repeat an earlier one, with their line numbers. They indicate a duplicated
/// section.
fn duplicate_headings(text: &str) -> Vec<(usize, &str)> {
    let mut seen = BTreeSet::new();
    let headings = prose(text).into_iter().filter(|(_, line)| line.starts_with('#'));
    headings.filter(|(_, line)| !seen.insert(*line)).collect()
}

#[test]
fn no_document_has_a_duplicate_heading() {
    let twice = documents().into_iter().flat_map(|document| {
        let text = read(&document);
        let found = duplicate_headings(&text).into_iter();
        found.map(|(at, line)| format!("{document}:{at} {line}")).collect::<Vec<_>>()
    });
    assert_eq!(twice.collect::<Vec<_>>(), Vec::<String>::new());
}

#[test]
fn relative_links_resolve() {
    let mut dead = Vec::new();
    for document in &documents() {
        let text = read(document);
        for (at, line) in prose(&text) {
            let inside = links(line).filter(|target| !target.contains("://"));
            let lost = inside.filter(|target| !is_valid_link(document, target));
            dead.extend(lost.map(|target| format!("{document}:{at} {target}")));
        }
    }
    assert!(dead.is_empty(), "links that lead nowhere:\n  {}", dead.join("\n  "));
}

#[test]
fn files_that_the_documents_name_exist() {
    let mut missing = Vec::new();
    for document in &documents() {
        for (at, line) in prose(&read(document)) {
            for name in code_spans(line) {
                let simple = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
                let ours = name.split('/').next().is_some_and(|first| FOLDERS.contains(&first));
                let path = name.ends_with(".rs") || (ours && name.contains('/'));
                if path && name.chars().all(simple) && !root().join(name).exists() {
                    missing.push(format!("{document}:{at} {name}"));
                }
            }
        }
    }
    assert!(missing.is_empty(), "files that are not there:\n  {}", missing.join("\n  "));
}

#[test]
fn the_example_job_is_the_one_in_the_daemon() {
    let example = fenced(&read(BUILT_IN_JOBS), "rust");
    assert_eq!(example, [read("daemon/jobs/src/users/group_create.rs")]);
}

/// The rows of the table whose header starts with `first_cell`, with backticks removed.
fn table(text: &str, first_cell: &str) -> Vec<Vec<String>> {
    let head = format!("| {first_cell} |");
    let rows = text.lines().skip_while(|line| !line.starts_with(&head)).skip(2);
    let cells = |line: &str| -> Vec<String> {
        line.trim_matches('|').split('|').map(|cell| cell.trim().replace('`', "")).collect()
    };
    rows.take_while(|line| line.starts_with('|')).map(cells).collect()
}

fn format_bytes(count: usize) -> String {
    match count {
        _ if count.is_multiple_of(1 << 20) => format!("{} MiB", count >> 20),
        _ if count.is_multiple_of(1 << 10) => format!("{} KiB", count >> 10),
        _ => count.to_string(),
    }
}

fn format_seconds(time: Duration) -> String {
    format!("{} s", time.as_secs())
}

/// Every constant of `proto/src/limits.rs`, as the table shows it.
fn limits() -> BTreeMap<&'static str, String> {
    let (value, tree, depth) = limits::CONFIG_LIMITS;
    let (longest, default) = limits::WAIT_SECONDS;
    let both = |(user, all)| format!("{}, {}", format_bytes(user), format_bytes(all));
    BTreeMap::from([
        ("BODY_BYTES_MAX", format_bytes(limits::BODY_BYTES_MAX)),
        ("NESTING_MAX", limits::NESTING_MAX.to_string()),
        ("READ_OUTPUT_KEPT_MAX", format_bytes(limits::READ_OUTPUT_KEPT_MAX)),
        ("REFUSED_PARAMETER_BYTES_MAX", format_bytes(limits::REFUSED_PARAMETER_BYTES_MAX)),
        ("CALL_BYTES_MAX", format_bytes(limits::CALL_BYTES_MAX)),
        ("CALL_BYTES_UNVERIFIED", format_bytes(limits::CALL_BYTES_UNVERIFIED)),
        ("VALUES_MAX", limits::VALUES_MAX.to_string()),
        ("CALL_VALUES_MAX", limits::CALL_VALUES_MAX.to_string()),
        ("BATCH_MAX", limits::BATCH_MAX.to_string()),
        ("BODY_BYTES_BEFORE_LOGIN", format_bytes(limits::BODY_BYTES_BEFORE_LOGIN)),
        ("OIDC_BODY_BYTES_MAX", format_bytes(limits::OIDC_BODY_BYTES_MAX)),
        ("HEAD_READ", format_seconds(limits::HEAD_READ)),
        ("BODY_READ", format_seconds(limits::BODY_READ)),
        ("IDLE", format_seconds(limits::IDLE)),
        ("HANDSHAKE", format_seconds(limits::HANDSHAKE)),
        ("CONNECTIONS_MAX", limits::CONNECTIONS_MAX.to_string()),
        ("HANDSHAKES_MAX", limits::HANDSHAKES_MAX.to_string()),
        ("HANDSHAKES_PER_SOURCE_MAX", limits::HANDSHAKES_PER_SOURCE_MAX.to_string()),
        ("BODIES_BYTES_MAX", format_bytes(limits::BODIES_BYTES_MAX)),
        ("WAITING_PER_USER_MAX", limits::WAITING_PER_USER_MAX.to_string()),
        ("WAITING_PER_NODE_MAX", limits::WAITING_PER_NODE_MAX.to_string()),
        ("WATCHERS_MAX", limits::WATCHERS_MAX.to_string()),
        ("WATCHERS_RESERVE", limits::WATCHERS_RESERVE.to_string()),
        ("SESSIONS_MAX", format!("{}, {}", limits::SESSIONS_MAX.0, limits::SESSIONS_MAX.1)),
        ("LOCK_VALUE_BYTES_MAX", format_bytes(limits::LOCK_VALUE_BYTES_MAX)),
        ("SMALL_LOCK_VALUE_BYTES", format_bytes(limits::SMALL_LOCK_VALUE_BYTES)),
        ("LOCK_TTL_S", format!("{}, {}", limits::LOCK_TTL_S.0, limits::LOCK_TTL_S.1)),
        ("TXN_OPERATIONS_MAX", limits::TXN_OPERATIONS_MAX.to_string()),
        ("LOCK_BYTES_MAX", both(limits::LOCK_BYTES_MAX)),
        ("VALUES_PATHS_MAX", limits::VALUES_PATHS_MAX.to_string()),
        ("CHANGE_PATHS_MAX", limits::CHANGE_PATHS_MAX.to_string()),
        ("WAIT_SECONDS", format!("{longest}, {default}")),
        ("REQUEST_ID_CHARS_MAX", limits::REQUEST_ID_CHARS_MAX.to_string()),
        ("REASON_BYTES_MAX", format_bytes(limits::REASON_BYTES_MAX)),
        ("HOLD_WHY_BYTES_MAX", format_bytes(limits::HOLD_WHY_BYTES_MAX)),
        ("HEADER_BYTES_MAX", format_bytes(limits::HEADER_BYTES_MAX)),
        ("REQUEST_IDS_MAX", limits::REQUEST_IDS_MAX.to_string()),
        ("REQUEST_ID_AGE_US", format!("{} h", limits::REQUEST_ID_AGE_US / 3_600_000_000)),
        ("LIVE_JOBS_MAX", limits::LIVE_JOBS_MAX.to_string()),
        ("REPLANS_MAX", limits::REPLANS_MAX.to_string()),
        ("EVENTS_MAX", limits::EVENTS_MAX.to_string()),
        ("CONFIG_RESERVE_BYTES", format_bytes(limits::CONFIG_RESERVE_BYTES)),
        ("CONFIG_UNDO_RESERVE_BYTES", format_bytes(limits::CONFIG_UNDO_RESERVE_BYTES)),
        ("APP_VALUE_BYTES_MAX", format_bytes(limits::APP_VALUE_BYTES_MAX)),
        ("VALUE_PATH_BYTES_MAX", format_bytes(limits::VALUE_PATH_BYTES_MAX)),
        ("SMALL_CALL_BYTES", format_bytes(limits::SMALL_CALL_BYTES)),
        ("OPEN_CALLS_BYTES_MAX", both(limits::OPEN_CALLS_BYTES_MAX)),
        ("WAITING_JOBS_BYTES_MAX", both(limits::WAITING_JOBS_BYTES_MAX)),
        ("READ_PARAMETERS_BYTES_PER_HOUR", format_bytes(limits::READ_PARAMETERS_BYTES_PER_HOUR)),
        ("PERMITS_BYTES_MAX", format_bytes(limits::PERMITS_BYTES_MAX)),
        ("RECORDS_READ_MAX", limits::RECORDS_READ_MAX.to_string()),
        ("CHANGES_SCANNED_MAX", limits::CHANGES_SCANNED_MAX.to_string()),
        ("PROBE_MAX_AGE_S_MAX", limits::PROBE_MAX_AGE_S_MAX.to_string()),
        ("PROBE_TIMEOUT_S_MAX", limits::PROBE_TIMEOUT_S_MAX.to_string()),
        ("SMALL_CONFIG_BYTES", format_bytes(limits::SMALL_CONFIG_BYTES)),
        ("CONFIG_VALUES_MAX", limits::CONFIG_VALUES_MAX.to_string()),
        ("VALUES_BYTES_MAX", format_bytes(limits::VALUES_BYTES_MAX)),
        ("DIFF_BYTES_MAX", format_bytes(limits::DIFF_BYTES_MAX)),
        ("KEPT_SECRETS_BYTES_MAX", format_bytes(limits::KEPT_SECRETS_BYTES_MAX)),
        ("CONFIG_LIMITS", format!("{}, {}, {depth}", format_bytes(value), format_bytes(tree))),
    ])
}

#[test]
fn the_table_of_limits_matches_the_code() {
    let limits = limits();
    let source = read("proto/src/limits.rs");
    let declared = source.lines().filter_map(|line| line.strip_prefix("pub const "));
    let declared: BTreeSet<&str> = declared.filter_map(|rest| rest.split(':').next()).collect();
    let known: BTreeSet<&str> = limits.keys().copied().collect();
    assert_eq!(known, declared, "the list in this test is not that of proto/src/limits.rs");
    // A hidden comment after each value names its constant.
    let page = read(LIMITS);
    for (name, value) in limits {
        let end = format!("<!--{name}--> |");
        let rows = page.lines().filter_map(|line| line.strip_suffix(&end));
        let written = Vec::from_iter(rows.filter_map(|row| row.rsplit("| ").next()));
        assert_eq!(written.join(", "), value, "{name} in {LIMITS}");
    }
}

#[test]
fn the_table_of_undo_has_every_section() {
    let rows = table(&read("daemon/docs/configuration.md"), "section");
    let written = BTreeSet::from_iter(rows.iter().flat_map(|row| row[0].split(", ")));
    assert_eq!(written, SECTIONS.iter().map(|section| section.name).collect());
    let restored = BTreeSet::from_iter(rows[0][0].split(", "));
    assert_eq!(restored, sections_allowing_rollback().map(|(name, _)| name).collect());
}

#[test]
fn the_manual_has_an_index_and_no_link_out_of_its_directory() {
    let index = read("daemon/docs/SUMMARY.md");
    for document in documents() {
        let Some(page) = document.strip_prefix("daemon/docs/") else { continue };
        assert!(page == "SUMMARY.md" || index.contains(&format!("({page})")), "{page}");
        assert!(!read(&document).contains("](../"), "{page}: the package and the site lack it");
    }
}

#[test]
fn the_readme_links_every_page() {
    let readme = read("README.md");
    for page in documents().iter().filter(|page| *page != "README.md") {
        assert!(readme.contains(&format!("({page})")), "{page}");
    }
}

#[test]
fn documented_metrics_match_exported_metrics() {
    let node = TestNode::start(Options::default());
    // A labelled counter appears only after its first increment.
    node.output("node_list", serde_json::json!({}));
    let text = node.get(&node.admin(), "/metrics").text();
    let samples = text.lines().filter(|line| line.starts_with("tiebeam_"));
    let shown: BTreeSet<String> =
        samples.filter_map(|line| line.split(['{', ' ']).next()).map(str::to_owned).collect();
    let rows = table(&read(MONITORING), "metric");
    let written =
        BTreeSet::from_iter(rows.iter().flat_map(|row| row[0].split(", ").map(str::to_owned)));
    assert_eq!(written, shown, "left: {MONITORING}, right: /metrics");
}

#[test]
fn commands_are_found_in_sh_blocks_alone() {
    let text = "```sh\n$ one\nits output\n$ two --flag\n```\n```\n$ not this\n```\n$ nor this\n";
    assert_eq!(commands(text), ["one", "two --flag"]);
}
