//! The command line `tiebeam`.
//!
//! Each command has its own file, with its arguments (a clap derive, whose doc comments are the
//! manual), its calls to the cluster, and the rendering of the responses. Rendering is a separate
//! function, so that it can be tested against golden files without a network. All standard output
//! goes through [`OutputSettings`], which escapes control characters on a terminal.
//! [`commands::COMMANDS`] is the only list of commands.

// The doc comments of commands are help text, so their brackets are not links.
#![allow(rustdoc::broken_intra_doc_links)]

pub mod args;
pub mod commands;
pub mod import;
pub mod output;
pub mod session;

use args::foreign_words::{self, Meaning};
use args::{global_options, job_flags, job_params, job_words, normalise_argv};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use output::cli_error::CliError;
use output::exit_status::CliExitStatus;
use output::output_settings::{OutputSettings, print_stderr};
use output::{list_formats, progress_bar};
use session::CliSession;
use std::ffi::OsString;
use std::process::ExitCode;
use tiebeam_proto::nearest::nearest;

/// Parses the arguments, runs the command and returns the exit status.
pub fn main() -> ExitCode {
    if tiebeam_render::standalone::is_child() {
        return tiebeam_render::main();
    }
    if let Some(status) = commands::lock::keeper::main() {
        return status;
    }
    // Install rustls's default crypto provider. The call fails only if one is installed already, so
    // the error is ignored.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let status = run(std::env::args_os().collect());
    // A script that works must get no new output.
    if status != ExitCode::SUCCESS || progress_bar::is_stderr_interactive() {
        print_clash_hints();
    }
    status
}

fn print_clash_hints() {
    let words = Vec::from_iter(std::env::args_os().map(|it| it.to_string_lossy().into_owned()));
    let is_json =
        |word: &String| ["-j", "--json", "json", "-ojson", "--output=json"].contains(&&**word);
    let at = normalise_argv::subcommand_index(&words, &commands::root_command());
    let Some(at) = at.filter(|_| !words.iter().any(is_json)) else { return };
    let is_command = ["exec", "start", "plan"].contains(&&*words[at]);
    for hint in job_flags::clash_hints(&words[at + usize::from(is_command)..]) {
        print_hint(&hint);
    }
}

fn run(arguments: Vec<OsString>) -> ExitCode {
    let root = commands::root_command();
    let typed = Vec::from_iter(arguments.iter().map(|it| it.to_string_lossy().into_owned()));
    let arguments = match normalise_argv::normalise_arguments(arguments, &root) {
        Ok(arguments) => arguments,
        Err(failure) => return report_failure(&failure, false),
    };
    let matches = match root.try_get_matches_from(&arguments) {
        Ok(matches) => matches,
        Err(error) => return handle_parse_error(error, &typed, arguments),
    };
    let options = global_options::GlobalCliOptions::from_matches(&matches);
    let json = options.json || options.output == Some(list_formats::CliOutputFormat::Json);
    let mut screen = OutputSettings::for_stdout(json);
    // Apply `--output` here, except for `exec`, `result` and `follow`. Those commands format a
    // job's output themselves.
    if !matches!(matches.subcommand_name(), Some("exec" | "result" | "follow")) {
        screen = screen.with_format(options.output);
    }
    let mut session = CliSession::new(options, screen);
    match commands::dispatch_subcommand(&matches, &mut session) {
        Ok(exit) => {
            session.refresh_node_address_cache();
            exit.into()
        }
        Err(failure) => {
            let json = json || session.options.output == Some(list_formats::CliOutputFormat::Json);
            let (mut failure, mut guess) = (session.add_login_hint(failure), None);
            if let CliError::Call(crate::Error::Rpc(error)) = &mut failure
                && error.code == crate::ErrorCode::UnknownJob
            {
                guess = find_guess(&typed);
                if let Some(Guess::Tip(tip)) = guess {
                    error.hint = Some(tip.to_owned());
                }
            }
            match guess {
                Some(Guess::Line { command, line }) => run_guess(command, line),
                _ => report_failure(&failure, json),
            }
        }
    }
}

enum Guess {
    /// The whole command line, with `command` in place of the foreign words.
    Line {
        command: &'static str,
        line: Vec<String>,
    },
    Tip(&'static str),
}

fn find_guess(typed: &[String]) -> Option<Guess> {
    let at = normalise_argv::subcommand_index(typed, &commands::root_command())?;
    let is_own_name = !typed[0].ends_with(normalise_argv::CONFD_CLIENT);
    Some(match foreign_words::meaning(&typed[at..]).filter(|_| is_own_name)? {
        (Meaning::Tip(tip), _) => Guess::Tip(tip),
        (Meaning::Command(command), count) => {
            let mut line = typed.to_vec();
            line.splice(at..at + count, command.split(' ').map(str::to_owned));
            Guess::Line { command, line }
        }
    })
}

fn run_guess(command: &str, line: Vec<String>) -> ExitCode {
    if progress_bar::is_stderr_interactive() {
        print_hint(&format!("that is `tiebeam {command}`"));
    }
    run(line.into_iter().map(OsString::from).collect())
}

fn print_hint(hint: &str) {
    print_stderr(&format!("  {} {hint}\n", OutputSettings::for_stderr(false).dim("hint")));
}

/// Runs a line that clap does not know as a job, a noun or a foreign word, or else explains it.
fn handle_parse_error(
    mut error: clap::Error,
    typed: &[String],
    arguments: Vec<String>,
) -> ExitCode {
    let root = commands::root_command();
    let line = &arguments[normalise_argv::subcommand_index(&arguments, &root).unwrap_or(0)..];
    let (mut jobs, mut tip) = (Vec::new(), None);
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let known = job_names(&arguments);
            let has_answer = known.is_some();
            jobs = known.unwrap_or_default();
            if line == ["logs"] && progress_bar::is_stderr_interactive() {
                print_hint(foreign_words::LOGS);
            }
            if let Some(arguments) = as_job_or_noun(arguments.clone(), &jobs) {
                return run(arguments.into_iter().map(OsString::from).collect());
            }
            match find_guess(typed) {
                Some(Guess::Line { command, line }) if has_answer => {
                    return run_guess(command, line);
                }
                // Only the cluster knows whether these words are a plug-in's job.
                Some(Guess::Line { command, .. }) => {
                    tip = Some(format!("did you mean `tiebeam {command}`?"))
                }
                Some(Guess::Tip(text)) => tip = Some(text.to_owned()),
                None => {}
            }
        }
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let screen = OutputSettings::for_stdout(false);
            if screen.terminal {
                let help = commands::terminal_help::of_command(line, &screen);
                let _ = std::io::Write::write_all(&mut std::io::stdout(), help.as_bytes());
                return if error.use_stderr() { CliExitStatus::Usage } else { CliExitStatus::Ok }
                    .into();
            }
        }
        ErrorKind::UnknownArgument => {
            // clap advises `-- --flag`, which would store the flag as a part of the value.
            error.remove(ContextKind::Suggested);
            if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) {
                tip = foreign_words::argument_tip(line, word).map(str::to_owned);
            }
        }
        _ => {}
    }
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        jobs.clear();
    }
    let _ = error.print();
    suggest_job_name(&error, &jobs);
    if error.use_stderr() { CliExitStatus::Usage.into() } else { CliExitStatus::Ok.into() }
}

/// Asks the cluster briefly, for a word that is no command.
fn job_names(arguments: &[String]) -> Option<Vec<String>> {
    let root = commands::root_command();
    let words = arguments.iter().filter(|word| !is_help(word)).cloned();
    let mut line = vec!["tiebeam".to_owned(), "jobs".to_owned()];
    line.extend(normalise_argv::keep_only_global_options(words, &root));
    let mut options =
        global_options::GlobalCliOptions::from_matches(&root.try_get_matches_from(line).ok()?);
    options.retry_for = options.retry_for.min(1);
    CliSession::new(options, OutputSettings::for_stderr(false)).client().ok()?.job_list().ok()
}

fn is_help(word: &str) -> bool {
    word == "--help" || word == "-h"
}

/// Puts `exec` before the words of a job, and `help` before a noun.
fn as_job_or_noun(mut arguments: Vec<String>, jobs: &[String]) -> Option<Vec<String>> {
    let at = normalise_argv::subcommand_index(&arguments, &commands::root_command())?;
    let count = arguments[at..].iter().take_while(|word| job_params::is_bare_word(word)).count();
    let words = &arguments[at..at + count];
    let has_jobs = |words| !job_words::jobs_of_noun(words, jobs).is_empty();
    let is_command = commands::root_command().find_subcommand(&arguments[at]).is_some();
    let has_unknown_verb = count > 1 && !is_command && has_jobs(&words[..1]) && !has_jobs(words);
    let alias = [("version", "--version"), ("logs", "follow"), ("log", "follow")];
    let alias = alias.iter().find(|(word, _)| *word == arguments[at] && !has_jobs(words));
    if job_words::find_job(words, jobs).is_some() || has_unknown_verb && alias.is_none() {
        arguments.insert(at, "exec".to_owned());
    } else if let Some((_, command)) = alias {
        arguments[at] = (*command).to_owned();
    } else {
        job_words::jobs_of_noun(words, jobs).first()?;
        arguments.insert(at, "help".to_owned());
        arguments.retain(|word| !is_help(word));
    }
    Some(arguments)
}

/// On a terminal, suggests the closest job name for an unknown subcommand such as `nodelist`.
fn suggest_job_name(error: &clap::Error, jobs: &[String]) {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return;
    };
    if !progress_bar::is_stderr_interactive() {
        return;
    }
    // Skip job names that are much longer than the word. A short word such as `get` occurs in many
    // job names and identifies none of them.
    let candidates = jobs.iter().filter(|job| 3 * word.len() >= 2 * job.len());
    if let Some(job) = nearest(word, candidates.map(String::as_str)) {
        print_stderr(&format!("\nDid you mean the job `tiebeam {job}`?\n"));
    }
}

fn report_failure(failure: &CliError, json: bool) -> ExitCode {
    if !failure.is_broken_pipe() {
        print_stderr(&failure.render(&OutputSettings::for_stderr(json)));
    }
    failure.exit_status().into()
}
