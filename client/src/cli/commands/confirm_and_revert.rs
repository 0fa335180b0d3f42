//! `tiebeam confirm` and `tiebeam revert`: keep or take back a change that was made with
//! `--confirm-within`.

use super::config::set::render_change_diff;
use super::subcommand_trait::RunnableSubcommand;
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::json;
use tiebeam_proto::ResultObject;

#[derive(clap::Args, Clone, Debug)]
struct ConfirmOrRevertArgs {
    /// The job that made the change; `tiebeam status` lists the unconfirmed changes
    #[arg(value_name = "ID")]
    job: String,
    /// The reason, which is kept in the record
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl ConfirmOrRevertArgs {
    fn run(self, name: &str, session: &mut CliSession) -> Result<ResultObject, CliError> {
        let options = StartOptions { reason: self.reason, ..StartOptions::default() };
        super::config::run_job(session, name, json!({"job_id": self.job}), &options)
    }
}

/// Keep a change that was made with --confirm-within
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "confirm")]
pub struct ConfirmPendingChangeCommand {
    #[command(flatten)]
    change: ConfirmOrRevertArgs,
}

impl RunnableSubcommand for ConfirmPendingChangeCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let text = render_confirmed_job_id(&self.change.job, &session.screen);
        self.change.run("config_confirm", session)?;
        session.print_result(&text)?;
        Ok(CliExitStatus::Ok)
    }
}

/// Renders the id of the job whose change was confirmed.
pub fn render_confirmed_job_id(job: &str, screen: &OutputSettings) -> String {
    screen.render_value(&json!({"confirmed": job}))
}

/// Revert a change that waits for its confirmation, and print the diff
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "revert")]
pub struct RevertUnconfirmedChangeCommand {
    #[command(flatten)]
    change: ConfirmOrRevertArgs,
}

impl RunnableSubcommand for RevertUnconfirmedChangeCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        // A person's wrong guess should not count as a failed job.
        if session.screen.terminal && !session.screen.json && would_fail(session, &self.change.job)
        {
            let job = &self.change.job;
            return Err(CliError::Failed {
                message: format!("job {job} has no change of yours that waits for a confirmation"),
                hint: Some(format!("to undo a finished change, run `tiebeam config undo {job}`")),
            });
        }
        let result = self.change.run("config_revert", session)?;
        session.print_result(&render_change_diff(&result, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

/// Whether the cluster says that a revert of this job would fail.
fn would_fail(session: &mut CliSession, job: &str) -> bool {
    let Ok(client) = session.client() else { return false };
    let info = client.run("cluster_info", json!({}), &StartOptions::volatile());
    let info = info.ok().and_then(|result| result.result_output).unwrap_or_default();
    let is_settled =
        info["unconfirmed"].as_array().is_some_and(|all| all.iter().all(|it| it["job"] != job));
    let preview = StartOptions { dry_run: true, ..StartOptions::volatile() };
    is_settled && client.run("config_revert", json!({"job_id": job}), &preview).is_err()
}
