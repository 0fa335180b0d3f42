//! `tiebeam file`: prints a job's file, or the full output of one of its commands.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::json;

/// Print a job's file: its whole record as YAML
///
/// The file is identical on every node. With --command, prints that command's output to the
/// last byte, from whichever node has it. If only part of it was kept, a line says so and
/// the exit status is 1. With -j the text is one JSON string.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "file", verbatim_doc_comment)]
pub struct PrintJobFileCommand {
    /// The job (default: your newest job that is not read-only)
    #[arg(value_name = "ID")]
    job: Option<String>,
    /// Print the full output of this command, named as in the job's record, e.g. run-n11
    #[arg(long, value_name = "NAME")]
    command: Option<String>,
}

impl RunnableSubcommand for PrintJobFileCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let job = session.job_id_or_newest(self.job)?;
        match &self.command {
            None => {
                let file = session.client()?.file(&job)?;
                session.print(&render_job_file(&file, &session.screen))?;
                Ok(CliExitStatus::Ok)
            }
            Some(name) => print_command_output(&job, name, session),
        }
    }
}

/// Prints a command's output. A pipe receives it in chunks, because it may not fit into memory.
fn print_command_output(
    job: &str,
    command: &str,
    session: &mut CliSession,
) -> Result<CliExitStatus, CliError> {
    let client = session.client()?;
    let is_raw = !session.screen.json && !session.screen.terminal;
    let mut from = Some(0);
    let mut bytes = 0;
    let mut buffered = Vec::new();
    let mut printed = 0;
    while let Some(at) = from {
        let piece = client.output_piece(job, command, at)?;
        bytes += piece.bytes.len() as u64;
        if is_raw {
            session.print_bytes(&piece.bytes)?;
        } else {
            buffered.extend_from_slice(&piece.bytes);
        }
        (from, printed) = (piece.next, piece.printed);
    }
    if !is_raw {
        session
            .print(&render_command_output(&String::from_utf8_lossy(&buffered), &session.screen))?;
    }
    if bytes == printed {
        return Ok(CliExitStatus::Ok);
    }
    session.print_note_to_stderr(&only_kept(bytes, printed));
    Ok(CliExitStatus::JobFailed)
}

/// Says that a command has printed more than its node keeps.
pub(super) fn only_kept(bytes: u64, printed: u64) -> String {
    format!(
        "the first {bytes} of {printed} bytes were kept (output_bytes_max, exec.output_bytes_max)"
    )
}

/// Renders a job file, with control characters escaped on a terminal.
pub fn render_job_file(text: &str, screen: &OutputSettings) -> String {
    screen.render_value(&json!(text))
}

/// Renders a command's output. A pipe gets exactly its bytes, with no newline added.
pub fn render_command_output(printed: &str, screen: &OutputSettings) -> String {
    match screen.json || screen.terminal {
        true => screen.render_value(&json!(printed)),
        false => printed.to_owned(),
    }
}
