//! `tiebeam jobs`: lists the jobs that the cluster offers.

use super::subcommand_trait::RunnableSubcommand;
use crate::JobDescription;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::session::CliSession;
use serde_json::{Value, json};

/// List the jobs of the cluster
///
/// Prints each job's name, group, kind (read, modify, act) and summary, tab-separated in a pipe.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "jobs", verbatim_doc_comment)]
pub struct ListJobDeclarationsCommand {
    /// Only this group, e.g. users
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Only jobs whose name or description contains this text
    #[arg(value_name = "TEXT")]
    text: Option<String>,
}

impl RunnableSubcommand for ListJobDeclarationsCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let client = session.client()?;
        let mut jobs = client.job_descs(&client.job_list()?)?;
        jobs.retain(|job| self.matches_filter(job));
        session.print(&render_job_table(&jobs, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

impl ListJobDeclarationsCommand {
    fn matches_filter(&self, job: &JobDescription) -> bool {
        let group = self.group.as_ref().is_none_or(|group| *group == job.group);
        let text = self.text.as_ref().is_none_or(|text| {
            let text = text.to_lowercase();
            job.name.contains(&text) || job.summary.to_lowercase().contains(&text)
        });
        group && text
    }
}

/// Renders the jobs, sorted by group and name.
pub fn render_job_table(jobs: &[JobDescription], screen: &OutputSettings) -> String {
    let mut jobs: Vec<_> = jobs.iter().collect();
    jobs.sort_by_key(|job| (job.group.as_str(), job.name.as_str()));
    if screen.json {
        let list = jobs.iter().map(|job| {
            json!({"name": job.name, "group": job.group, "kind": job.kind,
                   "description": job.summary})
        });
        return screen.render_value(&Value::from_iter(list));
    }
    let rows: Vec<Vec<_>> = jobs
        .iter()
        .map(|job| {
            let tone = match job.kind.as_str() {
                "read" => TextColour::Good,
                "act" => TextColour::Warning,
                _ => TextColour::Plain,
            };
            vec![
                (job.name.clone(), TextColour::Plain),
                (job.group.clone(), TextColour::Plain),
                (job.kind.clone(), tone),
                (job.summary.clone(), TextColour::Plain),
            ]
        })
        .collect();
    screen.render_table(&["job", "group", "kind", "what it does"], &rows)
}
