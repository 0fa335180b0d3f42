//! The table of subcommands, and the dispatch to them. Each subcommand has a file in this folder.

pub mod cancel;
pub mod completion;
pub mod config;
pub mod console;
pub mod devices;
pub mod devices_import;
pub mod exec;
pub mod file;
pub mod follow;
pub mod help;
pub mod history;
pub mod job_invocation;
pub mod jobs;
pub mod login;
pub mod man_pages;
pub mod result;
pub mod result_printer;
pub mod show;
pub mod start;
pub mod status;
pub mod subcommand_trait;
pub mod verify;
pub mod wait;
pub mod what_happened;
pub mod whoami;

use super::args::global_options::Options;
use super::output::cli_error::Failure;
use super::output::exit_status::Exit;
use super::session::Session;
use clap::{ArgMatches, Args};
use subcommand_trait::Execute;

/// An entry of [`COMMANDS`]: a subcommand's clap definition and its handler.
pub struct SubcommandEntry {
    clap: fn() -> clap::Command,
    run: fn(&ArgMatches, &mut Session) -> Result<Exit, Failure>,
}

const fn subcommand_entry<C: Execute>() -> SubcommandEntry {
    SubcommandEntry { clap: C::command, run: parse_and_run::<C> }
}

fn parse_and_run<C: Execute>(matches: &ArgMatches, session: &mut Session) -> Result<Exit, Failure> {
    let command = C::from_arg_matches(matches).map_err(|e| Failure::usage(e.to_string()))?;
    command.run(session)
}

/// Every command, in the order of the help text.
pub static COMMANDS: [SubcommandEntry; 23] = [
    subcommand_entry::<exec::Exec>(),
    subcommand_entry::<start::Start>(),
    subcommand_entry::<wait::Wait>(),
    subcommand_entry::<result::ResultCommand>(),
    subcommand_entry::<follow::Follow>(),
    subcommand_entry::<cancel::Cancel>(),
    subcommand_entry::<history::History>(),
    subcommand_entry::<what_happened::WhatHappened>(),
    subcommand_entry::<show::Show>(),
    subcommand_entry::<file::File>(),
    subcommand_entry::<jobs::Jobs>(),
    subcommand_entry::<help::Help>(),
    subcommand_entry::<config::Config>(),
    subcommand_entry::<status::Status>(),
    subcommand_entry::<devices::Devices>(),
    subcommand_entry::<console::Console>(),
    subcommand_entry::<login::Login>(),
    subcommand_entry::<login::Logout>(),
    subcommand_entry::<whoami::Whoami>(),
    subcommand_entry::<verify::Verify>(),
    subcommand_entry::<completion::Completion>(),
    subcommand_entry::<completion::Complete>(),
    subcommand_entry::<man_pages::ManPages>(),
];

const ABOUT: &str = "Runs jobs on a Tiebeam cluster and shows what happened";
const AFTER_HELP: &str = "\
The cluster is found by flags, then TIEBEAM_URL, TIEBEAM_CA, TIEBEAM_USER and \
TIEBEAM_PASSWORD_FILE, then ~/.config/tiebeam/client.yaml (written by `tiebeam login`), then the \
unix socket of a local node.\n\n\
Exit status: 0 ok, 1 job failed, 2 usage or invalid parameter, 3 forbidden or no login, \
4 unreachable, no master or too busy, 5 unfinished, 6 indeterminate.";

/// The clap definition of the program, with all subcommands.
pub fn root_command() -> clap::Command {
    build_root_command(COMMANDS.iter().map(|command| (command.clap)()))
}

/// The clap definition of the program, without hidden subcommands.
pub fn visible_root_command() -> clap::Command {
    let commands = COMMANDS.iter().map(|command| (command.clap)());
    build_root_command(commands.filter(|command| !command.is_hide_set()))
}

fn build_root_command(commands: impl Iterator<Item = clap::Command>) -> clap::Command {
    let root = Options::augment_args(clap::Command::new("tiebeam"))
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .after_help(AFTER_HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .disable_help_subcommand(true)
        .max_term_width(100);
    commands.fold(root, clap::Command::subcommand)
}

/// Runs the command that was matched.
///
/// # Errors
/// Returns the subcommand's error.
pub fn dispatch_subcommand(matches: &ArgMatches, session: &mut Session) -> Result<Exit, Failure> {
    let (name, sub_matches) =
        matches.subcommand().ok_or_else(|| Failure::usage("no command is named"))?;
    let command = COMMANDS
        .iter()
        .find(|command| (command.clap)().get_name() == name)
        .ok_or_else(|| Failure::usage(format!("there is no command {name:?}")))?;
    (command.run)(sub_matches, session)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        root_command().debug_assert();
    }

    #[test]
    fn no_option_shadows_a_global_option() {
        let mut root = root_command();
        let globals: Vec<_> =
            root.get_arguments().map(|argument| argument.get_id().clone()).collect();
        let mut open: Vec<_> = root.get_subcommands_mut().collect();
        while let Some(command) = open.pop() {
            for argument in command.get_arguments() {
                assert!(!globals.contains(argument.get_id()), "{argument:?}");
            }
            open.extend(command.get_subcommands_mut());
        }
    }

    #[test]
    fn every_command_has_help_text() {
        for command in root_command().get_subcommands() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments() {
                let name = argument.get_id();
                assert!(argument.get_help().is_some(), "{} {name}", command.get_name());
            }
        }
    }
}
