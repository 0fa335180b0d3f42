//! `tiebeam history`: lists, searches and counts past jobs. Its subcommands have their own files.

mod export;
mod filter_args;

use super::subcommand_trait::RunnableSubcommand;
use super::verify::VerifyJobFilesCommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::job_status;
use crate::cli::output::output_settings::{OutputSettings, TextColour, colour_for_status};
use crate::cli::output::progress_bar::ScanProgress;
use crate::cli::session::CliSession;
use crate::cli::session::support_bundle_reader::{SupportBundleInputArgs, SupportBundleReader};
use crate::{Error, StartOptions};
use filter_args::HistoryFilterArgs;
use serde_json::{Map, Value, json};
use std::ops::ControlFlow;
use tiebeam_history::index_fields::add_access_fields;
use tiebeam_history::index_fields::add_unindexed_fields;
use tiebeam_history::job_counts::GroupedJobCounts;
use tiebeam_history::search_request::HistorySearchRequest;
use tiebeam_proto::Stage;

/// The most records fetched per call.
const PAGE_SIZE: usize = 200;

/// List, search or count jobs: running jobs first, then the others, most recently ended first
///
/// On a terminal a table without reads, in local time; in a pipe one tab-separated line each (id,
/// submitted in UTC, name, user, outcome or stage, revision, reason, and with --text the excerpt);
/// with -j the records. You see your own jobs; root, members of exaadm and auditors see all.
///
///   tiebeam history --by alice --outcome failed --since yesterday
///   tiebeam history --text 'no space' --since 7d
///   tiebeam history --count day,outcome --name command_run
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "history", verbatim_doc_comment, args_conflicts_with_subcommands = true)]
pub struct ListJobHistoryCommand {
    #[command(subcommand)]
    below: Option<HistorySubcommand>,
    #[command(flatten)]
    filter: HistoryFilterArgs,
    /// The maximum number of jobs
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 50)]
    limit: u64,
    /// List all matching jobs
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Also list read-only jobs. Without this option they are hidden when printing to a terminal
    #[arg(long)]
    reads: bool,
    /// Count the ended jobs by one or two of name, user, outcome, kind, day and hour
    #[arg(long, value_name = "KEYS", value_delimiter = ',', conflicts_with = "limit")]
    count: Vec<String>,
    #[command(flatten)]
    bundle: SupportBundleInputArgs,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum HistorySubcommand {
    Export(Box<export::HistoryExportCommand>),
    /// Have the raft voters sign the history's current hash, and print the signed checkpoint; keep
    /// it outside the cluster for `tiebeam verify --known`
    Checkpoint,
    Verify(VerifyJobFilesCommand),
}

impl RunnableSubcommand for ListJobHistoryCommand {
    fn run(mut self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        match self.below.take() {
            Some(HistorySubcommand::Verify(verify)) => return verify.run(session),
            Some(HistorySubcommand::Export(export)) => return export.run(session),
            Some(HistorySubcommand::Checkpoint) => {
                let signed = make_checkpoint(&session.client()?)?;
                session.print(&format!("{signed}\n"))?;
            }
            None if self.count.is_empty() => self.list(session)?,
            None => self.count(session)?,
        }
        Ok(CliExitStatus::Ok)
    }
}

fn make_checkpoint(client: &crate::blocking::Client) -> Result<Value, Error> {
    let result = client.run("history_checkpoint", json!({}), &StartOptions::default())?;
    Ok(result.result_output.unwrap_or_default())
}

fn parse_request(filter: Map<String, Value>) -> Result<HistorySearchRequest, CliError> {
    Ok(HistorySearchRequest::from_json(&Value::Object(filter)).map_err(Error::Rpc)?)
}

impl ListJobHistoryCommand {
    fn open(
        &self,
        session: &mut CliSession,
    ) -> Result<(Option<SupportBundleReader>, Map<String, Value>), CliError> {
        let bundle = self.bundle.open(session)?;
        let filter = self.filter.to_rpc_params(|| match &bundle {
            Some(bundle) => Ok(bundle.report.header.nodes.clone()),
            None => filter_args::node_names(session),
        })?;
        Ok((bundle, filter))
    }

    fn list(&self, session: &mut CliSession) -> Result<(), CliError> {
        let wanted = if self.all { usize::MAX } else { self.limit as usize };
        // Most jobs that people run are read-only and would clutter the list. Hide them on a
        // terminal, unless the filter asks for them.
        let hides_reads = session.screen.terminal && !session.screen.json;
        let hides_reads = hides_reads && !self.reads && !self.filter.is_specific();
        let mut records = Vec::new();
        let mut take = |record: Value| {
            records.extend(Some(record).filter(|record| !hides_reads || record["kind"] != "read"));
            if records.len() < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let (bundle, mut filter) = self.open(session)?;
        if let Some(bundle) = bundle {
            list_bundle(&bundle, &parse_request(filter)?, take)?;
        } else {
            filter.insert("limit".to_owned(), json!(wanted.clamp(1, PAGE_SIZE)));
            let progress = ScanProgress::new();
            for page in session.client()?.history_pages(filter) {
                let page = page.map_err(|error| self.filter.add_login_hint(error, session))?;
                if page.records.into_iter().try_for_each(&mut take).is_break() {
                    break;
                }
                if let Some(next) = page.cursor {
                    progress.show(format!("searching at record {}", next.trim_start_matches('h')));
                }
            }
            if records.is_empty() {
                self.filter.warn_of_unknown_names(session);
            }
        }
        records.truncate(wanted);
        session.print(&render_history_table(&records, &session.screen))
    }

    fn count(&self, session: &mut CliSession) -> Result<(), CliError> {
        let keys = Vec::from_iter(self.count.iter().map(String::as_str));
        let (bundle, mut filter) = self.open(session)?;
        let counts = if let Some(bundle) = bundle {
            filter.insert("count".to_owned(), json!(keys));
            let request = parse_request(filter)?;
            let mut counts = GroupedJobCounts::new(&request.count);
            bundle.search(&request, |_, fields, _| {
                counts.add(fields);
                ControlFlow::<()>::Continue(())
            })?;
            counts.to_rows()
        } else {
            let counted = session.client()?.history_counts(&keys, &filter);
            let counted = counted.map_err(|error| self.filter.add_login_hint(error, session))?;
            session.print_warnings(Vec::from_iter(export::describe_missing(&counted.missing)));
            if counted.counts.is_empty() {
                self.filter.warn_of_unknown_names(session);
            }
            counted.counts
        };
        session.print(&render_counts(&keys, &counts, &session.screen))
    }
}

fn list_bundle(
    bundle: &SupportBundleReader,
    request: &HistorySearchRequest,
    mut take: impl FnMut(Value) -> ControlFlow<()>,
) -> Result<(), CliError> {
    bundle.search(request, |record, fields, found| {
        let mut summary = fields.to_summary_json(record.line.index);
        found.add_to_summary(&mut summary);
        if let Ok(job) = serde_json::from_slice(record.canonical) {
            add_unindexed_fields(&mut summary, &job);
        } else {
            add_access_fields(&mut summary, record.canonical);
        }
        take(summary)
    })?;
    Ok(())
}

fn render_counts(keys: &[&str], counts: &[Value], screen: &OutputSettings) -> String {
    if screen.json {
        return screen.render_value(&json!(counts));
    }
    let columns = || keys.iter().copied().chain(["count"]);
    let title = |key| match key {
        "day" if screen.terminal => "day (UTC)",
        "hour" if screen.terminal => "hour (UTC)",
        key => key,
    };
    let cell = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let row =
        |row: &Value| Vec::from_iter(columns().map(|key| (cell(&row[key]), TextColour::Plain)));
    screen.render_table(
        &Vec::from_iter(columns().map(title)),
        &Vec::from_iter(counts.iter().map(row)),
    )
}

/// Renders the records as a table, or as JSON.
pub fn render_history_table(records: &[Value], screen: &OutputSettings) -> String {
    if screen.json {
        return screen.render_value(&json!(records));
    }
    let rows: Vec<Vec<_>> = records.iter().map(|record| history_row(record, screen)).collect();
    let submitted = format!("submitted ({})", screen.time_zone_name());
    let mut header = vec!["job", &submitted, "name", "user", "outcome", "rev", "reason"];
    header.extend(records.iter().any(|record| record["match"].is_object()).then_some("match"));
    screen.render_table(&header, &rows)
}

/// Builds the table row for a summary or a full record. Audit records and addenda (late additions
/// to a finished job's record) have no outcome, so the name column shows their type.
fn history_row(record: &Value, screen: &OutputSettings) -> Vec<(String, TextColour)> {
    let first = |keys: &[&str]| {
        let found = keys.iter().find_map(|key| record[*key].as_str());
        found.unwrap_or_default().to_owned()
    };
    let stage = || match record["stage"].as_str() {
        Some(stage) => stage.to_owned(),
        None => job_status::latest_stage(record).map_or("", Stage::name).to_owned(),
    };
    let previewed = screen.terminal && record["mode"] == "dry_run" && record["outcome"] == "ok";
    let outcome = match previewed {
        true => "previewed".to_owned(),
        false => record["outcome"].as_str().map_or_else(stage, str::to_owned),
    };
    let tone = colour_for_status(&outcome);
    let time = match record["stages"]["submitted"].as_str() {
        Some(time) => time.to_owned(),
        None => first(&["submitted", "time"]),
    };
    let name = match record["kind"].as_str() {
        Some("addendum") => "late news".to_owned(),
        _ => first(&["name", "audit"]),
    };
    let revision = record["revision"].as_u64().or(record["result"]["result_revision"].as_u64());
    let mut cells = vec![
        (first(&["job"]), TextColour::Plain),
        (screen.format_time(&time), TextColour::Plain),
        (name, TextColour::Plain),
        (first(&["user"]), TextColour::Plain),
        (outcome, tone),
        (revision.map_or_else(String::new, |number| number.to_string()), TextColour::Plain),
        (first(&["reason", "object", "note"]), TextColour::Plain),
    ];
    let found = &record["match"];
    if let Some((field, excerpt)) = found["field"].as_str().zip(found["excerpt"].as_str()) {
        let text = if screen.terminal { format!("{field}: {excerpt}") } else { excerpt.to_owned() };
        cells.push((text, TextColour::Plain));
    }
    cells
}
