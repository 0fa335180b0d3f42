//! Generates the manual's job reference from the declarations, and checks that the page is current.
//!
//! `UPDATE_GOLDEN=1` writes the page.

use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use tiebeam::JobDescription;
use tiebeam::cli::args::example_command_line::format_with_flags;
use tiebeam::cli::args::normalise_argv::normalise_arguments;
use tiebeam::cli::args::{job_flags, job_params, job_words, param_coercion};
use tiebeam::cli::commands::root_command;
use tiebeam_core::job::declaration::{Declaration, Param, Redaction};
use tiebeam_proto::Kind;

const PAGE: &str = "../daemon/docs/job-reference.md";
const INTRODUCTION: &str = "\
# Job reference

<!-- Generated from the declarations by tests/checks/job_reference.rs. Do not edit. -->

Give the required parameters as bare words and the others as flags, as the page \
[command line](command-line.md) explains, or use the [API](api.md).
`tiebeam help JOB` prints the same text for the version that your cluster runs.

| group | jobs |
|---|---|
";

fn declarations() -> impl Iterator<Item = &'static Declaration> {
    tiebeam_jobs::JOBS.iter().map(|job| &job.declaration)
}

/// Escapes the characters that Markdown would read as markup, except within backticks.
pub(super) fn escape(text: &str) -> String {
    let escape_prose = |(index, piece): (usize, &str)| match index % 2 {
        0 => piece.replace('*', "\\*").replace('<', "\\<"),
        _ => piece.to_owned(),
    };
    Vec::from_iter(text.split('`').enumerate().map(escape_prose)).join("`")
}

fn parameter_row(param: &Param) -> String {
    let mut notes = vec![param.kind.wire_name().replace("object", "any")];
    if param.mandatory {
        notes.push("required".to_owned());
    }
    notes.extend(param.substitutes.iter().map(|other| format!("or `{other}`")));
    if param.secrecy != Redaction::Open {
        notes.push("secret".to_owned());
    }
    let about = escape(param.about).replace('|', "\\|");
    format!("| `{}` | {} | {about} |\n", param.name, notes.join(", "))
}

fn rights(job: &Declaration) -> String {
    if job.everyone {
        return "every user".to_owned();
    }
    let mut holders = Vec::from_iter(job.groups.iter().map(|group| format!("`{group}`")));
    holders.extend(job.self_param.map(|_| "users for themselves".to_owned()));
    let is_owners = tiebeam_jobs::shared::owners::is_owners_job(job);
    holders.extend(is_owners.then(|| "a team's owners".to_owned()));
    holders.extend(job.scope.map(|_| "holders of a permit".to_owned()));
    holders.join(", ")
}

fn describe(job: &Declaration) -> JobDescription {
    JobDescription::from_details(job.name, &job.job_desc_details())
}

fn command_line(job: &Declaration, params: &Value) -> String {
    format_with_flags(&describe(job), params, &root_command())
}

/// The job and the parameters that the command line makes of these words.
fn parse(words: Vec<&str>, job: &JobDescription) -> (String, Value) {
    let root = root_command();
    let mut line = normalise_arguments(words.into_iter().map(Into::into), &root).unwrap();
    if line[1] != "exec" {
        line.insert(1, "exec".to_owned());
    }
    let matches = root.get_matches_from(line);
    let exec = matches.subcommand_matches("exec").unwrap();
    let list = |id| Vec::from_iter(exec.get_many::<String>(id).into_iter().flatten().cloned());
    let (words, mut flags) = (list("words"), list("flags"));
    flags.extend(list("job").iter().map(|name| format!("job={name}")));
    let jobs = Vec::from_iter(declarations().map(|it| it.name.to_owned()));
    let (name, count) = job_words::find_job(&words, &jobs).unwrap();
    let (mut params, spare) = job_flags::parse(&flags, job, root_command).unwrap();
    assert_eq!(spare, [""; 0]);
    let (bare, rest) = job_words::name_bare_words(&words[count..], job, &params);
    for (name, word) in bare {
        let value = job_params::parse_word(name, word, &job.parameters[name]).unwrap();
        params.insert(name.to_owned(), value);
    }
    params.extend(job_params::parse_inline_params(rest).unwrap());
    param_coercion::preserve_declared_strings(&mut params, job);
    (name, param_coercion::coerce_params(params, job).unwrap())
}

fn job_section(job: &Declaration) -> String {
    let effect = match job.kind {
        Kind::Read => "Only reads",
        Kind::Modify => "Changes the cluster's state",
        Kind::Act => "Acts on nodes or devices",
    };
    let mut text = format!("\n### {}\n\n{}.", job.name, escape(job.summary));
    let _ = writeln!(text, " {effect}. Allowed for {}.\n", rights(job));
    let _ = writeln!(text, "{}\n", escape(job.description));
    if !job.params.is_empty() {
        text.push_str("| parameter | type | means |\n|---|---|---|\n");
        text.extend(job.params.iter().map(parameter_row));
        text.push('\n');
    }
    text.push_str("```sh\n");
    for params in job.example_values() {
        let _ = writeln!(text, "{}", command_line(job, &params));
    }
    text + "```\n"
}

fn page() -> String {
    let mut groups: BTreeMap<&str, BTreeMap<&str, &Declaration>> = BTreeMap::new();
    for job in declarations() {
        // Programs read a job's group, so permits keep `devices` on the wire.
        let group = if job.name.starts_with("permit_") { "users" } else { job.group };
        groups.entry(group).or_default().insert(job.name, job);
    }
    let mut text = INTRODUCTION.to_owned();
    for (group, jobs) in &groups {
        let links = Vec::from_iter(jobs.keys().map(|name| format!("[{name}](#{name})")));
        let _ = writeln!(text, "| {group} | {} |", links.join(", "));
    }
    for (group, jobs) in &groups {
        let _ = writeln!(text, "\n## {}{}", group[..1].to_uppercase(), &group[1..]);
        text.extend(jobs.values().map(|job| job_section(job)));
    }
    text
}

pub(super) fn assert_is_current(page: &str, generated: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&file, generated).expect("the page is written");
    }
    let is_current = tiebeam_tests::node::read(&file) == generated;
    assert!(is_current, "{page} is outdated: run this test with UPDATE_GOLDEN=1");
}

#[test]
fn the_page_is_current() {
    assert_is_current(PAGE, &page());
}

#[test]
fn every_example_passes_the_shell_and_the_parser_unchanged() {
    let mut changed = Vec::new();
    for job in declarations() {
        for expected in job.example_values() {
            let line = command_line(job, &expected);
            let script = format!("printf '%s\\0' {line}");
            let printed = Command::new("/bin/sh").args(["-c", &script]).output().expect("a shell");
            let printed = String::from_utf8(printed.stdout).expect("UTF-8");
            let parsed = parse(printed.split_terminator('\0').collect(), &describe(job));
            if parsed != (job.name.to_owned(), expected) {
                changed.push(format!("{line} gives {}", parsed.1));
            }
        }
    }
    assert!(changed.is_empty(), "{}", changed.join("\n"));
}

#[test]
fn no_default_follows_a_bare_semicolon() {
    for job in declarations() {
        for param in job.params {
            let last_clause = param.about.rsplit_once("; ").map(|(_, clause)| clause);
            let is_bare_value = last_clause.is_some_and(|clause| !clause.contains(' '));
            assert!(!is_bare_value, "{} {}: {}", job.name, param.name, param.about);
        }
    }
}
