//! `tiebeam cancel`: cancels a job, and reports whether it had an effect.

use super::subcommand_trait::Execute;
use crate::Cancelled;
use crate::cli::output::cli_error::Failure;
use crate::cli::output::exit_status::Exit;
use crate::cli::output::screen::Screen;
use crate::cli::session::Session;
use serde_json::json;

/// Cancel a job
///
/// Prints `cancelled` (the job did nothing and will not run), `stopping` (it is being
/// stopped; its record will say after which step) or `too_late` (it took effect; exit status 1).
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "cancel", verbatim_doc_comment)]
pub struct Cancel {
    /// The job's id
    #[arg(value_name = "ID")]
    job: String,
}

impl Execute for Cancel {
    fn run(self, session: &mut Session) -> Result<Exit, Failure> {
        let answer = session.client()?.cancel(&self.job)?;
        session.print(&render_cancel_result(answer, &session.screen))?;
        if answer == Cancelled::TooLate {
            let job = &self.job;
            session.print_note(&format!(
                "job {job} had ended already; `tiebeam show {job}` reports its outcome"
            ));
            return Ok(Exit::JobFailed);
        }
        Ok(Exit::Ok)
    }
}

/// Renders the result with the same string that the API uses.
pub fn render_cancel_result(answer: Cancelled, screen: &Screen) -> String {
    screen.render_value(&json!(match answer {
        Cancelled::Cancelled => "cancelled",
        Cancelled::Stopping => "stopping",
        Cancelled::TooLate => "too_late",
    }))
}
