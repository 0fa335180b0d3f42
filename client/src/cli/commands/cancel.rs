//! `tiebeam cancel`: cancels a job, and reports whether it had an effect.

use super::subcommand_trait::RunnableSubcommand;
use crate::Cancelled;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::json;

/// Cancel a job
///
/// Prints `cancelled` (the job did nothing and will not run), `stopping` (it is being
/// stopped; its record will say after which step) or `too_late` (it took effect; exit status 1).
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "cancel", verbatim_doc_comment)]
pub struct CancelJobCommand {
    /// The job's id
    #[arg(value_name = "ID")]
    job: String,
}

impl RunnableSubcommand for CancelJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let answer = session.client()?.cancel(&self.job)?;
        session.print(&render_cancel_result(answer, &session.screen))?;
        if answer == Cancelled::TooLate {
            let job = &self.job;
            session.print_note_to_stderr(&format!(
                "job {job} had ended already; `tiebeam show {job}` reports its outcome"
            ));
            return Ok(CliExitStatus::JobFailed);
        }
        Ok(CliExitStatus::Ok)
    }
}

/// Renders the result with the same string that the API uses.
pub fn render_cancel_result(answer: Cancelled, screen: &OutputSettings) -> String {
    screen.render_value(&json!(match answer {
        Cancelled::Cancelled => "cancelled",
        Cancelled::Stopping => "stopping",
        Cancelled::TooLate => "too_late",
    }))
}
