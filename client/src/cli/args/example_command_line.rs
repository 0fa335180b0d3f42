//! Formats a job's example parameters as a command line. The module `job_params` does the reverse.

use super::job_params::{is_bare_word, parse_word};
use super::normalise_argv::normalise_arguments;
use super::{job_flags, job_words};
use crate::job_description::{JobDescription, Parameter};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_proto::shell::{is_shell_safe, shell_quote};

/// Words that YAML reads as a boolean or null.
const YAML_KEYWORDS: [&str; 7] = ["true", "false", "yes", "no", "on", "off", "null"];

/// Returns `tiebeam WORDS name: value …`, quoted for a POSIX shell.
pub fn format_exec_command(words: &str, params: &Value) -> String {
    let mut line = format!("tiebeam {words}");
    for (name, value) in params.as_object().into_iter().flatten() {
        line.push_str(&format!(" {name}: {}", shell_quote(&to_flow_yaml(value))));
    }
    line
}

/// Returns `tiebeam WORDS VALUE --flag VALUE …`, as the guides write a command. A parameter with
/// the name of one of the command line's own flags comes last, as `name: value`.
pub fn format_with_flags(job: &JobDescription, params: &Value, root: &clap::Command) -> String {
    let spellings = BTreeMap::from_iter(job.parameters.keys().zip(job_flags::spellings(job, root)));
    let mut words = Vec::new();
    let bare = job_words::positional(job).into_iter().map_while(|name| {
        let word = to_word(params.get(name)?, &job.parameters[name]);
        (is_bare_word(&word) && !job.parameters.contains_key(&word)).then_some((name, word))
    });
    let (bare_names, bare_words): (Vec<_>, Vec<_>) = bare.unzip();
    words.extend(bare_words);
    let mut last = Vec::new();
    for name in job_words::declared_order(job) {
        let Some(value) = params.get(name).filter(|_| !bare_names.contains(&name.as_str())) else {
            continue;
        };
        let (flag, word) = (spellings[name].clone(), to_word(value, &job.parameters[name]));
        // Only YAML's quotes keep a line break out of the command.
        if !flag.starts_with("--") || word.contains('\n') {
            last.extend([format!("{name}:"), to_flow_yaml(value)]);
        } else if *value == true && job.parameters[name].types == ["boolean"] {
            words.push(flag);
        } else if word.starts_with('-') || word.ends_with(':') {
            words.push(format!("{flag}={word}"));
        } else {
            words.extend([flag, word]);
        }
    }
    let quoted = words.iter().chain(&last).map(|word| format!(" {}", shell_quote(word)));
    format!("tiebeam {}{}", short_spelling(&job.name, root), String::from_iter(quoted))
}

/// A string needs YAML's quotes only if the command line would read it as something else.
fn to_word(value: &Value, declared: &Parameter) -> String {
    let is_plain = |text: &&str| parse_word("", text, declared).is_ok_and(|it| it.value == *value);
    value.as_str().filter(is_plain).map_or_else(|| to_flow_yaml(value), str::to_owned)
}

/// A job keeps its underscores if the words would mean a command, as `config set` does.
pub fn short_spelling(job: &str, root: &clap::Command) -> String {
    let words = ["tiebeam"].into_iter().chain(job.split('_')).map(Into::into);
    let is_job = normalise_arguments(words, root).is_ok_and(|all| all[1] == "exec");
    if is_job { job.replace('_', " ") } else { job.to_owned() }
}

fn to_flow_yaml(value: &Value) -> String {
    match value {
        Value::String(text) => quote_yaml_string(text),
        Value::Array(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(to_flow_yaml)).join(", "))
        }
        Value::Object(map) => {
            let pair = |(key, value): (&String, _)| {
                format!("{}: {}", quote_yaml_string(key), to_flow_yaml(value))
            };
            format!("{{{}}}", Vec::from_iter(map.iter().map(pair)).join(", "))
        }
        scalar => scalar.to_string(),
    }
}

/// Quotes a string unless YAML is sure to read it back as that string.
fn quote_yaml_string(text: &str) -> String {
    // Quantities such as `2w` and `5%` are not numbers.
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_quantity = unit != text && ["%", "m", "w", " GiB"].contains(&unit);
    let is_plain = (is_quantity || text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/'))
        && text.chars().all(|c| c == ' ' || is_shell_safe(c))
        && !text.ends_with([':', ' '])
        && !text.contains(": ")
        && !YAML_KEYWORDS.contains(&text.to_lowercase().as_str());
    if is_plain { text.to_owned() } else { Value::from(text).to_string() }
}
