//! `tiebeam history`: lists past jobs. `tiebeam history verify DIR` checks job files offline.

use super::subcommand_trait::RunnableSubcommand;
use super::verify::VerifyJobFilesCommand;
use crate::Error;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::job_status;
use crate::cli::output::output_settings::{OutputSettings, TextColour, colour_for_status};
use crate::cli::session::CliSession;
use serde_json::{Map, Value, json};
use tiebeam_proto::{ErrorCode, RpcError, Stage};

/// The most records fetched per call.
const PAGE_SIZE: u64 = 200;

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
}

#[derive(clap::Subcommand, Clone, Debug)]
enum HistorySubcommand {
    Verify(VerifyJobFilesCommand),
}

#[derive(clap::Args, Clone, Debug)]
struct HistoryFilterArgs {
    /// Only this job, e.g. user_create
    #[arg(long, value_name = "JOB")]
    name: Option<String>,
    /// Only jobs that this user started
    #[arg(long, value_name = "USER")]
    by: Option<String>,
    /// Only jobs that this node ran as master, or for which it ran a command
    #[arg(long, value_name = "ID")]
    node: Option<u32>,
    /// Only actions on this device, and changes to its entry
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Only ok, failed, declined, cancelled, timeout, conflict or indeterminate
    #[arg(long, value_name = "OUTCOME")]
    outcome: Option<String>,
    /// Only jobs in this stage
    #[arg(long, value_name = "STAGE")]
    stage: Option<String>,
    /// Only what ended at this time or later: 2h, yesterday, "2026-12-22 14:30", or RFC 3339
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only what ended at this time or before
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only the job that made this revision
    #[arg(long, value_name = "NUMBER")]
    revision: Option<u64>,
    /// Only records that contain this text
    #[arg(long, value_name = "TEXT")]
    text: Option<String>,
    /// The maximum number of jobs
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 50)]
    limit: u64,
    /// List all matching jobs
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Also list read-only jobs. Without this option they are hidden when printing to a terminal
    #[arg(long)]
    reads: bool,
}

impl RunnableSubcommand for ListJobHistoryCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if let Some(HistorySubcommand::Verify(verify)) = self.below {
            return verify.run(session);
        }
        let wanted = if self.filter.all { usize::MAX } else { self.filter.limit as usize };
        // Most jobs that people run are read-only and would clutter the list. Hide them on a
        // terminal, unless the filter asks for them or names a job.
        let hides_reads = session.screen.terminal && !session.screen.json;
        let hides_reads = hides_reads && !self.filter.reads && self.filter.name.is_none();
        let mut records = Vec::new();
        for page in session.client()?.history_pages(self.filter.to_rpc_params()?) {
            let mut page =
                page.map_err(|error| self.filter.add_login_hint(error, session))?.records;
            page.retain(|record| !hides_reads || record["kind"] != "read");
            records.extend(page);
            if records.len() >= wanted {
                break;
            }
        }
        records.truncate(wanted);
        session.print(&render_history_table(&records, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

impl HistoryFilterArgs {
    /// Adds a hint to a login error if `--user` was probably meant as a filter. `--user` selects
    /// the user to log in as, while `--by` filters.
    fn add_login_hint(&self, error: Error, session: &CliSession) -> CliError {
        let user = session.options.user.as_deref();
        match (user, &error) {
            (Some(user), Error::Login { address }) if self.by.is_none() => {
                let text = format!("{address} does not accept the login as {user}");
                let hint = format!("`--by {user}` lists the jobs of {user}; --user logs in");
                let error = RpcError::new(ErrorCode::LoginRequired, text).hint(hint);
                CliError::Call(Error::Rpc(error))
            }
            _ => error.into(),
        }
    }

    fn to_rpc_params(&self) -> Result<Map<String, Value>, CliError> {
        let time = |text: &Option<String>| {
            text.as_deref().map(crate::cli::args::time_parsing::parse_time).transpose()
        };
        let limit = if self.all { PAGE_SIZE } else { self.limit.clamp(1, PAGE_SIZE) };
        let members = [
            ("name", json!(self.name)),
            ("user", json!(self.by)),
            ("node", json!(self.node)),
            ("device", json!(self.device)),
            ("outcome", json!(self.outcome)),
            ("stage", json!(self.stage)),
            ("since", json!(time(&self.since)?)),
            ("until", json!(time(&self.until)?)),
            ("revision", json!(self.revision)),
            ("text", json!(self.text)),
            ("limit", json!(limit)),
        ];
        let given = members.into_iter().filter(|(_, value)| !value.is_null());
        Ok(given.map(|(key, value)| (key.to_owned(), value)).collect())
    }
}

/// Renders the records as a table, or as JSON.
pub fn render_history_table(records: &[Value], screen: &OutputSettings) -> String {
    if screen.json {
        return screen.render_value(&json!(records));
    }
    let rows: Vec<Vec<_>> = records.iter().map(|record| history_row(record, screen)).collect();
    let submitted = format!("submitted ({})", screen.time_zone_name());
    screen.render_table(&["job", &submitted, "name", "user", "outcome", "rev", "reason"], &rows)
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
    vec![
        (first(&["job"]), TextColour::Plain),
        (screen.format_time(&time), TextColour::Plain),
        (name, TextColour::Plain),
        (first(&["user"]), TextColour::Plain),
        (outcome, tone),
        (revision.map_or_else(String::new, |number| number.to_string()), TextColour::Plain),
        (first(&["reason", "object", "note"]), TextColour::Plain),
    ]
}
