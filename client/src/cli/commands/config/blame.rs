//! `tiebeam config blame`: shows the job and the user that set each value.

use super::{params_without_nulls, run_job};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::session::CliSession;
use serde_json::{Value, json};

/// Print who set each value, with the job, revision and time
#[derive(clap::Args, Clone, Debug)]
pub struct ConfigBlameCommand {
    /// The path, e.g. users/alice (default: everything)
    #[arg(value_name = "PATH", value_parser = super::parse_read_path)]
    path: Option<String>,
}

impl ConfigBlameCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let params = params_without_nulls([("path", json!(self.path.unwrap_or_default()))]);
        let result = run_job(session, "config_blame", params, &StartOptions::default())?;
        session.print(&render_blame_table(
            &result.result_output.unwrap_or_default(),
            &session.screen,
        ))?;
        Ok(CliExitStatus::Ok)
    }
}

/// Renders a table from a list of `{path, revision, job, user, time}`, or from a map of such
/// entries by path.
pub fn render_blame_table(blame: &Value, screen: &OutputSettings) -> String {
    let rows: Vec<Vec<_>> = match blame {
        _ if screen.json => return screen.render_value(blame),
        Value::Array(list) => list
            .iter()
            .map(|leaf| blame_row(leaf["path"].as_str().unwrap_or_default(), leaf, screen))
            .collect(),
        Value::Object(map) => {
            map.iter().map(|(path, leaf)| blame_row(path, leaf, screen)).collect()
        }
        other => return screen.render_value(other),
    };
    let time = format!("time ({})", screen.time_zone_name());
    screen.render_table(&["path", "revision", "job", "user", &time], &rows)
}

fn blame_row(path: &str, leaf: &Value, screen: &OutputSettings) -> Vec<(String, TextColour)> {
    let cell = |key: &str| match &leaf[key] {
        Value::Null => String::new(),
        value => screen.render_inline(value),
    };
    let time = screen.format_time(leaf["time"].as_str().unwrap_or_default());
    [path.to_owned(), cell("revision"), cell("job"), cell("user"), time]
        .map(|text| (text, TextColour::Plain))
        .into()
}
