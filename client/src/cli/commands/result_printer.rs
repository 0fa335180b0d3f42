//! Prints a job's result: the output on standard output, and notes and warnings on standard error.
//!
//! Standard output gets `result_output` (or a dry run's plan) and nothing else, so that it can be
//! read by programs; warnings, lagging nodes and a job's error go to standard error.

use crate::cli::args::example_command_line::format_exec_command;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff;
use crate::cli::output::device_results;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::list_formats::{CliOutputFormat, render_tabular_job_output};
use crate::cli::output::output_settings::print_stderr;
use crate::cli::output::output_settings::{
    OutputSettings, TextColour, colour_for_status, render_warning_line,
};
use crate::cli::output::program_output;
use crate::cli::session::CliSession;
use serde_json::Value;
use std::fmt::Write as _;
use tiebeam_proto::ResultObject;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::shell::shell_quote;

/// Renders the job's output, or the plan of a dry run, for standard output.
pub fn render_job_output(result: &ResultObject, screen: &OutputSettings) -> String {
    // Only a dry run has a `diff` in `result_plan`. For other jobs that field holds metadata, such
    // as the id of the applied plan or the confirmation deadline.
    let dry_run = result.result_plan.as_ref().filter(|plan| plan.get("diff").is_some());
    match (&result.result_output, dry_run) {
        (Some(output), _) => screen.render_value(output),
        (None, Some(plan)) => render_dry_run_plan(plan, screen),
        (None, None) if screen.json => screen.render_value(&Value::Null),
        (None, None) => String::new(),
    }
}

/// What a dry run's job would delete, replace or stop.
pub(super) fn render_effects(plan: &Value, screen: &OutputSettings) -> String {
    let effects = plan["effects"].as_array().into_iter().flatten();
    String::from_iter(effects.map(|effect| format!("it {}\n", screen.render_inline(effect))))
}

/// Renders the effects, the warnings, the pending nodes and the job's error for standard error.
pub fn render_warnings_and_error(result: &ResultObject, screen: &OutputSettings) -> String {
    let mut text = render_effects(result.result_plan.as_ref().unwrap_or_default(), screen);
    for warning in &result.result_warnings {
        text.push_str(&render_warning_line(warning, screen));
    }
    if let [first, rest @ ..] = result.result_nodes_pending.as_slice() {
        let mut nodes = first.to_string();
        rest.iter().for_each(|node| nodes.push_str(&format!(", {node}")));
        let _ = writeln!(
            text,
            "{} not yet applied on: {nodes}",
            screen.colourize("pending:", TextColour::Warning)
        );
    }
    let job = screen.escape_to_single_line(&result.result_jobid);
    if let Some(time) = result.result_plan.as_ref().and_then(|plan| plan["confirm_by"].as_str()) {
        let _ = writeln!(
            text,
            "reverted at {} unless: tiebeam confirm {job}",
            screen.format_time(time)
        );
    }
    if result.result_code == UNFINISHED {
        let _ = writeln!(text, "job {job} still runs; `tiebeam follow {job}` shows it");
    } else if result.result_code != 0 {
        let word = screen.colourize(
            &screen.escape_to_single_line(&result.result_name),
            colour_for_status(&result.result_name),
        );
        let _ =
            writeln!(text, "job {job} ended {word}: {}", screen.escape_text(&result.result_desc));
    }
    text
}

/// Prints the job's output and notes, and returns the exit status.
///
/// # Errors
/// Standard output cannot be written.
pub fn print_job_result(
    result: &ResultObject,
    session: &mut CliSession,
) -> Result<CliExitStatus, CliError> {
    if let Some(status) = print_device_results(result, session)? {
        return Ok(status);
    }
    let is_table = session.options.output == Some(CliOutputFormat::Table);
    let aligned =
        OutputSettings { terminal: session.screen.terminal || is_table, ..session.screen };
    let shown = result.result_output.as_ref().and_then(|output| match session.options.output {
        None | Some(CliOutputFormat::Table)
            if session.screen.terminal
                && !session.screen.json
                && (!is_table || output[0]["op"].is_string()) =>
        {
            config_diff::render_long_diffs(output, &aligned)
                .or_else(|| render_for_people(output, session))
        }
        format => render_tabular_job_output(output, format, &session.screen),
    });
    let screen = if result.result_output.is_none() { aligned } else { session.screen };
    let shown = shown.unwrap_or_else(|| render_job_output(result, &screen));
    session.print_result(&shown)?;
    let screen = OutputSettings::for_stderr(false);
    print_stderr(&render_warnings_and_error(result, &screen));
    if screen.terminal && !session.screen.json {
        print_stderr(&render_ok_or_truncation_note(result, shown.is_empty(), session));
        if result.result_output.as_ref().is_some_and(|it| it["one_time_secret"].is_string()) {
            print_stderr(
                "The user gives this secret as the password in `tiebeam login NAME` or in the \
                 console, and then chooses a password.\n",
            );
        }
    }
    Ok(CliExitStatus::from_result_code(result.result_code))
}

/// Folds the result of many devices on a terminal, and ends with the command that repeats the
/// failures. Returns `None` if it has printed nothing.
fn print_device_results(
    result: &ResultObject,
    session: &mut CliSession,
) -> Result<Option<CliExitStatus>, CliError> {
    let screen = session.screen;
    let is_for_people = screen.terminal && !screen.json && session.options.output.is_none();
    let output = result.result_output.as_ref().filter(|_| is_for_people);
    let Some(text) = output.and_then(|it| device_results::render(it, &screen)) else {
        return Ok(None);
    };
    let job = &result.result_jobid;
    let mut info = session.client().ok().and_then(|it| it.info(job).ok()).unwrap_or_default();
    let Some(failed) = info["failed_devices"].as_u64() else { return Ok(None) };
    session.print_result(&text)?;
    let rows = output.and_then(Value::as_object).into_iter().flat_map(|rows| rows.values());
    let bad = rows.clone().filter(|row| row["result"] != "ok").count();
    let mut short = result.clone();
    short.result_desc = format!("{bad} of {} devices did not succeed", rows.count());
    print_stderr(&render_warnings_and_error(&short, &OutputSettings::for_stderr(false)));
    if failed > 0 {
        info["parameters"]["devices"] = format!("failed:{job}").into();
        let words = info["name"].as_str().unwrap_or_default().replace('_', " ");
        if let Some(batch) =
            info["parameters"]["batch"].as_str().and_then(|it| it.parse::<u64>().ok())
        {
            info["parameters"]["batch"] = batch.into();
        }
        let mut command = format_exec_command(&words, &info["parameters"]);
        command.extend(info["reason"].as_str().map(|it| format!(" --reason {}", shell_quote(it))));
        session.print_note_to_stderr(&format!("repeat with: {command}"));
    }
    Ok(Some(CliExitStatus::from_result_code(result.result_code)))
}

/// Extra notes for a terminal: a confirmation if a job succeeded without output, or the commands
/// that fetch a truncated output in full.
fn render_ok_or_truncation_note(
    result: &ResultObject,
    is_silent: bool,
    session: &mut CliSession,
) -> String {
    let job = &result.result_jobid;
    if result.result_code == 0 && is_silent {
        let revision = result.result_revision.map(|revision| format!(", revision {revision}"));
        return format!("ok {job}{}\n", revision.unwrap_or_default());
    }
    if !result.result_output.as_ref().is_some_and(is_truncated) {
        return String::new();
    }
    let record = session.client().ok().and_then(|client| client.info(job).ok()).unwrap_or_default();
    let commands = record["commands"].as_array().into_iter().flatten();
    let cut = commands.filter(|command| command["truncated"] == true);
    let names = cut.filter_map(|command| command["name"].as_str());
    names.map(|name| format!("the whole: tiebeam file {job} --command {name}\n")).collect()
}

/// Whether the output has `truncated: true` in any nested object.
fn is_truncated(output: &Value) -> bool {
    match output {
        Value::Object(members) => {
            members.get("truncated") == Some(&Value::Bool(true))
                || members.values().any(is_truncated)
        }
        _ => false,
    }
}

/// Renders a diff, a table or the output of programs. Nodes get their names, if those can be read.
fn render_for_people(output: &Value, session: &mut CliSession) -> Option<String> {
    let screen = session.screen;
    if output[0]["op"].is_string() && output[0]["path"].is_string() {
        return Some(config_diff::render_config_diff(output, &screen));
    }
    let mut named = output.clone();
    let mut nodes = Value::Null;
    let by_node = named.as_object_mut().filter(|map| {
        !map.is_empty()
            && map.iter().all(|(id, row)| id.parse::<u32>().is_ok() && row["result"].is_string())
    });
    if let Some(rows) = by_node {
        let call = serde_json::json!(["node_list", {"volatile": true}]);
        let answer =
            session.client().ok().and_then(|client| client.call("job_exec", call, true).ok());
        nodes = answer.unwrap_or_default()["result_output"].take();
        let rename = |(id, row): (String, Value)| {
            (nodes[&id]["name"].as_str().map_or(id, str::to_owned), row)
        };
        *rows = std::mem::take(rows).into_iter().map(rename).collect();
    }
    render_tabular_job_output(&named, None, &screen).or_else(|| {
        let results = program_output::program_results(output)?;
        Some(program_output::render_program_results(results, &nodes, &screen))
    })
}

pub(super) fn render_dry_run_plan(plan: &Value, screen: &OutputSettings) -> String {
    if screen.json {
        return screen.render_value(plan);
    }
    let mut text = format!("against revision {}\n", screen.render_inline(&plan["base_revision"]));
    let _ = write!(text, "{}", config_diff::render_config_diff(&plan["diff"], screen));
    if screen.terminal {
        text.push_str(&config_diff::render_rollout_preview(&plan["rollout"], screen));
    }
    let targets = &plan["targets"];
    let used_paths = targets["uses"].as_object().into_iter().flat_map(|uses| uses.keys());
    let lists = [
        ("command", &plan["commands"]),
        ("lock", &plan["locks"]),
        ("template", &plan["templates"]),
        ("node", &targets["nodes"]),
        ("device", &targets["devices"]),
        ("uses", &used_paths.cloned().collect()),
    ];
    for (label, list) in lists {
        for item in list.as_array().into_iter().flatten() {
            let _ = writeln!(text, "{} {}", screen.dim(label), screen.render_inline(item));
        }
    }
    text
}
