//! `tiebeam start`: start a job and print its id.

use super::exec_and_start_args::JobInvocationArgs;
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use crate::{Error, ResultObject};
use serde_json::json;

/// Start a job and print its id, without waiting
///
/// Takes the same arguments as `exec`. The id is durable before it is printed; `tiebeam wait ID`,
/// `tiebeam result ID` and `tiebeam follow ID` go on from there.
///
///   tiebeam start node_remove nid: 13 --reason 'ticket 4711'
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "start", verbatim_doc_comment)]
pub struct StartJobCommand {
    #[command(flatten)]
    invocation: JobInvocationArgs,
}

impl RunnableSubcommand for StartJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let options = self.invocation.start_options();
        let started = self.invocation.submit_or_ask(session, |client, name, params, start| {
            Ok(ResultObject::unfinished(&client.start(name, params, start)?))
        })?;
        if started.outcome().is_some() && started.result_code != 0 {
            return Err(Error::Job(Box::new(started)).into());
        }
        let job = started.result_jobid;
        session.print(&render_job_id(&job, &session.screen))?;
        super::exec::warn_of_freeze(&session.client()?, &job, &options);
        Ok(CliExitStatus::Ok)
    }
}

/// Renders the job id, bare or as a JSON string.
pub fn render_job_id(job: &str, screen: &OutputSettings) -> String {
    screen.render_value(&json!(job))
}
