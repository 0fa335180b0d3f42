//! `tiebeam template servers`: which servers have the present values.

use crate::StartOptions;
use crate::cli::args::time_parsing::parse_seconds;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::TextColour;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_inventory::hostlist::compress_names;

const MAY_BE_MISSING: &str = "servers may be missing: a node was lost or has just started";
const POLL: Duration = Duration::from_millis(500);
/// In the order of the table.
const STATES: [(&str, TextColour); 4] = [
    ("failing", TextColour::Bad),
    ("gone", TextColour::Warning),
    ("behind", TextColour::Warning),
    ("current", TextColour::Good),
];

/// Show which servers with `tiebeam render --watch` have the present values
///
///   tiebeam template servers --path app/shop --wait 5m
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub(super) struct ServersCommand {
    /// Only the servers of this template
    #[arg(long)]
    name: Option<String>,
    /// Only the servers that read this path
    #[arg(long)]
    path: Option<String>,
    /// Wait until all are current; end with 1 if one fails, none is left, or the time is over
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    wait: Option<Duration>,
}

fn rows(survey: &Value) -> &[Value] {
    survey["servers"].as_array().map_or(&[], Vec::as_slice)
}

fn hosts<'a>(survey: &'a Value, state: &str) -> Vec<&'a str> {
    rows(survey)
        .iter()
        .filter(|row| row["state"] == state)
        .filter_map(|row| row["host"].as_str())
        .collect()
}

/// `None` while the wait goes on.
fn verdict(survey: &Value, is_over: bool) -> Option<Result<(), String>> {
    let [failing, _, behind, current] = STATES.map(|(state, _)| hosts(survey, state));
    if !failing.is_empty() {
        Some(Err(format!("the values fail on {}", compress_names(failing))))
    } else if let Some(host) = rows(survey).iter().find_map(|row| row["held_up_by"].as_str()) {
        Some(Err(format!("the values are held up, because {host} has failed with them")))
    } else if !behind.is_empty() {
        is_over.then(|| Err(format!("the time is over; still behind: {}", compress_names(behind))))
    } else if survey["unknown_for_s"] != 0 {
        is_over.then(|| Err(format!("the time is over, and {MAY_BE_MISSING}")))
    } else if current.is_empty() {
        Some(Err("no matching server reports to the cluster".to_owned()))
    } else {
        Some(Ok(()))
    }
}

fn print(session: &CliSession, survey: &Value) -> Result<(), CliError> {
    let screen = &session.screen;
    if screen.json || screen.format.is_some() {
        return session.print_value(&survey["servers"]);
    }
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for row in rows(survey) {
        let text = |key| row[key].as_str().unwrap_or_default();
        let rank = STATES.iter().position(|(state, _)| row["state"] == *state).unwrap_or(0);
        let held_up = row["held_up_by"].as_str().map(|host| format!("held up by {host}"));
        let why = held_up.unwrap_or_else(|| text("error").to_owned());
        groups.entry((text("template"), rank, why)).or_default().push(text("host"));
    }
    let lines = groups.into_iter().map(|((template, rank, error), hosts)| {
        let (state, colour) = STATES[rank];
        let plain = |text: String| (text, TextColour::Plain);
        let count = plain(hosts.len().to_string());
        let colon = if error.is_empty() { "" } else { ": " };
        let hosts = plain(format!("{}{colon}{error}", compress_names(hosts)));
        vec![plain(template.to_owned()), (state.to_owned(), colour), count, hosts]
    });
    let header = ["TEMPLATE", "STATE", "COUNT", "HOSTS"];
    session.print_result(&screen.render_table(&header, &Vec::from_iter(lines)))
}

impl ServersCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let filters = [("name", self.name), ("path", self.path)];
        let mut params = Value::from_iter(filters.into_iter().filter(|(_, it)| it.is_some()));
        params["coverage"] = json!(true);
        let client = session.client()?;
        let begun = Instant::now();
        let mut has_told = false;
        loop {
            let read = client.run("template_servers", params.clone(), &StartOptions::volatile());
            let is_over = self.wait.is_none_or(|wait| begun.elapsed() >= wait);
            match read.map_err(CliError::from) {
                Err(error) if is_over || error.exit_status() != CliExitStatus::Unreachable => {
                    return Err(error);
                }
                Err(_) => {}
                Ok(result) => {
                    let survey = result.result_output.unwrap_or_default();
                    if let Some(ended) =
                        self.wait.map_or(Some(Ok(())), |_| verdict(&survey, is_over))
                    {
                        let gone = compress_names(hosts(&survey, "gone"));
                        session.print_warnings(result.result_warnings);
                        if self.wait.is_some() && !gone.is_empty() {
                            session.print_warnings(vec![format!("gone, and not awaited: {gone}")]);
                        }
                        print(session, &survey)?;
                        ended.map_err(|message| CliError::Failed { message, hint: None })?;
                        return Ok(CliExitStatus::Ok);
                    }
                    if survey["unknown_for_s"] != 0 && !std::mem::replace(&mut has_told, true) {
                        session.print_note_to_stderr(&format!("waiting, because {MAY_BE_MISSING}"));
                    }
                }
            }
            std::thread::sleep(POLL);
        }
    }
}
