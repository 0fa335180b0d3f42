//! `tiebeam devices`: prints the status table of devices, the worst first.

use super::devices_import::DeviceImportArgs;
use super::subcommand_trait::RunnableSubcommand;
use crate::StartOptions;
use crate::cli::args::time_parsing::whole_seconds;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, TextColour};
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use tiebeam_proto::rows::{self, Concern};

/// The maximum number of devices named in one explanation line below the table. Further devices are
/// only counted.
const NAMED_MAX: usize = 4;

/// Show the state of devices, the worst first
///
/// Without arguments a terminal shows only the devices that need attention. A pipe gets every row,
/// with the explanation as the last column. The probe leaves no record.
///
///   tiebeam devices
///   tiebeam devices 'n[0001-0040]' '!n0007'
///   tiebeam devices group:r12 --checks load,df:/scratch -j
///   tiebeam devices --where state=hung,off --where 'slurm=~down'
///
/// `tiebeam devices import FILE` registers the machines of an inventory: CSV, Ansible, slurm.conf,
/// ClusterShell, genders, pdsh, hosts or YAML. `-` is standard input.
///
///   tiebeam devices import racks.csv --profile r750 --dry-run
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "devices", verbatim_doc_comment)]
pub struct DevicesCommand {
    /// Names, ranges, group:GROUP, LABEL=VALUE, or group:sinfo for devices with a Slurm reason
    /// (default: all)
    #[arg(value_name = "DEVICES")]
    devices: Vec<String>,
    /// The columns, separated by commas; `tiebeam help device_status` lists them
    #[arg(long, value_name = "CHECKS")]
    checks: Vec<String>,
    /// Only rows where CHECK has one of these values (state=hung,off) or matches '<1', '>8' or
    /// '~text'
    #[arg(long = "where", value_name = "CHECK=CONDITION", value_parser = parse_where_condition)]
    conditions: Vec<(String, Value)>,
    /// Also show devices that have no problems
    #[arg(long)]
    all: bool,
    /// Reuse probe results that are at most this many seconds old (default: 5)
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = whole_seconds)]
    max_age: Option<u64>,
    #[command(flatten)]
    import: DeviceImportArgs,
}

fn parse_where_condition(text: &str) -> Result<(String, Value), &'static str> {
    let at = text.find(['=', '<', '>', '~']).ok_or("write CHECK=CONDITION, such as state=hung")?;
    let (check, wanted) = text.split_at(at);
    Ok((check.to_owned(), wanted.strip_prefix('=').unwrap_or(wanted).split(',').collect()))
}

impl RunnableSubcommand for DevicesCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let DevicesCommand { devices, checks, conditions, all, max_age, import } = self;
        if let Some(file) = import.detect_import_file(&devices, session)? {
            return import.run(file, session);
        }
        let is_overview = !all && devices.is_empty() && checks.is_empty() && conditions.is_empty();
        let filter = serde_json::Map::from_iter(conditions.iter().cloned());
        if filter.len() < conditions.len() {
            return Err(CliError::usage("--where takes each check once; write state=hung,off"));
        }
        let devices = (!devices.is_empty()).then_some(devices);
        let params =
            json!({"devices": devices, "checks": checks, "where": filter, "max_age_s": max_age});
        let result = session.client()?.run("device_status", params, &StartOptions::volatile())?;
        let table = result.result_output.unwrap_or_default();
        session.print(&render_device_table(&table, is_overview, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

/// Renders the device table. On a terminal, the explanations follow below it.
pub fn render_device_table(table: &Value, is_overview: bool, screen: &OutputSettings) -> String {
    if screen.json {
        return screen.render_value(&table["rows"]);
    }
    let all = table["rows"].as_array().map_or(&[][..], Vec::as_slice);
    let fine = table["fine"].as_u64().filter(|_| is_overview && screen.terminal).unwrap_or(0);
    let shown = &all[..all.len().saturating_sub(usize::try_from(fine).unwrap_or(0))];
    let mut columns = rows::columns(table);
    columns.extend((!screen.terminal).then_some("why"));
    let cells = |row: &Value| columns.iter().map(|column| styled_cell(&row[column])).collect();
    let text = screen.render_table(&columns, &shown.iter().map(cells).collect::<Vec<_>>());
    let are_up = if fine == 1 { "is up" } else { "are up" };
    match (shown.len(), fine) {
        _ if !screen.terminal => text,
        (0, 0) if is_overview => "no devices yet: see `tiebeam help device_set`\n".to_owned(),
        (0, 0) => "no device fits\n".to_owned(),
        (0, _) => format!("nothing is wrong: {fine} {are_up}\n"),
        (_, 0) => text + &render_problem_explanations(shown, screen),
        _ => format!("{text}{fine} more {are_up}\n{}", render_problem_explanations(shown, screen)),
    }
}

fn styled_cell(value: &Value) -> (String, TextColour) {
    let text = rows::cell(value);
    let tone = match rows::concern(&text) {
        Some(Concern::Bad) => TextColour::Bad,
        Some(Concern::Doubtful) => TextColour::Warning,
        None => TextColour::Plain,
    };
    (text, tone)
}

/// Renders one line per distinct explanation, with the devices that it applies to.
fn render_problem_explanations(rows: &[Value], screen: &OutputSettings) -> String {
    let mut lines: Vec<(&str, Vec<&str>)> = Vec::new();
    for (why, name) in rows.iter().filter_map(|r| r["why"].as_str().zip(r["device"].as_str())) {
        match lines.iter_mut().find(|(known, _)| *known == why) {
            Some((_, names)) => names.push(name),
            None => lines.push((why, vec![name])),
        }
    }
    let line = |(why, names): (&str, Vec<&str>)| {
        let (named, others) = names.split_at(names.len().min(NAMED_MAX));
        let more =
            if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        screen.dim(&screen.escape_to_single_line(&format!("{}{more}: {why}", named.join(", "))))
            + "\n"
    };
    lines.into_iter().map(line).collect()
}
