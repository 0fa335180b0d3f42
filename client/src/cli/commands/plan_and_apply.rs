//! `tiebeam plan` and `tiebeam apply`: show what a job would do, then do exactly that.

use super::config::ConfigWriteCliArgs;
use super::exec::run_and_wait;
use super::exec_and_start_args::JobInvocationArgs;
use super::next_step::{self, Intent};
use super::result_printer::print_job_result;
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::time_parsing;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use std::time::Duration;

/// Show what a job would do, and save that as a plan
///
/// Takes the same arguments as `exec`. A change shows its diff, and an action shows its targets.
/// You can apply the plan once, within 24 hours. If it needs an approval, this asks for one.
///
///   tiebeam plan config_set path: app/web/port value: 8080
///   tiebeam apply 11.57
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "plan", verbatim_doc_comment)]
pub struct PlanJobCommand {
    #[command(flatten)]
    invocation: JobInvocationArgs,
}

impl RunnableSubcommand for PlanJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let invocation = JobInvocationArgs { dry_run: true, ..self.invocation };
        let result = run_and_wait(&invocation, session)?;
        let status = print_job_result(&result, session)?;
        if !next_step::print(session, &result, Intent::Request, true) && result.result_code == 0 {
            session.print_note_to_stderr(match invocation.volatile {
                true => "--volatile saves no plan",
                false => "no plan is saved, because the job only reads",
            });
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
    /// Ask for an approval, and wait for it; the exit status is 1 after a no, and 5 after TIME
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    wait_for_approval: Option<Duration>,
}

impl RunnableSubcommand for ApplyPlanCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if next_step::wait_for_approval(session, &self.plan, self.wait_for_approval)?.is_none() {
            return Ok(CliExitStatus::Unfinished);
        }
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
                    ConfigWriteCliArgs { wait: self.wait, ..ConfigWriteCliArgs::default() };
                options.wait_for_rollouts(session, &result)
            }
            failure => Ok(failure),
        }
    }
}
