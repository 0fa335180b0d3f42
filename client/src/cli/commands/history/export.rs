//! `tiebeam history export`: streams records to standard output as JSON Lines, CSV or a bundle.

use super::filter_args::HistoryFilterArgs;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::list_formats::{CliOutputFormat, csv_cell};
use crate::cli::output::progress_bar::ScanProgress;
use crate::cli::output::sizes_and_transfer_bar::format_bytes;
use crate::cli::session::CliSession;
use crate::{Error, ExportPage};
use serde_json::{Map, Value, json};
use tiebeam_history::export_line::HistoryExportLine;
use tiebeam_history::export_request::HistoryExportRequest;
use tiebeam_proto::timeline::{Names, Placed, Seen, rows};
use tiebeam_proto::{ErrorCode, report};

const CSV_HEADER: &str = "index,time,type,job,name,user,outcome,revision,source,reason,text\n";

/// Print the final records, oldest first
///
/// Each line is {index, type, time, record}; `type` is job, access, event or addendum. Exit status
/// 1 if records of the range are missing. A bundle has every record of a period between two
/// signed checkpoints: `verify`, and `what-happened`, `history` and `show` with --from, read it
/// without a cluster.
///
///   tiebeam history export --since 30d > h.jsonl
///   tiebeam history export --by alice --format csv > alice.csv
///   tiebeam history export --bundle --since yesterday --no-output > case-4711.jsonl
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub(super) struct HistoryExportCommand {
    #[command(flatten)]
    filter: HistoryFilterArgs,
    /// Only the records after this index, for a collector that has the earlier ones
    #[arg(long, value_name = "INDEX")]
    after: Option<u64>,
    /// The format (default: jsonl)
    #[arg(long, value_enum)]
    format: Option<HistoryExportFormat>,
    /// Make a support bundle; it takes no filter but --since and --until
    #[arg(long)]
    bundle: bool,
    /// Leave out what commands printed; parameters and values stay
    #[arg(long)]
    no_output: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum HistoryExportFormat {
    Jsonl,
    Csv,
}

impl HistoryExportCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let is_csv =
            self.format.map_or(session.options.output == Some(CliOutputFormat::Csv), |format| {
                format == HistoryExportFormat::Csv
            });
        let mut filter = self.to_rpc_params(is_csv, session)?;
        if self.bundle {
            filter.insert("last".to_owned(), json!(sign_end_of_bundle(session)?));
        }
        if self.no_output {
            let text = "outputs are left out, but parameters and configuration values stay";
            session.print_warnings(vec![text.to_owned()]);
        }
        let client = session.client()?;
        let progress = ScanProgress::new();
        let mut missing = Vec::new();
        let mut header = if is_csv { CSV_HEADER } else { "" };
        let mut bytes = 0;
        loop {
            let page = client.history_export(&filter);
            let ExportPage { lines, cursor, missing: lacking, warnings, nodes } =
                page.map_err(|error| self.filter.add_login_hint(error, session))?;
            let text = if is_csv { render_csv(&lines, &nodes) } else { lines };
            session.print(std::mem::take(&mut header))?;
            session.print(&session.screen.escape_text(&text))?;
            session.print_warnings(warnings);
            missing.extend(lacking);
            let Some(cursor) = cursor else { break };
            filter.insert("cursor".to_owned(), json!(cursor));
            bytes += text.len() as u64;
            if !session.screen.terminal {
                progress.show(format!("{} exported", format_bytes(bytes)));
            }
        }
        let Some(message) = describe_missing(&missing) else { return Ok(CliExitStatus::Ok) };
        let hint = "retention has deleted them, or the node still fetches them: see history_verify";
        Err(CliError::Failed { message, hint: Some(hint.to_owned()) })
    }

    /// Builds and validates the parameters of `history_export`. The client validates them itself,
    /// so that invalid options fail before the cluster is asked to sign a checkpoint for a bundle.
    fn to_rpc_params(
        &self,
        is_csv: bool,
        session: &mut CliSession,
    ) -> Result<Map<String, Value>, CliError> {
        if self.bundle && is_csv {
            return Err(CliError::usage_with_hint("a bundle is JSON Lines", "leave out --format"));
        }
        let mut filter = self.filter.to_rpc_params(|| super::filter_args::node_names(session))?;
        let own = [
            ("after", self.after.map(Value::from)),
            ("bundle", self.bundle.then_some(json!(true))),
            ("outputs", self.no_output.then_some(json!(false))),
            ("details", is_csv.then_some(json!(true))),
        ];
        filter.extend(own.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
        HistoryExportRequest::from_json(&json!(filter)).map_err(Error::Rpc)?;
        Ok(filter)
    }
}

/// Asks the cluster to sign a checkpoint of its history, so that the support bundle's newest
/// records can be verified. Returns the index of the last record that the checkpoint covers.
///
/// If the cluster cannot sign, this prints a warning and returns `None`. The export must still work
/// then, because a support bundle is needed most when the cluster is unhealthy. A refused login or
/// a missing right is still an error.
fn sign_end_of_bundle(session: &mut CliSession) -> Result<Option<u64>, CliError> {
    match super::make_checkpoint(&session.client()?) {
        Ok(signed) => Ok(signed["checkpoint"]["index"].as_u64()),
        Err(error @ Error::Login { .. }) => Err(error.into()),
        Err(Error::Rpc(error)) if error.code == ErrorCode::Forbidden => {
            Err(Error::Rpc(error.hint("only root, exaadm and auditor get a bundle")).into())
        }
        Err(error) => {
            let text = format!("there is no new checkpoint: {}", report::chain(&error));
            session.print_warnings(vec![text]);
            Ok(None)
        }
    }
}

/// Names the records that the node lacks, if there are any. Adjacent ranges are joined.
pub(super) fn describe_missing(ranges: &[(u64, u64)]) -> Option<String> {
    let runs = ranges.chunk_by(|(_, end), (start, _)| end + 1 == *start);
    let runs = runs.filter_map(|run| Some(format!("{} to {}", run.first()?.0, run.last()?.1)));
    let named = Vec::from_iter(runs).join(", ");
    (!named.is_empty()).then(|| format!("records {named} are missing"))
}

fn render_csv(lines: &str, names: &Names) -> String {
    let lines = lines.lines().filter_map(|line| HistoryExportLine::parse(line.as_bytes()));
    lines
        .map(|line| format!("{}\n", csv_row(&line, names).map(|cell| csv_cell(&cell)).join(",")))
        .collect()
}

fn csv_row(line: &HistoryExportLine<'_>, names: &Names) -> [Value; 11] {
    let canonical = line.canonical().unwrap_or_default();
    let record: Value = serde_json::from_slice(canonical).unwrap_or_default();
    let first = |pointers: &[&str]| {
        pointers.iter().find_map(|pointer| record.pointer(pointer)).cloned().unwrap_or_default()
    };
    let seen = Seen::read(canonical);
    let placed = Placed { index: line.index, time: seen.at(), seen, off_s: 0, log: 0 };
    [
        json!(line.index),
        json!(line.time),
        json!(line.kind),
        first(&["/job", "/addendum"]),
        first(&["/name", "/audit", "/event"]),
        first(&["/user"]),
        first(&["/outcome"]),
        first(&["/result/result_revision"]),
        first(&["/request/peer", "/source"]),
        first(&["/reason"]),
        json!(rows::row(&placed, names).map(|row| row.text)),
    ]
}
