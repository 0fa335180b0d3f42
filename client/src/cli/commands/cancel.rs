//! `tiebeam cancel`: cancels jobs, and reports whether that had an effect.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::job_info::JobInfo;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use crate::{Cancelled, JobFilter, JobSummary, Stage};
use serde_json::{Map, json};
use std::collections::BTreeSet;

/// The most live jobs that one answer of `job_history` lists.
const PAGE_MAX: usize = 1000;

/// Cancel jobs
///
/// Prints `cancelled` (the job did nothing and will not run), `stopping` (it is being
/// stopped; its record will say after which step) or `too_late` (it took effect; exit status 1).
/// For several jobs it prints that word after each id.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "cancel", verbatim_doc_comment)]
pub struct CancelJobCommand {
    /// The jobs' ids
    #[arg(value_name = "ID", required_unless_present = "waiting_of")]
    jobs: Vec<String>,
    /// Cancel all jobs of this user that wait, and have not begun
    #[arg(long, value_name = "USER", conflicts_with = "jobs")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    waiting_of: Option<String>,
}

impl RunnableSubcommand for CancelJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if let [job] = &self.jobs[..] {
            let answer = session.client()?.cancel(job)?;
            session.print(&render_cancel_result(answer, &session.screen))?;
            return Ok(exit_status(&[(job.clone(), answer)], session));
        }
        let mut answers = Vec::new();
        let ended = match &self.waiting_of {
            Some(user) => cancel_waiting(user, &mut answers, session),
            None => cancel_all(self.jobs, &mut answers, session),
        };
        if ended.is_ok() || !answers.is_empty() {
            let words = answers.iter().map(|(job, answer)| (job.clone(), json!(word(*answer))));
            session.print_value(&Map::from_iter(words).into())?;
        }
        ended.map(|()| exit_status(&answers, session))
    }
}

fn cancel_waiting(
    user: &str,
    answers: &mut Vec<(String, Cancelled)>,
    session: &mut CliSession,
) -> Result<(), CliError> {
    let client = session.client()?;
    // A job whose first command waits for a slot is already `scheduled`.
    for stage in ["submitted", "scheduled"] {
        loop {
            let filter = JobFilter::default().user(user).with("stage", stage);
            let page = client.job_history(filter, PAGE_MAX)?;
            let before = answers.len();
            // The page begins with the newest job. An older one may have begun since.
            for JobSummary { job, .. } in &page {
                let info = JobInfo::read(&client.info(job)?);
                if info.stage() == Some(Stage::Submitted)
                    || info.waiting.is_some() && info.commands.is_empty()
                {
                    answers.push((job.clone(), client.cancel(job)?));
                }
            }
            if page.len() < PAGE_MAX || answers.len() == before {
                break;
            }
        }
    }
    if answers.is_empty() {
        session.print_note_to_stderr(&format!("{user} has no waiting job that you may see"));
    }
    Ok(())
}

/// Begins with the newest job, so that no job starts because the one before it was cancelled.
fn cancel_all(
    jobs: Vec<String>,
    answers: &mut Vec<(String, Cancelled)>,
    session: &mut CliSession,
) -> Result<(), CliError> {
    let client = session.client()?;
    let sequence = |job: &str| job.split_once('.').and_then(|(_, it)| it.parse::<u64>().ok());
    let jobs = BTreeSet::from_iter(jobs.into_iter().map(|job| (sequence(&job), job)));
    let mut unknown = Ok(());
    for (_, job) in jobs.into_iter().rev() {
        match client.cancel(&job) {
            Ok(answer) => answers.push((job, answer)),
            Err(error) if error.code() == Some(tiebeam_proto::ErrorCode::UnknownJobId) => {
                if let Err(earlier) = std::mem::replace(&mut unknown, Err(error)) {
                    session.print_note_to_stderr(&earlier.to_string());
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(unknown?)
}

fn exit_status(answers: &[(String, Cancelled)], session: &CliSession) -> CliExitStatus {
    let mut status = CliExitStatus::Ok;
    for (job, _) in answers.iter().filter(|(_, answer)| *answer == Cancelled::TooLate) {
        session.print_note_to_stderr(&format!(
            "job {job} had ended already; `tiebeam show {job}` reports its outcome"
        ));
        status = CliExitStatus::JobFailed;
    }
    status
}

/// Renders the result with the same string that the API uses.
pub fn render_cancel_result(answer: Cancelled, screen: &OutputSettings) -> String {
    screen.render_value(&json!(word(answer)))
}

fn word(answer: Cancelled) -> &'static str {
    match answer {
        Cancelled::Cancelled => "cancelled",
        Cancelled::Stopping => "stopping",
        Cancelled::TooLate => "too_late",
    }
}
