//! Reads `--name value` as a job's parameter `name`.
//!
//! clap parses the line before the job's declaration is known. So each unknown flag travels through
//! it as `--param`, and gets its meaning afterwards.

use super::job_params::{
    CliJobParamsByName, is_bare_word, is_param_key, merge_params, parse_value, parse_word,
};
use super::job_words::find_job;
use crate::JobDescription;
use crate::cli::output::cli_error::CliError;
use tiebeam_proto::nearest::nearest;

/// The parameters of built-in jobs that have the name of one of the command line's own flags. Such
/// a flag often fails before the cluster can be asked for the declaration.
const CLASHES: [(&str, &[&str]); 10] = [
    ("approval_grant", &["plan"]),
    ("approval_reject", &["plan"]),
    ("approval_request", &["plan"]),
    ("cert_update", &["ca", "cert", "key"]),
    ("command_run", &["user"]),
    ("credential_set", &["user"]),
    ("db_create", &["cluster"]),
    ("lock_release", &["reason"]),
    ("remote_volume_add", &["url"]),
    ("template_set", &["user"]),
];

/// Rewrites an unknown flag for clap as `NAME`, `NAME=VALUE` or `NAME WORD`. In the last form the
/// flag may be a switch, and the next word a value of another parameter.
pub fn wrap(
    flag: &str,
    rest: &mut std::iter::Peekable<impl Iterator<Item = String>>,
    is_option: impl Fn(&str) -> bool,
) -> String {
    let is_value = |word: &String| {
        !(flag.contains('=') || word.starts_with("--") || is_option(word) || is_param_key(word))
    };
    let value = rest.next_if(is_value).map(|value| format!(" {value}"));
    format!("--param={}{}", flag.trim_start_matches('-'), value.unwrap_or_default())
}

fn own_flags(root: &clap::Command) -> impl Iterator<Item = &str> {
    let commands = [root].into_iter().chain(root.find_subcommand("exec"));
    commands
        .flat_map(clap::Command::get_arguments)
        .filter(|it| !it.is_hide_set())
        .filter_map(clap::Arg::get_long)
}

/// Each parameter as a flag, or as `name:` if that flag is the command line's own.
pub fn spellings(job: &JobDescription, root: &clap::Command) -> Vec<String> {
    let spell = |name: &String| match name.replace('_', "-") {
        flag if flag != "job" && own_flags(root).any(|own| own == flag) => format!("{name}:"),
        flag => format!("--{flag}"),
    };
    job.parameters.keys().map(spell).collect()
}

fn unknown_flag(flag: &str, job: &JobDescription, root: &clap::Command) -> CliError {
    let spellings = spellings(job, root);
    let known = spellings.iter().filter_map(|it| it.strip_prefix("--")).chain(own_flags(root));
    let hint = match nearest(flag, known) {
        Some(other) => format!("did you mean `--{other}`?"),
        None if spellings.is_empty() => "it takes no parameters".to_owned(),
        None => format!("it takes {}", spellings.join(" ")),
    };
    CliError::usage_with_hint(format!("{} has no parameter `--{flag}`", job.name), hint)
}

/// Returns the parameters, and the words that only seemed to be the value of a switch.
///
/// # Errors
/// A flag is unknown, lacks its value, or is given twice.
pub fn parse(
    flags: &[String],
    job: &JobDescription,
    root: impl Fn() -> clap::Command,
) -> Result<(CliJobParamsByName, Vec<String>), CliError> {
    let mut params = CliJobParamsByName::new();
    let mut spare = Vec::new();
    for given in flags {
        let (flag, value) =
            given.split_once(['=', ' ']).map_or((&**given, None), |it| (it.0, Some(it.1)));
        if let ("", Some(word)) = (flag, value) {
            let hint = "a flag takes one word, so quote a value with spaces";
            return Err(CliError::usage_with_hint(format!("{word:?} is no parameter"), hint));
        }
        let name = flag.replace('-', "_");
        let names = [flag.to_owned(), name.clone(), format!("{name}_s")];
        let found = names.iter().find_map(|name| job.parameters.get_key_value(name));
        let (name, declared) = found.ok_or_else(|| unknown_flag(flag, job, &root()))?;
        let is_switch = declared.types.iter().any(|it| it.starts_with("bool"));
        let is_truth = |word: &str| {
            ["true", "false", "yes", "no", "on", "off"].contains(&&*word.to_lowercase())
        };
        let value = match value {
            Some(word) if !is_switch || is_truth(word) => word,
            Some(word) if given[flag.len()..].starts_with('=') || word.len() < 2 => {
                return Err(CliError::usage(format!(
                    "`--{flag}` takes true or false, or no value"
                )));
            }
            word if is_switch => {
                spare.extend(word.map(str::to_owned));
                "true"
            }
            _ => return Err(CliError::usage(format!("`--{flag}` needs a value"))),
        };
        if declared.types == ["object"]
            && value.contains('=')
            && let Some(serde_json::Value::String(earlier)) = params.get(name).map(|it| &it.value)
        {
            params.insert(name.clone(), parse_value(name, &[format!("{earlier},{value}")])?);
            continue;
        }
        merge_params(&mut params, [(name.clone(), parse_word(name, value, declared)?)].into())?;
    }
    Ok((params, spare))
}

/// A hint for each flag that was probably meant as a parameter. `words` begin with the job.
pub fn clash_hints(words: &[String]) -> Vec<String> {
    let count = words.iter().take_while(|word| is_bare_word(word)).count();
    let job = find_job(&words[..count], &CLASHES.map(|(job, _)| job.to_owned()));
    let found = job.and_then(|(job, _)| CLASHES.into_iter().find(|(name, _)| *name == job));
    let Some((job, names)) = found else { return Vec::new() };
    let is_meant = |name: &&&str| {
        let is_flag = |word: &String| word.split('=').next() == Some(&format!("--{name}"));
        let is_param = |word: &String| {
            word.starts_with(&format!("{name}="))
                || word.replace('"', "").contains(&format!("{name}:"))
        };
        words.iter().any(is_flag) && !words.iter().any(is_param)
    };
    let hint = |name| {
        format!(
            "--{name} is a flag of tiebeam itself; write `{name}: VALUE` for the parameter of {job}"
        )
    };
    names.iter().filter(is_meant).map(hint).collect()
}
