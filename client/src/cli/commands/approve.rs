//! `tiebeam approve`: shows another user's plan, asks, and grants the approval.

use super::result_printer::{print_job_result, render_dry_run_plan};
use super::subcommand_trait::RunnableSubcommand;
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, print_stderr, render_warning_line};
use crate::cli::output::prompt;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use tiebeam_proto::record::is_hidden_secret;

/// Review another user's plan, and allow that user to apply it
///
/// You must be in the group that the setting approvals.group names. `tiebeam approval list` shows
/// the requests, and `tiebeam approval reject ID --reason WHY` ends one.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "approve", verbatim_doc_comment)]
pub struct ApproveCommand {
    /// The plan's id
    #[arg(value_name = "ID")]
    plan: String,
    /// The reason, which is kept in the record
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

const MEMBER_LINES_MAX: usize = 10;

fn shorten(members: &mut Value, screen: &OutputSettings) {
    for value in members.as_object_mut().into_iter().flat_map(|it| it.values_mut()) {
        let lines = screen.render_value(value).lines().count();
        if lines > MEMBER_LINES_MAX {
            *value = format!("({lines} lines, which tiebeam file shows)").into();
        }
    }
}

fn render_request(record: &Value, screen: &OutputSettings) -> String {
    let [user, name] = ["user", "name"].map(|key| screen.render_inline(&record[key]));
    let reason = record["reason"].as_str().unwrap_or("no reason is given");
    let mut text =
        format!("{user} wants to run {name}: {}\n", screen.escape_to_single_line(reason));
    if let Some(actor) = record["request"]["headers"].get(tiebeam_proto::request_headers::ACTOR) {
        text += &format!("{} has started this pipeline\n", screen.render_inline(actor));
    }
    let result = &record["result"];
    let plan = &result["result_plan"];
    let mut parts = [record["parameters"].clone(), result["result_output"].clone()];
    // The diff of these jobs has all that their long parts would change, and the plan binds it.
    if plan["diff"].get(0).is_some() && (name == "cluster_apply" || name.starts_with("config_")) {
        parts.iter_mut().for_each(|part| shorten(part, screen));
    }
    for part in parts.iter().filter(|it| !it.is_null()) {
        text.extend(screen.render_value(part).lines().map(|line| format!("  {line}\n")));
    }
    text.extend(plan["diff"].is_array().then(|| render_dry_run_plan(plan, screen)));
    text.push_str(&super::result_printer::render_effects(plan, screen));
    let window = plan["confirm_within_s"].as_u64();
    text.extend(
        window.map(|it| format!("it is reverted unless {user} confirms it within {it} s\n")),
    );
    let warnings = result["result_warnings"].as_array().into_iter().flatten();
    let parameters = record["parameters"].as_object().into_iter().flatten();
    let withheld =
        parameters.filter(|(_, value)| is_hidden_secret(value) || value["secret"] == "withheld");
    let withheld =
        withheld.map(|(name, _)| format!("`{name}` is withheld, so you cannot review it"));
    let stale = record["open_plan"]["stale"].as_str();
    let stale =
        stale.map(|path| format!("the plan is stale: {path} has changed since it was made"));
    let expiry = record["open_plan"]["expires"].as_str();
    text.extend(expiry.map(|it| format!("it can be applied until {}\n", screen.format_time(it))));
    let warnings = warnings.map(|it| screen.render_inline(it)).chain(withheld).chain(stale);
    text + &String::from_iter(warnings.map(|it| render_warning_line(&it, screen)))
}

impl RunnableSubcommand for ApproveCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let client = session.client()?;
        // A log of a pipeline needs the readable diff too, and the same escapes.
        let screen = OutputSettings { terminal: true, ..OutputSettings::for_stderr(false) };
        let record = client.info(&self.plan)?;
        // The cluster explains why any other job cannot be approved.
        let is_plan = record["open_plan"].is_object();
        if is_plan {
            print_stderr(&render_request(&record, &screen));
        }
        if is_plan && !self.yes && !prompt::ask_confirmation("Approve this?")? {
            let command = format!("tiebeam approval reject {} --reason WHY", self.plan);
            session.print_note_to_stderr(&format!("it stays open; to end it: {command}"));
            return Ok(CliExitStatus::JobFailed);
        }
        // Only what was shown is approved, even if a running dry run has just become a plan.
        let options =
            StartOptions { reason: self.reason, dry_run: !is_plan, ..StartOptions::default() };
        let result = client.exec("approval_grant", json!({"plan": self.plan}), &options)?;
        if !is_plan && result.result_code == 0 {
            return Err(CliError::usage("the plan was not ready; try again"));
        }
        print_job_result(&result, session)
    }
}
