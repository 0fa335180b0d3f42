//! The table of subcommands, and the dispatch to them. Each subcommand has a file in this folder.

pub mod agent;
mod ansible_variables;
pub mod approve;
pub mod bucket;
pub mod cancel;
pub mod cluster;
pub mod completion;
mod completion_words;
pub mod config;
pub mod confirm_and_revert;
pub mod databases;
pub mod devices;
pub mod devices_import;
pub mod exec;
pub mod exec_and_start_args;
pub mod follow;
pub mod help;
pub mod history;
pub mod list_available_jobs;
pub mod lock;
pub mod login;
mod login_code;
mod machine_lines;
pub mod man_pages;
mod next_step;
pub mod plan_and_apply;
pub mod plugin;
pub mod print_job_file;
pub mod render;
pub mod result;
pub mod result_printer;
pub mod show;
pub mod start;
pub mod status;
pub mod subcommand_trait;
pub mod template;
mod template_file;
mod template_includes;
mod template_servers;
pub mod terminal_help;
pub mod verify;
pub mod wait;
pub mod web_console;
pub mod what_happened;
pub mod whoami;

use super::args::global_options::GlobalCliOptions;
use super::output::cli_error::CliError;
use super::output::exit_status::CliExitStatus;
use super::session::CliSession;
use clap::{ArgMatches, Args};
use subcommand_trait::RunnableSubcommand;

/// An entry of [`COMMANDS`]: a subcommand's clap definition and its handler.
pub struct SubcommandEntry {
    clap: fn() -> clap::Command,
    run: fn(&ArgMatches, &mut CliSession) -> Result<CliExitStatus, CliError>,
}

const fn subcommand_entry<C: RunnableSubcommand>() -> SubcommandEntry {
    SubcommandEntry { clap: C::command, run: parse_and_run::<C> }
}

fn parse_and_run<C: RunnableSubcommand>(
    matches: &ArgMatches,
    session: &mut CliSession,
) -> Result<CliExitStatus, CliError> {
    let command = C::from_arg_matches(matches).map_err(|e| CliError::usage(e.to_string()))?;
    command.run(session)
}

/// Every command, in the order of the help text.
pub static COMMANDS: [SubcommandEntry; 36] = [
    subcommand_entry::<exec::ExecJobCommand>(),
    subcommand_entry::<start::StartJobCommand>(),
    subcommand_entry::<wait::WaitForJobCommand>(),
    subcommand_entry::<result::JobResultCommand>(),
    subcommand_entry::<follow::FollowCommand>(),
    subcommand_entry::<cancel::CancelJobCommand>(),
    subcommand_entry::<plan_and_apply::PlanJobCommand>(),
    subcommand_entry::<approve::ApproveCommand>(),
    subcommand_entry::<plan_and_apply::ApplyPlanCommand>(),
    subcommand_entry::<confirm_and_revert::ConfirmPendingChangeCommand>(),
    subcommand_entry::<confirm_and_revert::RevertUnconfirmedChangeCommand>(),
    subcommand_entry::<history::ListJobHistoryCommand>(),
    subcommand_entry::<what_happened::WhatHappenedCommand>(),
    subcommand_entry::<show::ShowJobCommand>(),
    subcommand_entry::<print_job_file::PrintJobFileCommand>(),
    subcommand_entry::<list_available_jobs::ListJobDeclarationsCommand>(),
    subcommand_entry::<help::HelpCommand>(),
    subcommand_entry::<config::ConfigCommand>(),
    subcommand_entry::<cluster::ClusterCommand>(),
    subcommand_entry::<status::ClusterStatusCommand>(),
    subcommand_entry::<databases::DatabasesCommand>(),
    subcommand_entry::<bucket::BucketCommand>(),
    subcommand_entry::<plugin::PluginCommand>(),
    subcommand_entry::<template::ConfigFileTemplateCommand>(),
    subcommand_entry::<render::RenderCommand>(),
    subcommand_entry::<agent::AgentCommand>(),
    subcommand_entry::<lock::LockCommand>(),
    subcommand_entry::<devices::DevicesCommand>(),
    subcommand_entry::<web_console::OpenWebConsoleCommand>(),
    subcommand_entry::<login::LoginCommand>(),
    subcommand_entry::<login::LogoutCommand>(),
    subcommand_entry::<whoami::WhoamiCommand>(),
    subcommand_entry::<verify::VerifyJobFilesCommand>(),
    subcommand_entry::<completion::CompletionScriptCommand>(),
    subcommand_entry::<completion_words::ShellCompletionCandidatesCommand>(),
    subcommand_entry::<man_pages::ManPagesCommand>(),
];

const ABOUT: &str = "Runs jobs on a Tiebeam cluster and shows what happened";
const AFTER_HELP: &str = "\
Every job is a command too, as in `tiebeam user info alice`. A noun lists its jobs: user, group, \
token, permit, schedule, node, master, cert, command, db, device, firmware, feed, service. \
`tiebeam jobs` lists all.\n\n\
Examples:
  tiebeam config set app/web/port 8443        tiebeam config undo
  tiebeam config log app/web --values         tiebeam what-happened app/web/port
  tiebeam history --stage running             tiebeam command run /usr/bin/uptime\n\n\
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
    let root = GlobalCliOptions::augment_args(clap::Command::new("tiebeam"))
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
pub fn dispatch_subcommand(
    matches: &ArgMatches,
    session: &mut CliSession,
) -> Result<CliExitStatus, CliError> {
    let (name, sub_matches) =
        matches.subcommand().ok_or_else(|| CliError::usage("no command is named"))?;
    let command = COMMANDS
        .iter()
        .find(|command| (command.clap)().get_name() == name)
        .ok_or_else(|| CliError::usage(format!("there is no command {name:?}")))?;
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
