//! `tiebeam show`: prints a job's record in readable form.

use super::result_printer::render_dry_run_plan;
use super::subcommand_trait::RunnableSubcommand;
use super::what_happened::render_timeline_report;
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::job_info::JobInfo;
use crate::cli::output::job_status;
use crate::cli::output::output_settings::{OutputSettings, colour_for_status};
use crate::cli::session::CliSession;
use crate::cli::session::support_bundle_reader::SupportBundleInputArgs;
use crate::cli::session::support_bundle_timeline::{WhatHappenedQuery, what_happened};
use serde::Deserialize;
use serde_json::Value;
use serde_json::json;
use std::fmt::Write as _;
use tiebeam_history::cause::Cause;
use tiebeam_proto::Stage;
use tiebeam_proto::time::Time;

/// The most lines of a command's output to show. `tiebeam file` prints all stored output.
const OUTPUT_LINES: usize = 20;

/// Show a job: who, why, stages, commands, changes, result
///
/// Prints text on a terminal, YAML in a pipe, and JSON with -j. Works while the job runs.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "show", verbatim_doc_comment)]
pub struct ShowJobCommand {
    /// The job (default: your newest job that is not read-only)
    #[arg(value_name = "ID")]
    job: Option<String>,
    /// List child jobs even when the output is piped
    #[arg(long, conflicts_with = "from")]
    parts: bool,
    #[command(flatten)]
    bundle: SupportBundleInputArgs,
}

impl RunnableSubcommand for ShowJobCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if let Some(bundle) = self.bundle.open(session)? {
            let hint = "`tiebeam history --from` lists its jobs";
            let job = self.job.ok_or_else(|| CliError::usage_with_hint("name a job", hint))?;
            let message = format!("the bundle has no job {job}");
            let record = bundle.job_record(&job)?;
            let record = record.ok_or(CliError::Failed { message, hint: Some(hint.to_owned()) })?;
            session.print(&render_job_record(&record, &session.screen))?;
            if wants_causes(&record, &session.screen) {
                let question =
                    WhatHappenedQuery { about: Some(&job), since: None, until: None, limit: 1 };
                session
                    .print(&render_causes(&what_happened(&bundle, &question)?, &session.screen))?;
            }
            return Ok(CliExitStatus::Ok);
        }
        let job = session.job_id_or_newest(self.job)?;
        let info = session.client()?.info(&job)?;
        session.print(&render_job_record(&info, &session.screen))?;
        if wants_causes(&info, &session.screen) {
            let options = StartOptions { volatile: true, ..StartOptions::default() };
            let asked = session.client()?.exec(
                "what_happened",
                json!({"about": job, "limit": 1}),
                &options,
            );
            if let Some(report) = asked.ok().and_then(|result| result.0.result_output) {
                session.print(&render_causes(&report, &session.screen))?;
            }
        }
        if !session.screen.json && (self.parts || session.screen.terminal) {
            let parts = crate::cli::output::child_jobs::render_child_jobs(
                &info,
                &session.client()?,
                &session.screen,
            );
            // In a pipe, print the child jobs as a block scalar, so that the output stays valid
            // YAML.
            let title = if session.screen.terminal {
                session.screen.bold("parts")
            } else {
                "part_lines: |".to_owned()
            };
            if !parts.is_empty() {
                session.print(&format!("{title}\n{parts}"))?;
            }
        }
        Ok(CliExitStatus::Ok)
    }
}

fn cause_of(info: &Value) -> Cause {
    Cause::read(&Deserialize::deserialize(&info["request"]["headers"]).unwrap_or_default())
}

fn wants_causes(info: &Value, screen: &OutputSettings) -> bool {
    let cause = cause_of(info);
    screen.terminal && !screen.json && !(cause.triggers.is_empty() && cause.uses.is_empty())
}

/// Leaves out the report's first sentence, which repeats the record.
fn render_causes(report: &Value, screen: &OutputSettings) -> String {
    let Some([_, rest @ ..]) =
        report["answers"].as_array().filter(|it| it.len() > 1).map(Vec::as_slice)
    else {
        return String::new();
    };
    let mut text = format!("{}\n", screen.bold("causes and effects"));
    append_indented(&mut text, &render_timeline_report(&json!({"answers": rest}), screen));
    text
}

/// Renders a job's record: formatted on a terminal, and otherwise as YAML or JSON.
pub fn render_job_record(info: &Value, screen: &OutputSettings) -> String {
    if screen.json || !screen.terminal {
        return screen.render_value(info);
    }
    let mut text = render_header(info, screen);
    write_section(&mut text, "parameters", &info["parameters"], screen);
    write_stages(&mut text, info, screen);
    for command in info["commands"].as_array().into_iter().flatten() {
        write_command_section(&mut text, command, screen);
    }
    if info["change"].as_array().is_some_and(|list| !list.is_empty()) {
        let _ = writeln!(text, "{}", screen.bold("change"));
        append_indented(&mut text, &config_diff::render_config_diff(&info["change"], screen));
    }
    let result = &info["result"];
    for (label, key) in [
        ("error", "result_desc"),
        ("warnings", "result_warnings"),
        ("output", "result_output"),
        ("plan", "result_plan"),
    ] {
        let value = &result[key];
        let shown = match label {
            "output" if *value == info["change"] => continue,
            "plan" if value["diff"].is_array() => Some(render_dry_run_plan(value, screen)),
            _ => config_diff::render_long_diffs(value, screen),
        };
        match shown {
            Some(shown) => {
                let _ = writeln!(text, "{}", screen.bold(label));
                append_indented(&mut text, &shown);
            }
            None => write_section(&mut text, label, value, screen),
        }
    }
    write_section(&mut text, "nodes", &info["nodes"], screen);
    write_section(&mut text, "addenda", &info["addenda"], screen);
    text
}

fn render_header(info: &Value, screen: &OutputSettings) -> String {
    let text = |key: &str| {
        screen.escape_to_single_line(info[key].as_str().unwrap_or_default()).into_owned()
    };
    let word = match info["outcome"].as_str() {
        Some(outcome) => {
            screen.colourize(&screen.escape_to_single_line(outcome), colour_for_status(outcome))
        }
        None => job_status::latest_stage(info).map_or("unknown", Stage::name).to_owned(),
    };
    let mut head =
        format!("{} {}  {word}\n", screen.bold(&text("job")), screen.bold(&text("name")));
    let mut line = |label: &str, value: String| {
        if !value.is_empty() {
            let _ = writeln!(head, "  {:<10} {value}", label);
        }
    };
    line("kind", text("kind"));
    line("user", text("user"));
    line("reason", text("reason"));
    let cause = cause_of(info);
    let shown =
        |text: String| screen.escape_to_single_line(&screen.format_times(&text)).into_owned();
    line("waits for", JobInfo::read(info).waiting.map(|it| shown(it.text)).unwrap_or_default());
    line("token", cause.token.map(shown).unwrap_or_default());
    line("permit", text("right").strip_prefix("permit ").unwrap_or_default().to_owned());
    let approver = info["result"]["result_plan"]["approved_by"]
        .as_str()
        .or(info["open_plan"]["approved_by"].as_str());
    line("approved", approver.map(|user| shown(format!("by {user}"))).unwrap_or_default());
    line("exempt", cause.exemption.map(|it| format!("no approval, by {it}")).unwrap_or_default());
    let fate =
        info["plan_state"]["text"].as_str().filter(|_| info["plan_state"]["state"] != "open");
    line("this plan", fate.map(|text| shown(text.to_owned())).unwrap_or_default());
    for trigger in &cause.triggers {
        line("trigger", shown(trigger.to_string()));
    }
    for (path, version) in &cause.uses {
        line("uses", shown(format!("{path}, {version}")));
    }
    let not_before = info["scheduling"]["not_before"].as_str();
    line("not_before", not_before.map(|time| screen.format_time(time)).unwrap_or_default());
    let request = &info["request"];
    let field = |key: &str| {
        screen.escape_to_single_line(request[key].as_str().unwrap_or_default()).into_owned()
    };
    line("from", [field("peer"), field("protocol")].join(" ").trim().to_owned());
    let revision = &info["result"]["result_revision"];
    line(
        "revision",
        if revision.is_null() { String::new() } else { screen.render_inline(revision) },
    );
    line(
        "progress",
        match job_status::current_status(info).fraction {
            Some(share) => format!("{:.0} %", share * 100.0),
            None => String::new(),
        },
    );
    head
}

fn write_stages(text: &mut String, info: &Value, screen: &OutputSettings) {
    let _ = writeln!(text, "{}", screen.bold(&format!("stages ({})", screen.time_zone_name())));
    let mut before: Option<Time> = None;
    for stage in Stage::ALL {
        let Some(at) = info["stages"][stage.name()].as_str() else { continue };
        let time = Time::parse(at);
        let after = match (before, time) {
            (Some(before), Some(now)) => {
                format!("  +{}", format_micros(now.0.saturating_sub(before.0)))
            }
            _ => String::new(),
        };
        let _ = writeln!(
            text,
            "  {:<10} {}{}",
            stage.name(),
            screen.format_time(at),
            screen.dim(&after)
        );
        before = time.or(before);
    }
}

/// Formats a duration in microseconds with a readable unit.
fn format_micros(micros: i64) -> String {
    match micros.max(0) {
        0..1_000 => format!("{micros} µs"),
        1_000..1_000_000 => format!("{:.1} ms", micros as f64 / 1e3),
        1_000_000..60_000_000 => format!("{:.1} s", micros as f64 / 1e6),
        _ => format!("{} min {} s", micros / 60_000_000, micros / 1_000_000 % 60),
    }
}

fn write_command_section(text: &mut String, command: &Value, screen: &OutputSettings) {
    let field = |key: &str| {
        screen.escape_to_single_line(command[key].as_str().unwrap_or_default()).into_owned()
    };
    let result = field("result");
    let _ = writeln!(
        text,
        "{} {} on node {}  {}",
        screen.bold("command"),
        field("name"),
        screen.render_inline(&command["node"]),
        screen.colourize(&result, colour_for_status(&result)),
    );
    for (label, key) in [("started", "started"), ("ended", "ended")] {
        if let Some(at) = command[key].as_str() {
            let _ = writeln!(text, "  {label:<10} {}", screen.format_time(at));
        }
    }
    for key in ["status", "evidence"] {
        if !command[key].is_null() {
            let _ = writeln!(text, "  {key:<10} {}", screen.render_inline(&command[key]));
        }
    }
    let output = screen.escape_text(command["output"].as_str().unwrap_or_default());
    for line in output.lines().take(OUTPUT_LINES) {
        let _ = writeln!(text, "  {} {line}", screen.dim("│"));
    }
    let left = output.lines().count().saturating_sub(OUTPUT_LINES);
    if left > 0 {
        let _ = writeln!(text, "  {} {left} more lines", screen.dim("│"));
    }
}

/// Appends a section with a title and a value, unless the value is empty.
fn write_section(text: &mut String, title: &str, value: &Value, screen: &OutputSettings) {
    let empty = match value {
        Value::Null => true,
        Value::Object(map) => map.is_empty(),
        Value::Array(list) => list.is_empty(),
        _ => false,
    };
    if !empty {
        let _ = writeln!(text, "{}", screen.bold(title));
        append_indented(text, &screen.render_value(value));
    }
}

fn append_indented(text: &mut String, lines: &str) {
    for line in lines.lines() {
        let _ = writeln!(text, "  {line}");
    }
}
