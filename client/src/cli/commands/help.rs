//! `tiebeam help JOB`: prints a job's help from its declaration.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::{example_command_line, job_flags, job_words};
use crate::cli::commands;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::{Value, json};

/// The positions of the examples and of the description in the list that `job_desc` returns.
const EXAMPLES_INDEX: usize = 6;
const DESCRIPTION_INDEX: usize = 11;
/// The maximum width of wrapped help text. Longer lines are hard to read.
const WIDTH_MAX: usize = 100;

/// Explain a job: parameters, who may run it, examples; or a command of this program
///
/// The text comes from the cluster, so it is right for the version that runs there. With -j: the
/// declaration itself, with the JSON Schema of the parameters.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "help", verbatim_doc_comment)]
pub struct HelpCommand {
    /// A job, a noun such as `user`, or a command (default: an overview of this program)
    #[arg(value_name = "JOB")]
    job: Option<String>,
    /// More words, as in `help config set` or `help user create`
    #[arg(value_name = "COMMAND")]
    below: Vec<String>,
}

impl RunnableSubcommand for HelpCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let words = Vec::from_iter(self.job.into_iter().chain(self.below));
        let mut root = commands::root_command();
        root.build();
        let command =
            words.iter().try_fold(&mut root, |above, word| above.find_subcommand_mut(word));
        if let Some(command) = command {
            session.print(&command.render_long_help().to_string())?;
            return Ok(CliExitStatus::Ok);
        }
        let print = if session.screen.json { print_job_help } else { print_extended_job_help };
        let unknown = match print(&job_words::join(&words), session) {
            Err(CliError::Call(error)) if error.code() == Some(crate::ErrorCode::UnknownJob) => {
                error
            }
            printed => return printed,
        };
        let jobs = session.client()?.job_list().unwrap_or_default();
        if let Some((job, _)) = job_words::find_job(&words, &jobs) {
            return print(&job, session);
        }
        let family = session.client()?.job_descs(&job_words::jobs_of_noun(&words, &jobs))?;
        if family.is_empty() {
            return Err(unknown.into());
        }
        session.print(&super::list_available_jobs::render_job_table(&family, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

/// Prints a job's help in the format of `confd_client`, followed by the job's description and its
/// examples as command lines.
fn print_extended_job_help(job: &str, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
    let client = session.client()?;
    let description = client.job_desc(job)?;
    let details = Value::from(description.details.clone());
    let screen = session.screen;
    let mut text = String::new();
    let mut is_example = false;
    for line in client.job_help(job)?.lines() {
        is_example = line.starts_with("Example: ") || is_example && line.starts_with(' ');
        // On a terminal, omit the JSON examples, because they are printed as command lines below.
        // Keep them in a pipe, because scripts may parse them.
        if !(screen.terminal && is_example) {
            text.push_str(&format!("{line}\n"));
        }
    }
    if let Some(description) = details[DESCRIPTION_INDEX].as_str() {
        text.push_str("Details:\n");
        text.push_str(&wrap_indented(description, usize::from(screen.width).min(WIDTH_MAX)));
    }
    text.push_str("Command line:\n");
    let words = if screen.terminal {
        example_command_line::short_spelling(job, &super::root_command())
    } else {
        format!("exec {job}")
    };
    for params in details[EXAMPLES_INDEX].as_array().into_iter().flatten() {
        text.push_str(&format!(
            "  {}\n",
            example_command_line::format_exec_command(&words, params)
        ));
    }
    if screen.terminal && !description.parameters.is_empty() {
        let spellings = job_flags::spellings(&description, &super::root_command()).join(" ");
        text.push_str("As flags:\n");
        text.push_str(&wrap_indented(&spellings, usize::from(screen.width).min(WIDTH_MAX)));
    }
    session.print(&render_job_help(&text, &screen))?;
    Ok(CliExitStatus::Ok)
}

fn wrap_indented(text: &str, width: usize) -> String {
    let mut wrapped = String::new();
    let mut line = String::from(" ");
    for word in text.split_whitespace() {
        if line.len() > 1 && line.len() + word.len() >= width {
            wrapped.push_str(&format!("{line}\n"));
            line.truncate(1);
        }
        line.push_str(&format!(" {word}"));
    }
    format!("{wrapped}{line}\n")
}

/// Prints a job's help as `confd_client` does.
///
/// # Errors
/// There is no such job, or the call failed.
pub fn print_job_help(job: &str, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
    let client = session.client()?;
    if session.screen.json {
        session.print_value(&json!(client.job_desc(job)?.details))?;
    } else {
        // Call `job_desc` only to check that the job exists. If it does not, the error has a hint
        // that points to `tiebeam jobs`.
        client.job_desc(job)?;
        session.print(&render_job_help(&client.job_help(job)?, &session.screen))?;
    }
    Ok(CliExitStatus::Ok)
}

/// Prints the names of all jobs, as `confd_client -c list` does.
///
/// # Errors
/// The call failed.
pub fn print_job_names(session: &mut CliSession) -> Result<CliExitStatus, CliError> {
    let names = session.client()?.job_list()?;
    session.print_value(&Value::from(names))?;
    Ok(CliExitStatus::Ok)
}

/// Renders the help text, with bold headings on a terminal.
pub fn render_job_help(text: &str, screen: &OutputSettings) -> String {
    if screen.json || !screen.colour {
        return screen.render_value(&json!(text));
    }
    let mut rendered = String::new();
    for line in screen.escape_text(text).lines() {
        match line.split_once(':') {
            Some((heading, rest))
                if line.starts_with(|c: char| c.is_ascii_uppercase()) && heading.len() < 30 =>
            {
                rendered.push_str(&format!("{}{rest}\n", screen.bold(&format!("{heading}:"))));
            }
            _ => rendered.push_str(&format!("{line}\n")),
        }
    }
    rendered
}
