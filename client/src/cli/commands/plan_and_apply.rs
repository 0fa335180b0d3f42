//! `tiebeam plan` and `tiebeam apply`: show what a job would do, then do exactly that.

use super::config::ConfigWriteCliArgs;
use super::exec::run_and_wait;
use super::exec_and_start_args::JobInvocationArgs;
use super::result_printer::print_job_result;
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::time_parsing;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::progress_bar::is_stderr_interactive;
use crate::cli::session::CliSession;
use std::time::Duration;

/// Show what a job would do, and save that as a plan
///
/// Takes the same arguments as `exec`. A change shows its diff, and an action shows its targets.
/// You can apply the plan once, within 24 hours.
///
///   tiebeam plan config_set path: app/web/port value: 8080
///   tiebeam apply 11.57
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "plan", verbatim_doc_comment)]
pub struct PlanJobCommand {
    #[command(flatten)]
    invocation: JobInvocationArgs,
}

/// Returns whether the two-person rule is on.
pub(super) fn print_approval_note(session: &mut CliSession, id: &str) -> bool {
    let info = session.client().ok().and_then(|client| client.info(id).ok()).unwrap_or_default();
    let Some(group) = info["open_plan"]["approvers"].as_str() else { return false };
    session
        .print_note_to_stderr(&format!("unless it is free, ask {group} for: tiebeam approve {id}"));
    true
}

/// Says how to go on after a `--dry-run`. A script that needs no approval gets no new output.
pub(super) fn print_next_step(session: &mut CliSession, id: &str) {
    if print_approval_note(session, id) || is_stderr_interactive() {
        session.print_note_to_stderr(&format!("apply with: tiebeam apply {id}"));
    }
}

impl RunnableSubcommand for PlanJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let invocation = JobInvocationArgs { dry_run: true, ..self.invocation };
        let result = run_and_wait(&invocation, session)?;
        let status = print_job_result(&result, session)?;
        match result.result_plan.as_ref().and_then(|plan| plan["plan"].as_str()) {
            Some(id) => {
                print_approval_note(session, id);
                session.print_note_to_stderr(&format!("apply with: tiebeam apply {id}"));
            }
            None if result.result_code != 0 => {}
            None if invocation.volatile => session.print_note_to_stderr("--volatile saves no plan"),
            None => session
                .print_note_to_stderr("no plan is saved: the job only reads, or a node is older"),
        }
        Ok(status)
    }
}

/// Apply a plan of `tiebeam plan`, or a firmware plan
///
/// If the diff or the targets differ from the plan, the job ends in conflict and does nothing. A
/// plan keeps no secret parameters, so give them again.
///
///   tiebeam apply 11.57
///   tiebeam apply 11.58 key: '"{< server.key}"'
///   tiebeam apply 11.59 --not-before 2026-11-22T01:00:00+01:00
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "apply", verbatim_doc_comment)]
pub struct ApplyPlanCommand {
    /// The id of the job that made the plan
    #[arg(value_name = "ID")]
    plan: String,
    /// The secret parameters, or the options of a firmware update
    #[arg(value_name = "NAME: VALUE")]
    words: Vec<String>,
    /// A parameter that was written as `--name value`
    #[arg(long = "param", value_name = "NAME=VALUE", hide = true)]
    flags: Vec<String>,
    /// The reason, which is kept in the record (default: the plan's reason)
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Start at this time, and check then that the plan still holds: 2026-11-22T01:00:00+01:00
    #[arg(long, value_name = "TIME")]
    not_before: Option<String>,
    /// Must equal the value given to `tiebeam plan --confirm-within` (default: that value)
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    confirm_within: Option<Duration>,
    /// Wait for the rollouts of the templates that the change concerns, and fail with them
    #[arg(long)]
    wait: bool,
}

impl RunnableSubcommand for ApplyPlanCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let record = session.client()?.info(&self.plan)?;
        let text = |key: &str| record[key].as_str().map(str::to_owned);
        let invocation = JobInvocationArgs {
            job: text("name"),
            words: self.words,
            flags: self.flags,
            reason: self.reason.or_else(|| text("reason")),
            not_before: self.not_before,
            confirm_within: self.confirm_within,
            plan: Some(self.plan),
            ..JobInvocationArgs::default()
        };
        let result = run_and_wait(&invocation, session)?;
        match print_job_result(&result, session)? {
            CliExitStatus::Ok => {
                let options =
                    ConfigWriteCliArgs { reason: None, confirm_within: None, wait: self.wait };
                options.wait_for_rollouts(session, &result)
            }
            failure => Ok(failure),
        }
    }
}
