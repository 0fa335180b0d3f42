//! `tiebeam help JOB`: prints a job's help from its declaration.

use super::execute::Execute;
use crate::cli::commands;
use crate::cli::output::exit::Exit;
use crate::cli::output::failure::Failure;
use crate::cli::output::screen::Screen;
use crate::cli::session::Session;
use serde_json::{Value, json};

/// Explain a job: parameters, who may run it, examples; or a command of this program
///
/// The text comes from the cluster, so it is right for the version that runs there. With -j: the
/// declaration itself, with the JSON Schema of the parameters.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "help", verbatim_doc_comment)]
pub struct Help {
    /// A job or a command (default: an overview of this program)
    #[arg(value_name = "JOB")]
    job: Option<String>,
    /// A subcommand, as in `help config set`
    #[arg(value_name = "COMMAND")]
    below: Option<String>,
}

impl Execute for Help {
    fn run(self, session: &mut Session) -> Result<Exit, Failure> {
        match &self.job {
            None => session.print(&commands::root_command().render_long_help().to_string())?,
            Some(name) => {
                let mut root = commands::root_command();
                root.build();
                match root.find_subcommand_mut(name) {
                    Some(command) => {
                        let command = match &self.below {
                            None => command,
                            Some(below) => command.find_subcommand_mut(below).ok_or_else(|| {
                                Failure::usage(format!("{name} has no command {below:?}"))
                            })?,
                        };
                        session.print(&command.render_long_help().to_string())?;
                    }
                    None => return print_help(name, session),
                }
            }
        }
        Ok(Exit::Ok)
    }
}

/// Prints a job's help.
///
/// # Errors
/// There is no such job, or the call failed.
pub fn print_help(job: &str, session: &mut Session) -> Result<Exit, Failure> {
    let client = session.client()?;
    if session.screen.json {
        session.print_value(&json!(client.job_desc(job)?.details))?;
    } else {
        // Call `job_desc` first, because it returns a typed error for an unknown job. `job_help`
        // may return an ordinary string.
        client.job_desc(job)?;
        session.print(&render(&client.job_help(job)?, &session.screen))?;
    }
    Ok(Exit::Ok)
}

/// Prints the names of all jobs, as `confd_client -c list` does.
///
/// # Errors
/// The call failed.
pub fn print_list(session: &mut Session) -> Result<Exit, Failure> {
    let names = session.client()?.job_list()?;
    session.print_value(&Value::from(names))?;
    Ok(Exit::Ok)
}

/// Renders the help text, with bold headings on a terminal.
pub fn render(text: &str, screen: &Screen) -> String {
    if screen.json || !screen.colour {
        return screen.render_value(&json!(text));
    }
    let mut rendered = String::new();
    for line in screen.safe_text(text).lines() {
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
