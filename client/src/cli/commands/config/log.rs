//! `tiebeam config log`: lists revisions with their authors.

use super::{params_without_nulls, run_job};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::session::CliSession;
use serde_json::{Value, json};

/// Print the revisions, the newest first: time, user, job, reason, what changed
#[derive(clap::Args, Clone, Debug)]
pub struct ConfigLogCommand {
    /// Only revisions that changed something at this path
    #[arg(value_name = "PATH", value_parser = super::parse_read_path)]
    path: Option<String>,
    /// The earliest revision, or a time: 2h, yesterday, "2026-12-22 14:30", or RFC 3339
    #[arg(long, value_name = "REVISION|TIME")]
    since: Option<String>,
    /// The maximum number of revisions
    #[arg(long, short = 'n', value_name = "NUMBER")]
    limit: Option<u64>,
    /// Also show the old and the new values
    #[arg(long)]
    values: bool,
}

impl ConfigLogCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let since = match &self.since {
            Some(text) if text.parse::<u64>().is_err() => {
                Some(crate::cli::args::time_parsing::parse_time(text)?)
            }
            since => since.clone(),
        };
        let params = params_without_nulls([
            ("path", json!(self.path)),
            ("since", json!(since)),
            ("limit", json!(self.limit)),
            ("values", json!(self.values.then_some(true))),
        ]);
        let result = run_job(session, "config_log", params, &StartOptions::default())?;
        session.print(&render_revision_table(
            &result.result_output.unwrap_or_default(),
            &session.screen,
        ))?;
        Ok(CliExitStatus::Ok)
    }
}

/// Renders a list of `{revision, time, user, job, reason, summary}` as a table.
pub fn render_revision_table(log: &Value, screen: &OutputSettings) -> String {
    let Some(list) = log.as_array().filter(|_| !screen.json) else {
        return screen.render_value(log);
    };
    let rows: Vec<Vec<_>> = list.iter().map(|entry| revision_row(entry, screen)).collect();
    let time = format!("time ({})", screen.time_zone_name());
    screen.render_table(&["revision", &time, "user", "job", "reason", "summary"], &rows)
}

fn revision_row(entry: &Value, screen: &OutputSettings) -> Vec<(String, TextColour)> {
    let cell = |key: &str| match &entry[key] {
        Value::Null => String::new(),
        value => screen.render_inline(value),
    };
    let time = screen.format_time(entry["time"].as_str().unwrap_or_default());
    [cell("revision"), time, cell("user"), cell("job"), cell("reason"), cell("summary")]
        .map(|text| (text, TextColour::Plain))
        .into()
}
