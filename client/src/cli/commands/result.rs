//! `tiebeam result`: prints a job's result.

use super::result_printer;
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;

/// Print a job's output, as `exec` would have
///
/// Exits as `exec` does; 5 while the job runs.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "result", verbatim_doc_comment)]
pub struct JobResultCommand {
    /// The job's id
    #[arg(value_name = "ID")]
    job: String,
    /// Print the whole result object, not only the output
    #[arg(long)]
    whole: bool,
}

impl RunnableSubcommand for JobResultCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let result = session.client()?.result(&self.job)?;
        if !self.whole {
            return result_printer::print_job_result(&result, session);
        }
        let exit = CliExitStatus::from_result_code(result.result_code);
        session.print_value(&serde_json::json!(result))?;
        Ok(exit)
    }
}
