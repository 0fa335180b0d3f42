//! Normalises the argument list before clap parses it.
//!
//! Handles three cases that clap cannot express. The program acts as `tiebeam exec` if it is
//! invoked as `confd_client`. A job name may replace the subcommand (`tiebeam node_list`). After
//! `exec` and `start`, options may appear between the words of inline YAML (`-j` at any position).
//!
//! For `exec` and `start`, this module therefore moves the options to the front, and puts the other
//! words after a `--`. A word right after `name:` is always a value, unless it is `-j` or `--json`.
//! If a value opens brackets or quotes, every word inside them belongs to that value: `argv:
//! [/bin/sh, -c, date]`.

use super::job_flags;
use super::job_params::{ends_in_unclosed_value, is_bare_word, is_param_key};
use super::job_words::{SHOW_VERBS, synonym};
use crate::cli::output::cli_error::CliError;
use std::ffi::OsString;
use std::path::Path;
use tiebeam_proto::nearest::nearest;

/// The subcommands that take job parameters as `name: value` words.
const INLINE_COMMANDS: [&str; 2] = ["exec", "start"];
const COMMANDS_WITH_JOBS: [&str; 7] =
    ["approve", "bucket", "cluster", "file", "plugin", "render", "template"];
const LOCK_VERBS: [&str; 5] = ["break", "holders", "list", "ls", "release"];
/// The name under which the program behaves as `exec`.
pub const CONFD_CLIENT: &str = "confd_client";

/// Rewrites the arguments into the form that clap parses.
///
/// # Errors
/// An argument is not valid UTF-8.
pub fn normalise_arguments(
    arguments: impl IntoIterator<Item = OsString>,
    root: &clap::Command,
) -> Result<Vec<String>, CliError> {
    let mut words = Vec::new();
    for argument in arguments {
        let word = argument.into_string().map_err(|bad| {
            CliError::usage(format!("the argument {:?} is no UTF-8", bad.to_string_lossy()))
        })?;
        words.push(word);
    }
    let program = words.first().map(|name| Path::new(name).file_name().unwrap_or_default());
    if program.is_some_and(|name| name == CONFD_CLIENT) {
        words.insert(1, "exec".to_owned());
    }
    let Some(at) = subcommand_index(&words, root) else { return Ok(words) };
    if let Some((group, verb)) = root.find_subcommand(&words[at]).zip(words.get_mut(at + 1))
        && let Some(other) = synonym(verb).filter(|other| group.find_subcommand(other).is_some())
        && group.find_subcommand(&verb).is_none()
    {
        other.clone_into(verb);
    }
    if let Some([noun, verb]) = words.get_mut(at..at + 2)
        && noun == "config"
        && SHOW_VERBS.iter().chain(&["list", "ls"]).any(|it| it == verb)
    {
        "get".clone_into(verb);
    }
    name_planned_value(&mut words, at);
    join_noun_and_verb(&mut words, at, root);
    // Every job name contains an underscore, and no command name does.
    let is_job = |word: &String| word.contains('_') && root.find_subcommand(word).is_none();
    if words.get(at).is_some_and(is_job) {
        words.insert(at, "exec".to_owned());
    }
    let rest = words.split_off(at + 1);
    let command = words.last().and_then(|name| root.find_subcommand(name));
    let Some(command) = command.filter(|command| INLINE_COMMANDS.contains(&command.get_name()))
    else {
        match command.filter(|command| ["plan", "apply"].contains(&command.get_name())) {
            Some(command) => words.extend(wrap_unknown_flags(rest, &[root, command])),
            None => words.extend(rest),
        }
        return Ok(words);
    };
    let (options, inline) = split_options_from_params(rest, &[root, command]);
    let is_help = |word: &String| word == "--help" || word == "-h";
    if inline.first().is_some_and(|job| job.contains('_') || inline.len() > 1)
        && options.iter().any(is_help)
    {
        words.truncate(at);
        words.push("help".to_owned());
        words.extend(inline.into_iter().take_while(|word| is_bare_word(word)));
        words.extend(keep_only_global_options(
            options.into_iter().filter(|word| !is_help(word)),
            root,
        ));
        return Ok(words);
    }
    words.extend(options);
    words.push("--".to_owned());
    words.extend(inline);
    Ok(words)
}

/// In `plan config set PATH '{port: 443}'` the map is the value, as it is without `plan`.
fn name_planned_value(words: &mut Vec<String>, at: usize) {
    if let Some([plan, noun, verb, path, value]) = words.get(at..at + 5)
        && [plan, noun, verb] == ["plan", "config", "set"]
        && path.split('/').next() == Some("app")
        && value.starts_with('{')
    {
        words.insert(at + 4, "value:".to_owned());
    }
}

/// Turns `node list` into `node_list`. A mistyped command is left to clap, which suggests one.
fn join_noun_and_verb(words: &mut Vec<String>, at: usize, root: &clap::Command) {
    let Some([noun, verb]) = words.get(at..at + 2) else { return };
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_lowercase())
            && word.chars().all(|c| c.is_ascii_lowercase() || c == '_' || c == '-')
    };
    let commands = root.get_subcommands().map(clap::Command::get_name);
    // Decide whether the first word is a subcommand, possibly mistyped, and must be left to clap. A
    // word that is only a prefix of a subcommand, such as `device` of `devices`, does not count.
    // Such a word may begin a job name: `device status` means the job `device_status`.
    let is_command = nearest(noun, commands)
        .is_some_and(|command| command == noun || !command.starts_with(noun.as_str()));
    // The jobs `approval_…` are no typing errors of `approve`.
    let is_command = is_command && noun != "approval";
    // Without a command to run, `lock list` names a job.
    let is_lock_job =
        noun == "lock" && LOCK_VERBS.contains(&&**verb) && !words.iter().any(|word| word == "--");
    // For the commands in `COMMANDS_WITH_JOBS`, a verb that is not a subcommand names a job. For
    // example, `bucket add` runs the job `bucket_add`.
    let group = root.find_subcommand(noun).filter(|_| COMMANDS_WITH_JOBS.contains(&noun.as_str()));
    // A site may have had a plug-in `render` before there was such a command.
    let group = group.filter(|_| noun != "render" || !Path::new(verb).is_file());
    let is_job_verb = is_lock_job
        || group.is_some_and(|group| verb != "help" && group.find_subcommand(verb).is_none());
    let has_digits = is_job_verb
        && verb.starts_with(char::is_alphabetic)
        && is_word(&verb.replace(char::is_numeric, ""));
    if is_word(noun)
        && !noun.contains('_')
        && (is_word(verb) || has_digits)
        && (!is_command || is_job_verb)
    {
        let name = format!("{noun}_{}", verb.replace('-', "_"));
        words.splice(at..at + 2, [name]);
    }
}

/// Keeps the options that every command takes, with their values.
pub fn keep_only_global_options(
    mut words: impl Iterator<Item = String>,
    root: &clap::Command,
) -> Vec<String> {
    let mut options = Vec::new();
    while let Some(word) = words.next() {
        match option_arity(&word, &[root]) {
            Some(OptionArity::NextWord) => options.extend([word].into_iter().chain(words.next())),
            Some(_) => options.push(word),
            None => {}
        }
    }
    options
}

/// The index of the subcommand: the first argument that is neither an option nor an option's value.
pub fn subcommand_index(words: &[String], root: &clap::Command) -> Option<usize> {
    let mut at = 1;
    while let Some(word) = words.get(at) {
        if !word.starts_with('-') {
            return Some(at);
        }
        at += match option_arity(word, &[root]) {
            Some(OptionArity::NextWord) => 2,
            _ => 1,
        };
    }
    None
}

enum OptionArity {
    Nothing,
    NextWord,
}

fn wrap_unknown_flags(words: Vec<String>, known: &[&clap::Command]) -> Vec<String> {
    let mut wrapped = Vec::new();
    let mut rest = words.into_iter().peekable();
    while let Some(word) = rest.next_if(|word| word != "--") {
        match option_arity(&word, known) {
            Some(OptionArity::NextWord) => wrapped.extend([word].into_iter().chain(rest.next())),
            None if word.starts_with("--") && !wrapped.is_empty() => {
                wrapped.push(job_flags::wrap(&word, &mut rest, |it| {
                    option_arity(it, known).is_some()
                }));
                let has_value = wrapped.iter().any(|it| !it.starts_with('-') && !is_bare_word(it));
                let stray = rest.next_if(|next| has_value && is_bare_word(next));
                wrapped.extend(stray.map(|word| format!("--param=={word}")));
            }
            _ => wrapped.push(word),
        }
    }
    wrapped.into_iter().chain(rest).collect()
}

fn split_options_from_params(
    rest: Vec<String>,
    known: &[&clap::Command],
) -> (Vec<String>, Vec<String>) {
    let mut options = Vec::new();
    let mut inline = Vec::<String>::new();
    let mut follows_flag = false;
    let mut rest = rest.into_iter().peekable();
    while let Some(word) = rest.next() {
        if word == "--" {
            inline.extend(rest);
            break;
        }
        let is_json = word == "-j" || word == "--json";
        let is_value = ends_in_unclosed_value(&inline)
            || inline.last().is_some_and(|last| is_param_key(last)) && !is_json
            || is_dash_o_inside_param_value(&word, &inline);
        // A stray word after a flag's value must not join the value of an earlier `name:`.
        let is_stray = std::mem::take(&mut follows_flag)
            && is_bare_word(&word)
            && !inline.iter().all(|it| is_bare_word(it));
        if is_stray {
            options.push(format!("--param=={word}"));
            continue;
        }
        if is_value || !word.starts_with('-') {
            inline.push(word);
            continue;
        }
        match option_arity(&word, known) {
            Some(OptionArity::NextWord) => {
                options.push(word);
                options.extend(rest.next());
            }
            Some(OptionArity::Nothing) => options.push(word),
            // Before the job's name, clap rejects an unknown option.
            None if inline.is_empty() && !options.iter().any(|it| it == "-c" || it == "--job") => {
                options.push(word)
            }
            None if word.starts_with("--") => {
                follows_flag = true;
                options.push(job_flags::wrap(&word, &mut rest, |it| {
                    option_arity(it, known).is_some()
                }));
            }
            None if inline.is_empty() => options.push(word),
            // `-5` or `-x` is part of a value.
            None => inline.push(word),
        }
    }
    (options, inline)
}

/// Looks up `word` among the known options, and returns whether it consumes the next word.
fn option_arity(word: &str, known: &[&clap::Command]) -> Option<OptionArity> {
    let arguments = || known.iter().flat_map(|command| command.get_arguments());
    let takes = |argument: &clap::Arg, attached: bool| {
        if argument.get_action().takes_values() && !attached {
            OptionArity::NextWord
        } else {
            OptionArity::Nothing
        }
    };
    if let Some(long) = word.strip_prefix("--") {
        let name = long.split('=').next().unwrap_or(long);
        if name == "help" {
            return Some(OptionArity::Nothing);
        }
        let argument = arguments().find(|argument| argument.get_long() == Some(name))?;
        return Some(takes(argument, long.contains('=')));
    }
    let mut letters = word.strip_prefix('-')?.chars();
    let letter = letters.next()?;
    if letter == 'h' && letters.as_str().is_empty() {
        return Some(OptionArity::Nothing);
    }
    let argument = arguments().find(|argument| argument.get_short() == Some(letter))?;
    Some(takes(argument, !letters.as_str().is_empty()))
}

/// Whether `word` begins with `-o` and follows a job parameter. Such a word is part of the
/// parameter's value, because values often hold the options of another program, as in `ssh -o …`.
/// Only the job's declaration can tell that a final `-o FORM` is the option after all.
fn is_dash_o_inside_param_value(word: &str, inline: &[String]) -> bool {
    word.starts_with("-o") && inline.iter().any(|word| is_param_key(word) || word.contains(": "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands;

    fn normalised(line: &str) -> String {
        let words = line.split('|').map(OsString::from);
        normalise_arguments(words, &commands::root_command()).unwrap().join("|")
    }

    #[test]
    fn options_go_in_front_and_words_behind_two_dashes() {
        for (line, means) in [
            ("tiebeam|exec|user_list|-j", "tiebeam|exec|-j|--|user_list"),
            ("tiebeam|exec|x|a:|1|-j|b:|2", "tiebeam|exec|-j|--|x|a:|1|b:|2"),
            ("tiebeam|-j|exec|x|n:|-5", "tiebeam|-j|exec|--|x|n:|-5"),
            ("tiebeam|exec|x|t:|-a|-A|{}", "tiebeam|exec|-A|{}|--|x|t:|-a"),
            (
                "tiebeam|exec|x|a:|--reason|--reason|why",
                "tiebeam|exec|--reason|why|--|x|a:|--reason",
            ),
            ("tiebeam|exec|x|a:|-j", "tiebeam|exec|-j|--|x|a:"),
            (
                "tiebeam|exec|x|argv:|[/bin/sh,|-c,|date -u]|-j",
                "tiebeam|exec|-j|--|x|argv:|[/bin/sh,|-c,|date -u]",
            ),
            ("tiebeam|--url|exec|exec|x", "tiebeam|--url|exec|exec|--|x"),
            ("tiebeam|exec|x|--|-j", "tiebeam|exec|--|x|-j"),
            ("tiebeam|exec|--nonsense|x", "tiebeam|exec|--nonsense|--|x"),
            ("tiebeam|wait|11.2|-j", "tiebeam|wait|11.2|-j"),
            ("tiebeam", "tiebeam"),
            ("tiebeam|a_b|--n|-5|--on|-j", "tiebeam|exec|--param=n -5|--param=on|-j|--|a_b"),
            ("tiebeam|a_b|--on|t:|--x", "tiebeam|exec|--param=on|--|a_b|t:|--x"),
            ("tiebeam|plan|a_b|--n=1|--user|u", "tiebeam|plan|a_b|--param=n=1|--user|u"),
            ("tiebeam|config|list", "tiebeam|config|get"),
            ("tiebeam|node_list|-j", "tiebeam|exec|-j|--|node_list"),
            ("tiebeam|-j|user_info|username:|a", "tiebeam|-j|exec|--|user_info|username:|a"),
            ("tiebeam|__complete|--|x", "tiebeam|__complete|--|x"),
            ("tiebeam|nodelist", "tiebeam|nodelist"),
        ] {
            assert_eq!(normalised(line), means, "{line}");
        }
    }

    #[test]
    fn confd_client_is_exec() {
        for (line, means) in [
            ("/usr/bin/confd_client|-c|db_list|-j", "/usr/bin/confd_client|exec|-c|db_list|-j|--"),
            ("confd_client|-a|{x: 1}|-c|f", "confd_client|exec|-a|{x: 1}|-c|f|--"),
            ("confd_client|db_info|db_name:|X|-j", "confd_client|exec|-j|--|db_info|db_name:|X"),
            ("confd_client|-c|help|-a|f", "confd_client|exec|-c|help|-a|f|--"),
        ] {
            assert_eq!(normalised(line), means, "{line}");
        }
    }
}
