//! `tiebeam databases`: prints one row for each database. Databases that are down or have problems
//! come first.

use super::subcommand_trait::RunnableSubcommand;
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::list_formats::CliOutputFormat;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::output::sizes_and_transfer_bar::format_bytes;
use crate::cli::session::CliSession;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cmp::Reverse;

const COLUMNS: [&str; 8] =
    ["database", "state", "primary", "standbys", "failover", "lag", "backup", "problem"];

/// List the databases with their primary, standbys and worst problem
///
/// The state is running (accepts writes), startup (should accept writes but does not), shutdown
/// (stopping) or setup (stopped). `tiebeam exec db_info db_name: NAME` has the details.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "databases", verbatim_doc_comment)]
pub struct DatabasesCommand {
    /// Only these databases
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

/// The fields of `db_info` that a row needs.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DatabaseInfoOutput {
    name: String,
    state: String,
    primary: Option<String>,
    failover_ready: bool,
    problems: Vec<String>,
    last_backup: Option<String>,
    warning: Option<String>,
    instances: Vec<DatabaseInstanceStatusOutput>,
    config: DatabaseNodePlacementOutput,
}

#[derive(Deserialize)]
struct DatabaseInstanceStatusOutput {
    role: String,
    lag_bytes: Option<u64>,
    unreplayed_bytes: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DatabaseNodePlacementOutput {
    active: Vec<u32>,
    vacancies: usize,
}

/// One row of the database list. Every output format except the table serializes it directly.
#[derive(Serialize)]
struct DatabaseListRow {
    name: String,
    state: String,
    primary: Option<String>,
    standbys: usize,
    standbys_wanted: usize,
    failover_ready: bool,
    /// The lag of the standby that is furthest behind.
    lag_bytes: Option<u64>,
    problems: Vec<String>,
    last_backup: Option<String>,
    /// The most WAL that an instance has yet to replay.
    unreplayed_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl From<DatabaseInfoOutput> for DatabaseListRow {
    fn from(info: DatabaseInfoOutput) -> DatabaseListRow {
        let standbys = || info.instances.iter().filter(|instance| instance.role == "standby");
        DatabaseListRow {
            standbys: standbys().count(),
            standbys_wanted: (info.config.active.len() + info.config.vacancies).saturating_sub(1),
            lag_bytes: standbys().filter_map(|standby| standby.lag_bytes).max(),
            unreplayed_bytes: info.instances.iter().filter_map(|one| one.unreplayed_bytes).max(),
            name: info.name,
            state: info.state,
            primary: info.primary,
            failover_ready: info.failover_ready,
            problems: info.problems,
            last_backup: info.last_backup,
            warning: info.warning,
        }
    }
}

impl DatabaseListRow {
    fn is_down(&self) -> bool {
        self.state == "startup"
    }

    fn cells(&self, screen: &OutputSettings) -> Vec<(String, TextColour)> {
        let plain = |text: Option<String>| (text.unwrap_or("-".to_owned()), TextColour::Plain);
        let state_colour = match self.state.as_str() {
            "running" => TextColour::Good,
            _ if self.is_down() => TextColour::Bad,
            _ => TextColour::Warning,
        };
        let failover = match self.failover_ready {
            true => ("ready".to_owned(), TextColour::Good),
            false => ("no".to_owned(), TextColour::Warning),
        };
        // A terminal has no room for both lags, so it gets the larger one.
        let lag_bytes = self.lag_bytes.max(self.unreplayed_bytes.filter(|_| screen.terminal));
        // A script takes any text in the column for a problem.
        let warning = self.warning.as_ref().filter(|_| screen.terminal);
        let notes = self.problems.first().cloned().into_iter();
        let notes = notes.chain(warning.map(|text| screen.format_times(text)));
        let mut cells = vec![
            plain(Some(self.name.clone())),
            (
                if screen.terminal && self.state == "setup" { "stopped" } else { &self.state }
                    .to_owned(),
                state_colour,
            ),
            plain(self.primary.clone()),
            plain(Some(format!("{} of {}", self.standbys, self.standbys_wanted))),
            failover,
            plain(lag_bytes.map(format_bytes)),
            plain(Some(
                self.last_backup.as_ref().map_or("never".into(), |at| screen.format_time(at)),
            )),
            plain(notes.reduce(|problem, warning| format!("{problem}; {warning}"))),
        ];
        if !screen.terminal {
            cells.push(plain(self.unreplayed_bytes.map(format_bytes)));
        }
        cells
    }
}

/// Renders the outputs of `db_info`, worst first.
pub fn render_database_table(infos: &[Value], screen: &OutputSettings) -> String {
    let parse = |info| DatabaseInfoOutput::deserialize(info).unwrap_or_default();
    let mut rows = Vec::from_iter(infos.iter().map(parse).map(DatabaseListRow::from));
    rows.sort_by_key(|row| Reverse((row.is_down(), !row.problems.is_empty())));
    if screen.json || screen.format.is_some_and(|format| format != CliOutputFormat::Table) {
        return screen.render_value(&json!(rows));
    }
    screen.render_table(&COLUMNS, &Vec::from_iter(rows.iter().map(|row| row.cells(screen))))
}

impl RunnableSubcommand for DatabasesCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let client = session.client()?;
        let read = |job, params| {
            let result = client.run(job, params, &StartOptions::volatile());
            result.map(|result| result.result_output.unwrap_or_default())
        };
        let names = match self.names.is_empty() {
            true => serde_json::from_value(read("db_list", json!({}))?).unwrap_or_default(),
            false => self.names,
        };
        let read_info = |name: &String| read("db_info", json!({"db_name": name}));
        let infos = names.iter().map(read_info).collect::<Result<Vec<Value>, _>>()?;
        session.print(&render_database_table(&infos, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}
