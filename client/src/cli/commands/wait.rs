//! `tiebeam wait`: wait for a job's last stage.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::time_parsing::whole_seconds;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::json;
use std::time::Duration;

/// Wait until a job has reached its last stage
///
/// Prints `true`, and exits 0 whatever the job's outcome is (see `tiebeam result ID`). If the
/// timeout expires first, prints `false` and exits 5.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "wait", verbatim_doc_comment)]
pub struct WaitForJobCommand {
    /// The job's id
    #[arg(value_name = "ID")]
    job: String,
    /// The maximum number of seconds to wait (default: no limit)
    #[arg(long, short = 't', value_name = "SECONDS")]
    #[arg(value_parser = whole_seconds)]
    timeout: Option<u64>,
}

impl RunnableSubcommand for WaitForJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let done = session.client()?.wait(&self.job, self.timeout.map(Duration::from_secs))?;
        session.print(&render_finished_flag(done, &session.screen))?;
        Ok(if done { CliExitStatus::Ok } else { CliExitStatus::Unfinished })
    }
}

/// Renders whether the job has finished, as `true` or `false`.
pub fn render_finished_flag(done: bool, screen: &OutputSettings) -> String {
    screen.render_value(&json!(done))
}
