//! `tiebeam follow`: streams the progress of one job, or the events of the cluster.

use super::result_printer;
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::child_jobs::ChildJobProgressTracker;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::job_status;
use crate::cli::output::output_settings::{OutputSettings, TextColour, colour_for_status};
use crate::cli::output::progress_bar::{self, JobProgressBar, POLL_INTERVAL};
use crate::cli::session::CliSession;
use crate::error::Error;
use crate::{EventFilter, JobsFilter};
use serde_json::Value;
use std::time::Duration;

/// Follow a job to its end, or follow the cluster's events
///
/// With an id, prints the job's stages, its commands and their live output from any node, then the
/// job's output, and exits as `exec` does. If a command prints a lot at once, only the last part is
/// shown. A terminal also gets a progress bar. Without an id, prints events until interrupted,
/// starting after the --since cursor if one is given. With -j, prints one JSON object per line.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "follow", verbatim_doc_comment)]
pub struct FollowCommand {
    /// The job's id
    #[arg(value_name = "ID")]
    job: Option<String>,
    /// List child jobs even when the output is piped
    #[arg(long)]
    parts: bool,
    /// Follow your newest job that is not read-only
    #[arg(long, conflicts_with_all = ["job", "all", "kinds", "since"])]
    last: bool,
    /// Show events of all jobs that you may see, not only your own
    #[arg(long, conflicts_with = "job")]
    all: bool,
    /// Only these kinds of events: stage, command, progress, config, node, cluster, master. The
    /// kinds node, cluster and master are shown only if you list them
    #[arg(long, value_name = "KIND", value_delimiter = ',', conflicts_with = "job")]
    kinds: Vec<String>,
    /// Begin after this event
    #[arg(long, value_name = "CURSOR", conflicts_with = "job")]
    since: Option<String>,
}

impl RunnableSubcommand for FollowCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if self.job.is_none() && !self.last {
            return self.follow_events(session);
        }
        let parts = (self.parts || session.screen.terminal && !session.screen.json)
            .then(ChildJobProgressTracker::default);
        follow_job(&session.job_id_or_newest(self.job)?, parts, session)
    }
}

fn follow_job(
    job: &str,
    mut parts: Option<ChildJobProgressTracker>,
    session: &mut CliSession,
) -> Result<CliExitStatus, CliError> {
    let client = session.client()?;
    let bar = progress_bar::is_stderr_interactive().then(JobProgressBar::new);
    let mut previous = Value::Null;
    // The first poll does not wait, so that the user sees the job's state immediately.
    let mut poll_wait = Duration::ZERO;
    loop {
        let done = client.wait(job, Some(poll_wait))?;
        let info = client.info(job)?;
        let mut new = job_status::status_changes_since_last_poll(&previous, &info);
        new.extend(job_status::command_output_since_last_poll(&previous, &info));
        let mut lines: String = new.iter().map(|fact| fact.render(job, &session.screen)).collect();
        if let Some(parts) = &mut parts {
            let updates = parts.render_updates(&info, &client, &session.screen)?;
            lines.insert_str(if done { 0 } else { lines.len() }, &updates);
        }
        match &bar {
            Some(bar) if !lines.is_empty() => bar.print_above(|| session.print(&lines))?,
            Some(_) => {}
            None => session.print(&lines)?,
        }
        if done {
            break;
        }
        // Do not update the progress bar if the job finished between the `wait` and `info` calls.
        if let Some(bar) = bar.as_ref().filter(|_| info["outcome"].is_null()) {
            bar.update(job, &info);
        }
        (previous, poll_wait) = (info, POLL_INTERVAL);
    }
    drop(bar);
    let result = client.result(job)?;
    if session.screen.json {
        let line = format!("{}\n", serde_json::json!(result));
        session.print_result(&session.screen.escape_text(&line))?;
        return Ok(CliExitStatus::from_result_code(result.result_code));
    }
    result_printer::print_job_result(&result, session)
}

impl FollowCommand {
    fn follow_events(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let jobs = if self.all { JobsFilter::All } else { JobsFilter::Mine };
        let filter = EventFilter { jobs, kinds: self.kinds, since: self.since };
        for event in session.client()?.events(filter) {
            match event {
                Ok(event) => session.print(&render_event(&event.value, &session.screen))?,
                Err(Error::EventGap { from }) => {
                    session.print_note_to_stderr(&format!(
                        "warning: events before {from} may be missing"
                    ));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(CliExitStatus::Ok)
    }
}

/// Renders one event as a line.
pub fn render_event(event: &Value, screen: &OutputSettings) -> String {
    if screen.json {
        return screen.escape_text(&format!("{event}\n")).into_owned();
    }
    let text = |key: &str| event[key].as_str().unwrap_or_default();
    let (what, tone) = match text("kind") {
        "stage" => {
            let outcome = text("outcome");
            let colon = if outcome.is_empty() { "" } else { ": " };
            let line =
                format!("{} {} {}{colon}{outcome}", text("job"), text("name"), text("stage"));
            (line, colour_for_status(outcome))
        }
        "command" => {
            let job = text("job");
            let command = text("command");
            let result = text("result");
            (
                format!("{job} {command} on node {}: {result}", event["node"]),
                colour_for_status(result),
            )
        }
        "config" => {
            (format!("revision {} by {}", event["revision"], text("job")), TextColour::Plain)
        }
        _ => (format_event_as_pairs(event), TextColour::Plain),
    };
    let what = screen.escape_to_single_line(&what);
    if screen.terminal {
        let time = format!("{:<19}", screen.format_time(text("time")));
        format!("{} {}\n", screen.dim(&time), screen.colourize(&what, tone))
    } else {
        let line = [text("cursor"), text("time"), text("kind")]
            .map(|cell| screen.escape_to_single_line(cell));
        format!("{}\t{what}\n", line.join("\t"))
    }
}

/// Formats an event of any other kind as `key value` pairs, without the fields that every line
/// already shows.
fn format_event_as_pairs(event: &Value) -> String {
    let rest = event.as_object().into_iter().flatten();
    let shown = ["cursor", "kind", "time"];
    let parts =
        rest.filter(|(key, _)| !shown.contains(&key.as_str())).map(|(key, value)| match value {
            Value::String(text) => format!("{key} {text}"),
            other => format!("{key} {other}"),
        });
    let text = parts.collect::<Vec<_>>().join(", ");
    format!("{}: {text}", event["kind"].as_str().unwrap_or_default())
}
