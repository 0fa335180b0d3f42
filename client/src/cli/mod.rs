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
pub mod output;
pub mod session;

use args::{global_options, normalise_argv};
use clap::error::{ContextKind, ContextValue};
use output::cli_error::CliError;
use output::exit_status::CliExitStatus;
use output::output_settings::{OutputSettings, print_stderr};
use output::{list_formats, progress_bar};
use session::CliSession;
use std::process::ExitCode;
use tiebeam_proto::nearest::nearest;

/// Parses the arguments, runs the command and returns the exit status.
pub fn main() -> ExitCode {
    // Install rustls's default crypto provider. The call fails only if one is installed already, so
    // the error is ignored.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let root = commands::root_command();
    let arguments = match normalise_argv::normalise_arguments(std::env::args_os(), &root) {
        Ok(arguments) => arguments,
        Err(failure) => return report_failure(&failure, false),
    };
    let matches = match root.try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => {
            let _ = error.print();
            suggest_job_name(&error);
            return if error.use_stderr() {
                CliExitStatus::Usage.into()
            } else {
                CliExitStatus::Ok.into()
            };
        }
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
        Err(failure) => report_failure(&session.add_login_hint(failure), json),
    }
}

/// Suggests the closest job name for an unknown subcommand such as `nodelist`. The cluster is
/// queried only on a terminal.
fn suggest_job_name(error: &clap::Error) {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return;
    };
    if !progress_bar::is_stderr_interactive() {
        return;
    }
    let options = global_options::GlobalCliOptions {
        retry_for: 1,
        ..global_options::GlobalCliOptions::default()
    };
    let mut session = CliSession::new(options, OutputSettings::for_stderr(false));
    let jobs = session.client().ok().and_then(|client| client.job_list().ok()).unwrap_or_default();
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
