//! Interactive prompts at the terminal.

use super::cli_error::CliError;
use crate::Secret;
use crate::cli::output::output_settings::print_stderr;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal, Write};

/// Asks for a password on the controlling terminal, without echo.
///
/// # Errors
/// There is no terminal.
pub fn read_password(question: &str) -> Result<Secret, CliError> {
    let failed = |source: std::io::Error| CliError::Terminal { what: "ask for a password", source };
    let terminal = File::options().read(true).write(true).open("/dev/tty").map_err(failed)?;
    write!(&terminal, "{question}").map_err(failed)?;
    let before = tcgetattr(&terminal).map_err(|error| failed(error.into()))?;
    let mut silent = before.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Flush, &silent).map_err(|error| failed(error.into()))?;
    let mut line = zeroize::Zeroizing::new(String::new());
    let read = BufReader::new(&terminal).read_line(&mut line);
    // Restore the echo even if reading failed.
    let restored = tcsetattr(&terminal, OptionalActions::Flush, &before);
    let _ = writeln!(&terminal);
    read.map_err(failed)?;
    restored.map_err(|error| failed(error.into()))?;
    Ok(Secret::new(line.trim_end_matches(['\r', '\n'])))
}

/// Asks for confirmation. Only `y` and `yes` confirm.
///
/// # Errors
/// Standard input is not a terminal, or cannot be read.
pub fn ask_confirmation(question: &str) -> Result<bool, CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage_with_hint(
            "this needs to be confirmed, and nobody is at the terminal",
            "--yes says yes",
        ));
    }
    let line = read_line(&format!("{question} [y/N] "))?;
    Ok(matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Prints a question to standard error, and reads one line of standard input.
///
/// # Errors
/// Standard input cannot be read.
pub fn read_line(question: &str) -> Result<String, CliError> {
    print_stderr(question);
    let mut line = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut line)
        .map_err(|source| CliError::Terminal { what: "read the answer", source })?;
    Ok(line)
}
