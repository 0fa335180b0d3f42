//! The rules by which typed words name a job and its parameters.
//!
//! Each rule applies only where the exact spelling means nothing, apart from a final `-o FORM`.

use super::job_params::{is_bare_word, parse_inline_params};
use crate::JobDescription;
use crate::cli::output::list_formats::CliOutputFormat;
use clap::ValueEnum;
use serde_json::Value;
use tiebeam_proto::path::escape;

const SYNONYMS: [[&str; 2]; 3] = [["add", "create"], ["remove", "delete"], ["ls", "list"]];
/// The verbs that all mean: print this thing.
pub const SHOW_VERBS: [&str; 3] = ["info", "get", "show"];
/// The string parameters of built-in jobs that can have no space, beside those that end in `name`.
const SINGLE_WORDS: [&str; 13] = [
    "address",
    "credential",
    "device",
    "image",
    "job",
    "profile",
    "program",
    "service",
    "since",
    "snapshot",
    "until",
    "vcenter",
    "zone",
];

/// The other word for the same verb.
pub fn synonym(word: &str) -> Option<&'static str> {
    SYNONYMS.iter().find(|pair| pair.contains(&word))?.iter().copied().find(|it| *it != word)
}

/// The words as one name.
pub fn join(words: &[String]) -> String {
    words.join("_").replace('-', "_")
}

/// The job that the most words name, and the number of those words.
pub fn find_job(words: &[String], jobs: &[String]) -> Option<(String, usize)> {
    (1..=words.len()).rev().find_map(|count| {
        let name = join(&words[..count]);
        let other = Vec::from_iter(name.split('_').map(|it| synonym(it).unwrap_or(it))).join("_");
        let shown = shown_noun(&name).map(|noun| SHOW_VERBS.map(|verb| format!("{noun}_{verb}")));
        let mut names = [name, other].into_iter().chain(shown.into_iter().flatten());
        Some((names.find(|name| jobs.contains(name))?, count))
    })
}

fn shown_noun(name: &str) -> Option<&str> {
    name.rsplit_once('_').filter(|(_, verb)| SHOW_VERBS.contains(verb)).map(|(noun, _)| noun)
}

/// The path of the entry that words such as `template show motd` mean.
pub fn shown_entry(words: &[String]) -> Option<String> {
    let (name, job) = words.split_last()?;
    let job = join(job);
    let noun = shown_noun(&job)?.trim_start_matches("firmware_");
    let kinds = tiebeam_history::timeline::kinds::ALL.iter();
    let kind = kinds.filter(|kind| !kind.section.is_empty()).find(|kind| kind.name == noun)?;
    Some(format!("{}/{}", kind.section, escape(name)))
}

/// The jobs of a noun such as `user` or `remote volume`, also in the plural.
pub fn jobs_of_noun(words: &[String], jobs: &[String]) -> Vec<String> {
    let noun = join(words);
    let starts = [&noun, noun.trim_end_matches('s')].map(|noun| format!("{noun}_"));
    jobs.iter().filter(|job| starts.iter().any(|start| job.starts_with(start))).cloned().collect()
}

/// The JSON Schema of a job's parameters.
pub fn schema(job: &JobDescription) -> &Value {
    job.details.get(9).unwrap_or(&Value::Null)
}

/// The names of a job's parameters, in the order of its declaration if the daemon tells it.
pub fn declared_order(job: &JobDescription) -> Vec<&String> {
    let order = schema(job)["x-order"].as_array();
    let mut names = Vec::from_iter(job.parameters.keys());
    names.sort_by_key(|name| order.and_then(|all| all.iter().position(|it| it == *name)));
    names
}

/// The parameters that bare words stand for: the required ones, or else the first one of a read
/// or of `master_change`. Other jobs that act must not take a stray word as an optional parameter.
pub fn positional(job: &JobDescription) -> Vec<&str> {
    let all = schema(job)["x-order"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let is_required = |name: &&str| {
        job.parameters.get(*name).is_some_and(|it| it.mandatory)
            || schema(job)["properties"][*name]["x-bare"] == true
    };
    match Vec::from_iter(all.clone().filter(is_required)) {
        none if none.is_empty() && (job.kind == "read" || job.name == "master_change") => {
            all.take(1).collect()
        }
        required => required,
    }
}

/// Splits off the leading bare words, each with the name of its parameter.
pub fn name_bare_words<'a>(
    words: &'a [String],
    job: &'a JobDescription,
    flags: &super::job_params::CliJobParamsByName,
) -> (Vec<(&'a str, &'a String)>, &'a [String]) {
    // `username:alice` and `username alice` are slips, and must not become a value.
    let is_slip = |word: &str| match word.split_once(':') {
        Some((name, _)) => job.parameters.contains_key(name),
        None => words.len() > 1 && job.parameters.contains_key(word),
    };
    let bare = words.iter().take_while(|word| is_bare_word(word) && !is_slip(word));
    let open = positional(job).into_iter().filter(|name| !flags.contains_key(*name));
    let named = Vec::from_iter(open.zip(bare));
    let rest = &words[named.len()..];
    (named, rest)
}

/// Splits off a final `-o FORM` that follows a value.
pub fn split_output_option(words: &[String]) -> Option<(&[String], CliOutputFormat)> {
    let (before, form) = match words {
        [before @ .., flag, form] if flag == "-o" => (before, form.as_str()),
        [before @ .., flag] => (before, flag.strip_prefix("-o")?),
        [] => return None,
    };
    let has_value = before.last().is_some_and(|word| !super::job_params::is_param_key(word));
    Some((before, CliOutputFormat::from_str(form, false).ok().filter(|_| has_value)?))
}

/// The last parameter, if it is free text that the words after `before` can belong to.
pub fn last_free_text(words: &[String], before: &[String], job: &JobDescription) -> Option<String> {
    let short = parse_inline_params(before).unwrap_or_default();
    let mut whole = parse_inline_params(words).ok()?.into_iter();
    let (name, _) =
        whole.find(|(name, given)| short.get(name).is_none_or(|it| it.value != given.value))?;
    let declared = &schema(job)["properties"][&name];
    let has = |key: &str| !declared[key].is_null();
    let is_password = has("writeOnly") && !["stdin", "content"].contains(&&*name);
    // A plug-in is the group of its jobs. Its author may give any name to free text.
    let may_be_plugin = job.name.starts_with(&format!("{}_", job.group)) && job.group != "firmware";
    let is_name = !may_be_plugin && (name.ends_with("name") || SINGLE_WORDS.contains(&&*name));
    let has_pattern = has("pattern") && !may_be_plugin;
    let is_text = !has("type") || declared["type"] == "string";
    (is_text && !is_password && !is_name && !has_pattern && !has("enum")).then_some(name)
}
