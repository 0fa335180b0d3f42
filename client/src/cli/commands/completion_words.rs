//! `tiebeam __complete`: the words that only the cluster knows.

use super::exec;
use super::subcommand_trait::RunnableSubcommand;
use crate::JobDescription;
use crate::StartOptions;
use crate::cli::args::global_options;
use crate::cli::args::job_params::is_param_key;
use crate::cli::args::job_words;
use crate::cli::args::normalise_argv::keep_only_global_options;
use crate::cli::commands;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use clap::{ArgAction, Args, CommandFactory};
use serde_json::{Value, json};
use tiebeam_history::timeline::kinds;

/// Retry limit for completion, in seconds. It is short because the user is typing.
const RETRY_SECS: u64 = 1;
/// A node that hangs must not freeze the shell.
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(5);

/// Complete jobs, parameters and values
///
/// Called by the completion script. Prints the possible completions of the last word.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "__complete", hide = true)]
pub struct ShellCompletionCandidatesCommand {
    /// The words begin with the program, and not with the job
    #[arg(long)]
    line: bool,
    /// The words so far; the last one is being typed
    #[arg(value_name = "WORD", allow_hyphen_values = true)]
    words: Vec<String>,
}

impl RunnableSubcommand for ShellCompletionCandidatesCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        std::thread::spawn(|| {
            std::thread::sleep(DEADLINE);
            std::process::exit(1);
        });
        let mut words = rejoin_colons(&self.words);
        let is_exec = !self.line || words.is_empty() || words.remove(0).ends_with("confd_client");
        let root = commands::root_command();
        let given = keep_only_global_options(words.iter().cloned(), &root);
        let line = ["tiebeam", "jobs"].map(str::to_owned).into_iter().chain(given);
        if self.line
            && let Ok(matches) = root.clone().try_get_matches_from(line)
        {
            session.options = global_options::GlobalCliOptions::from_matches(&matches);
        }
        session.options.retry_for = session.options.retry_for.min(RETRY_SECS);
        // Right after its colon, bash replaces nothing, and a value needs a space before it.
        let gap = if self.words.last().is_some_and(|word| word == ":") { " " } else { "" };
        words.extend((!gap.is_empty()).then(String::new));
        let words = strip_option_words(words).unwrap_or_default();
        let Some((typed, before)) = words.split_last().filter(|it| !it.0.starts_with('-')) else {
            return Ok(CliExitStatus::Usage);
        };
        let first = before.first().filter(|_| !is_exec);
        let command = first.and_then(|word| root.find_subcommand(word));
        let is_subcommand = |word| command.is_some_and(|it| it.find_subcommand(word).is_some());
        let (found, is_all) = match (command.map(clap::Command::get_name), before) {
            (Some("exec" | "start" | "help" | "plan"), [_, rest @ ..]) => {
                (job_line(session, rest, typed)?, true)
            }
            (Some("config"), [_, verb]) if is_subcommand(verb) && verb != "import" => {
                (paths(session, typed), true)
            }
            (Some("what-happened"), [_]) => (paths(session, typed), true),
            (Some(_), [_, verb, ..]) if is_subcommand(verb) => (Vec::new(), false),
            (None, []) if !is_exec && typed.is_empty() => (Vec::new(), false),
            _ => (
                job_line(session, before, typed)?,
                is_exec || command.is_none() && !before.is_empty() || typed.contains('_'),
            ),
        };
        // A shell would run what a hostile name contains.
        let is_plain =
            |word: &&String| word.chars().all(|c| c.is_alphanumeric() || "_-./:@+,".contains(c));
        let found = found.iter().filter(is_plain).filter(|word| word.starts_with(typed));
        session.print(&found.map(|word| format!("{gap}{word}\n")).collect::<String>())?;
        Ok(if is_all { CliExitStatus::Ok } else { CliExitStatus::Usage })
    }
}

fn job_line(
    session: &mut CliSession,
    before: &[String],
    typed: &str,
) -> Result<Vec<String>, CliError> {
    let client = session.client()?;
    let jobs = client.job_list()?;
    if before.is_empty() {
        return Ok(jobs);
    }
    let Some((name, count)) = job_words::find_job(before, &jobs) else {
        let start = format!("{}_", job_words::join(before));
        return Ok(jobs
            .iter()
            .filter_map(|job| job.strip_prefix(&start))
            .map(str::to_owned)
            .collect());
    };
    let job = client.job_desc(&name)?;
    let given = &before[count..];
    let names = complete_parameters(&job, given, typed);
    let param = match given.last() {
        Some(word) => word.strip_suffix(':'),
        None => job_words::positional(&job).first().copied().filter(|_| names.is_empty()),
    };
    Ok(param.map_or(names, |param| values(session, &job, param, typed)))
}

fn values(session: &mut CliSession, job: &JobDescription, param: &str, typed: &str) -> Vec<String> {
    let schema = &job_words::schema(job)["properties"][param];
    let kind = kinds::ALL.iter().find(|kind| kind.is_named_by(&job.name, param));
    match (param, kind) {
        _ if schema["type"] == "boolean" => vec!["true".into(), "false".into()],
        _ if schema["enum"].is_array() => names_in(schema["enum"].clone()),
        ("path", _) if job.name.starts_with("config_") => paths(session, typed),
        ("job", _) => job_line(session, &[], typed).unwrap_or_default(),
        ("db_name", _) => names_in(read(session, "db_list", json!({}))),
        ("nodes", _) => names_in(read(session, "node_list", json!({}))),
        ("bucket_name", _) => names_in(read(session, "bucketfs_info", json!({}))["buckets"].take()),
        (_, Some(kind)) => names_in(read(session, "config_get", json!({"path": kind.section}))),
        _ => Vec::new(),
    }
}

/// A failed read completes nothing.
fn read(session: &mut CliSession, job: &str, params: Value) -> Value {
    let client = session.client().ok();
    client.and_then(|it| it.output(job, params, &StartOptions::volatile()).ok()).unwrap_or_default()
}

fn names_in(value: Value) -> Vec<String> {
    match value {
        Value::Object(map) => map.into_iter().map(|(name, _)| name).collect(),
        list => serde_json::from_value(list).unwrap_or_default(),
    }
}

fn paths(session: &mut CliSession, typed: &str) -> Vec<String> {
    let folder = &typed[..typed.rfind('/').map_or(0, |at| at + 1)];
    let value =
        read(session, "config_get", json!({"path": folder.trim_end_matches('/'), "depth": 1}));
    let children = value.as_object().into_iter().flatten().filter(|(name, _)| !name.contains('/'));
    children
        .map(|(name, child)| format!("{folder}{name}{}", if child.is_object() { "/" } else { "" }))
        .collect()
}

/// Rejoins `name` and `:`, which bash splits into two words.
fn rejoin_colons(words: &[String]) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    for word in words {
        match joined.last_mut() {
            Some(last) if word == ":" => last.push(':'),
            _ => joined.push(word.clone()),
        }
    }
    joined
}

/// Removes options, and returns the job, its parameters and the word being typed. Returns `None` if
/// that word is an option's value.
fn strip_option_words(words: Vec<String>) -> Option<Vec<String>> {
    let known = global_options::GlobalCliOptions::augment_args(exec::ExecJobCommand::command());
    let takes_value = |flag: &str| {
        known.get_arguments().any(|argument| {
            let long =
                argument.get_long().is_some_and(|long| flag.strip_prefix("--") == Some(long));
            let short = argument.get_short().is_some_and(|short| flag == format!("-{short}"));
            (long || short) && matches!(argument.get_action(), ArgAction::Set | ArgAction::Append)
        })
    };
    let (typed, before) = words.split_last()?;
    let mut kept = Vec::new();
    let mut job = None;
    let mut rest = before.iter();
    while let Some(word) = rest.next() {
        if takes_value(word) {
            let value = rest.next()?;
            job = job.or(matches!(word.as_str(), "-c" | "--job").then(|| value.clone()));
        } else if !word.starts_with('-') || ends_with_param_name(&kept) {
            kept.push(word.clone());
        }
    }
    Some(job.into_iter().chain(kept).chain([typed.clone()]).collect())
}

/// Whether the last word is `name:`. The next word is then a value, even if it starts with a minus.
fn ends_with_param_name(words: &[String]) -> bool {
    words.last().is_some_and(|word| is_param_key(word))
}

/// Lists the matching parameters that are not given yet, mandatory ones first. Returns none where a
/// value is expected.
fn complete_parameters(job: &JobDescription, before: &[String], typed: &str) -> Vec<String> {
    if ends_with_param_name(before) {
        return Vec::new();
    }
    let given = |name: &str| before.iter().any(|word| word.strip_suffix(':') == Some(name));
    let unused = job.parameters.iter().filter(|(name, _)| name.starts_with(typed) && !given(name));
    let mut names: Vec<_> = unused.collect();
    names.sort_by_key(|(name, parameter)| (!parameter.mandatory, name.as_str()));
    names.into_iter().map(|(name, _)| format!("{name}:")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Parameter;

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn parameters_are_offered_once_and_not_as_values() {
        let mut job = JobDescription::default();
        for (name, mandatory) in [("username", true), ("userid", true), ("password", false)] {
            job.parameters.insert(name.into(), Parameter { mandatory, ..Parameter::default() });
        }
        assert_eq!(complete_parameters(&job, &[], ""), ["userid:", "username:", "password:"]);
        assert_eq!(complete_parameters(&job, &strings(&["userid:", "5"]), "user"), ["username:"]);
        assert!(complete_parameters(&job, &strings(&["userid:"]), "").is_empty());
        assert_eq!(rejoin_colons(&strings(&["x", "userid", ":", "5"])), ["x", "userid:", "5"]);
    }

    #[test]
    fn options_between_words_are_skipped() {
        for (words, left) in [
            (&["--dry-run", "x", "a:", "-5", "b"][..], Some(&["x", "a:", "-5", "b"][..])),
            (&["--reason", "why", "-j", "x", ""], Some(&["x", ""])),
            (&["-c", "x", "us"], Some(&["x", "us"])),
            (&["--url", "https://a", "x"], Some(&["x"])),
            (&["x", "--reason", "wh"], None),
            (&[], None),
        ] {
            let left = left.map(strings);
            assert_eq!(strip_option_words(strings(words)), left, "{words:?}");
        }
    }
}
