//! `tiebeam completion`: prints shell completion scripts. A script lists commands and options
//! statically. It fetches jobs and their parameters from the cluster through the hidden command
//! `__complete`.

use super::exec;
use super::subcommand_trait::RunnableSubcommand;
use crate::JobDescription;
use crate::cli::args::global_options;
use crate::cli::args::job_params::is_param_key;
use crate::cli::commands;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use clap::{ArgAction, Args, CommandFactory};
use clap_complete::Shell;

/// Retry limit for completion, in seconds. It is short because the user is typing.
const RETRY_SECS: u64 = 1;

/// Print a completion script for a shell
///
///   tiebeam completion bash > /etc/bash_completion.d/tiebeam
///   tiebeam completion zsh > "${fpath[1]}/_tiebeam"
///   tiebeam completion fish > ~/.config/fish/completions/tiebeam.fish
///
/// Job and parameter names are completed too, using the cluster's list.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "completion", verbatim_doc_comment)]
pub struct CompletionScriptCommand {
    /// bash, zsh or fish
    #[arg(value_name = "SHELL", value_enum)]
    shell: CompletionShell,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum CompletionShell {
    Bash,
    Zsh,
    Fish,
}

impl RunnableSubcommand for CompletionScriptCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        session.print(&match self.shell {
            CompletionShell::Bash => completion_script(Shell::Bash),
            CompletionShell::Zsh => completion_script(Shell::Zsh),
            CompletionShell::Fish => completion_script(Shell::Fish),
        })?;
        Ok(CliExitStatus::Ok)
    }
}

/// The completion script for a shell: clap's output for commands and options, followed by the
/// completion of jobs.
pub fn completion_script(shell: Shell) -> String {
    let mut bytes = Vec::new();
    clap_complete::generate(shell, &mut commands::visible_root_command(), "tiebeam", &mut bytes);
    let mut script = String::from_utf8_lossy(&bytes).into_owned();
    if shell == Shell::Zsh {
        // Clap ends its zsh script with a block that calls or registers the completion function
        // `_tiebeam`. Remove that block, because the snippet `ZSH`, which is appended below, has
        // its own version that also completes job names.
        script = script.replacen("#compdef tiebeam\n", "#compdef tiebeam confd_client\n", 1);
        if let Some((functions, _)) = script.rsplit_once("\nif [ \"$funcstack[1]\"") {
            script.truncate(functions.len());
        }
    }
    script.push_str(job_completion_script(shell));
    script
}

/// The part of a shell's script that completes job and parameter names.
pub fn job_completion_script(shell: Shell) -> &'static str {
    match shell {
        Shell::Bash => BASH,
        Shell::Zsh => ZSH,
        Shell::Fish => FISH,
        _ => "",
    }
}

/// Bash completion for the words after `exec`, `start` and `help`. These are jobs and parameters,
/// so the script calls `tiebeam __complete`.
const BASH: &str = r#"
_tiebeam_words() {
    local at word
    case "${COMP_WORDS[0]##*/}" in confd_client) at=0 ;; *) at=-1 ;; esac
    for ((word = 1; at < 0 && word < COMP_CWORD; word++)); do
        case "${COMP_WORDS[word]}" in exec | start | help) at=$word ;; esac
    done
    if ((at < 0)) || [[ ${COMP_WORDS[COMP_CWORD]} == -* ]]; then
        _tiebeam "$@"
        return
    fi
    # Bash splits `name:` into two words; the program puts them together again.
    mapfile -t COMPREPLY < <(
        command tiebeam __complete -- "${COMP_WORDS[@]:at+1:COMP_CWORD-at}" 2>/dev/null
    )
    [[ ${COMPREPLY[0]-} == *: ]] && compopt -o nospace
}
complete -F _tiebeam_words -o bashdefault -o default tiebeam confd_client
"#;

/// Zsh completion for job and parameter names.
const ZSH: &str = r#"
_tiebeam_words() {
    local at=0 word
    [[ ${words[1]:t} == confd_client ]] && at=1
    for ((word = 2; at == 0 && word < CURRENT; word++)); do
        case ${words[word]} in exec | start | help) at=$word ;; esac
    done
    if ((at == 0)) || [[ ${words[CURRENT]} == -* ]]; then
        _tiebeam "$@"
        return
    fi
    local -a found
    found=(${(f)"$(command tiebeam __complete -- "${(@)words[at+1,CURRENT]}" 2>/dev/null)"})
    if (($#found)); then compadd -- $found; else _default; fi
}
if [ "$funcstack[1]" = "_tiebeam" ]; then
    _tiebeam_words "$@"
else
    compdef _tiebeam_words tiebeam confd_client
fi
"#;

/// Fish completion for job and parameter names.
const FISH: &str = r#"
function __fish_tiebeam_words
    set -l typed (commandline -ct)
    set -l words (commandline -opc)
    set -l at
    if test (string replace -r '.*/' '' -- $words[1]) = confd_client
        set at 1
    else if set -l found (contains -i -- exec $words; or contains -i -- start $words; \
            or contains -i -- help $words)
        set at $found
    else
        return
    end
    command tiebeam __complete -- $words[(math $at + 1)..-1] "$typed" 2>/dev/null
end
complete -c tiebeam -n "__fish_tiebeam_using_subcommand exec start help" \
    -f -a "(__fish_tiebeam_words)"
complete -c confd_client -f -a "(__fish_tiebeam_words)"
"#;

/// Complete the words after exec, start or help
///
/// Called by the completion script. Prints the possible completions of the last word.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "__complete", hide = true)]
pub struct ShellCompletionCandidatesCommand {
    /// The words so far; the last one is being typed
    #[arg(value_name = "WORD", allow_hyphen_values = true)]
    words: Vec<String>,
}

impl RunnableSubcommand for ShellCompletionCandidatesCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        session.options.retry_for = session.options.retry_for.min(RETRY_SECS);
        let Some(words) = strip_option_words(rejoin_colons(&self.words)) else {
            return Ok(CliExitStatus::Ok);
        };
        let client = session.client()?;
        let found = match words.as_slice() {
            [] => complete_job_names(&client.job_list()?, ""),
            [typed] => complete_job_names(&client.job_list()?, typed),
            [job, between @ .., typed] => {
                complete_parameters(&client.job_desc(job)?, between, typed)
            }
        };
        session.print(&found.iter().map(|word| format!("{word}\n")).collect::<String>())?;
        Ok(CliExitStatus::Ok)
    }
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

fn complete_job_names(jobs: &[String], typed: &str) -> Vec<String> {
    jobs.iter().filter(|job| job.starts_with(typed)).cloned().collect()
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
