//! Prints the lines of a `device run` whose program has `reads: lines`, as they arrive.

use super::print_job_file::only_kept;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::ctrl_c_handler::CtrlCHandler;
use crate::cli::session::CliSession;
use crate::{Error, blocking};
use serde_json::Value;
use std::time::Duration;
use tiebeam_proto::phrases::LINES_COMMAND;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether the job reads lines; `None` while that is unknown. Every other run has a lock or parts.
fn is_reader(info: &Value) -> Option<bool> {
    let has_items = |list: &Value| list.as_array().is_some_and(|items| !items.is_empty());
    let is_other = has_items(&info["scheduling"]["locks"]) || has_items(&info["parts"]);
    match info["commands"].get(0) {
        Some(command) => Some(command["name"] == LINES_COMMAND),
        None => (is_other || !info["outcome"].is_null()).then_some(false),
    }
}

/// Whether this is the output of a job that has read lines.
pub(super) fn has_read_lines(output: &Value) -> bool {
    output.as_object().is_some_and(|rows| rows.values().any(|row| row["command"] == LINES_COMMAND))
}

/// Waits until it is known whether the job reads lines.
pub(super) fn reads_lines(
    client: &blocking::Client,
    job: &str,
    interrupt: &CtrlCHandler,
) -> Result<bool, Error> {
    interrupt.set_job_id(job);
    let mut has_ended = false;
    loop {
        let known = match client.info(job) {
            // The cluster may be back after the wait.
            Err(_) if !has_ended => None,
            info => is_reader(&info?),
        };
        match known {
            Some(is_reader) => return Ok(is_reader),
            None => has_ended = client.wait(job, Some(POLL_INTERVAL / 4))?,
        }
    }
}

/// Prints a reader's lines until its job has ended. After an error, lines may be missing.
pub(super) fn follow(
    session: &mut CliSession,
    job: &str,
    interrupt: &CtrlCHandler,
) -> Result<(), CliError> {
    let client = session.client()?;
    interrupt.cancel_by(client.clone());
    let (mut offset, mut open_line, mut has_ended) = (0, Vec::new(), false);
    loop {
        let (bytes, printed) = match client.output_piece(job, LINES_COMMAND, offset) {
            // The command's node has not started it yet, or may answer again.
            Err(_) if !has_ended => (Vec::new(), offset),
            piece => piece.map(|piece| (piece.bytes, piece.printed))?,
        };
        offset += bytes.len() as u64;
        open_line.extend(&bytes);
        let whole = open_line.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines = Vec::from_iter(open_line.drain(..whole));
        if session.print(&session.screen.escape_text(&String::from_utf8_lossy(&lines))).is_err() {
            // Nobody reads any more, as after `| head`.
            client.cancel(job)?;
            return Ok(());
        }
        match bytes.is_empty() {
            true if has_ended && offset < printed => {
                return Err(CliError::Failed { message: only_kept(offset, printed), hint: None });
            }
            true if has_ended => return Ok(()),
            true => has_ended = client.wait(job, Some(POLL_INTERVAL))?,
            false => {}
        }
    }
}
