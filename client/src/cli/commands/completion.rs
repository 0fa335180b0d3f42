//! `tiebeam completion`: prints shell completion scripts. A script lists commands and options
//! statically. It fetches jobs and their parameters from the cluster through the hidden command
//! `__complete`.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::commands;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use clap_complete::Shell;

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

/// Each script asks `tiebeam __complete` first. Exit status 0 means that its words are all, and
/// any other that clap's commands and options apply too.
const BASH: &str = r#"
_tiebeam_words() {
    local found line=${COMP_LINE:0:COMP_POINT} words
    COMPREPLY=()
    # COMP_WORDS is split at `:` and `=` too, which would break a URL.
    read -ra words <<<"${line/%:/ :}"
    [[ $line != *' ' ]] || words+=('')
    found=$(command tiebeam __complete --line -- "${words[@]}" 2>/dev/null) ||
        _tiebeam "$@"
    [[ -z $found ]] || mapfile -t -O ${#COMPREPLY[@]} COMPREPLY <<<"$found"
    [[ ${COMPREPLY[0]-} != */ ]] || compopt -o nospace
}
complete -F _tiebeam_words -o bashdefault -o default tiebeam confd_client
"#;

const ZSH: &str = r#"
_tiebeam_words() {
    local -a found folders
    found=(${(f)"$(command tiebeam __complete --line -- "${(@)words[1,CURRENT]}" 2>/dev/null)"})
    local has_more=$?
    folders=(${(M)found:#*/})
    found=(${found:#*/})
    if (($#folders)); then compadd -S '' -- $folders; fi
    if (($#found)); then compadd -- $found; fi
    if ((has_more)); then _tiebeam "$@"; elif ((!$#found && !$#folders)); then _default; fi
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
    command tiebeam __complete --line -- (commandline -opc) "$typed" 2>/dev/null
end
complete -c tiebeam -n "__fish_tiebeam_words >/dev/null" -f
complete -c tiebeam -a "(__fish_tiebeam_words)"
complete -c confd_client -f -a "(__fish_tiebeam_words)"
"#;
