//! `tiebeam console`: opens the web console in a browser, with a one-time login code.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;
use std::process::{Command, Stdio};

/// Open the console in a browser, logged in as you
///
/// The URL contains a one-time code, valid for two minutes. Until the browser has used the
/// code, other users of this machine can see it among the arguments; --print avoids that.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "console", verbatim_doc_comment)]
pub struct OpenWebConsoleCommand {
    /// Only print the URL
    #[arg(long)]
    print: bool,
}

impl RunnableSubcommand for OpenWebConsoleCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let answer = session.client()?.call("console_code", json!([]), true)?;
        let [url, fingerprint] =
            ["url", "fingerprint"].map(|key| answer[key].as_str().unwrap_or_default());
        session.print_value(if session.screen.json { &answer } else { &answer["url"] })?;
        session.print_note_to_stderr(&format!(
            "If the browser warns, compare the certificate with {fingerprint}"
        ));
        if self.print || !url.starts_with("https://") {
            return Ok(CliExitStatus::Ok);
        }
        let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        let mut browser = Command::new(std::env::var_os("BROWSER").unwrap_or(opener.into()));
        if browser
            .arg(url)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .is_err()
        {
            session.print_note_to_stderr(
                "No browser starts here. Open the address within two minutes.",
            );
        }
        Ok(CliExitStatus::Ok)
    }
}
