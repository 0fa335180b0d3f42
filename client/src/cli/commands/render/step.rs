//! One run of the renderer, with and without `--watch`.

use super::systemd::{self, Priority};
use super::template::Template;
use super::values::variables;
use super::{RenderCommand, cache};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff::render_unified;
use crate::cli::output::output_settings::{OutputSettings, render_warning_line};
use crate::cli::session::CliSession;
use crate::values::{ByPath, Reading};
use tiebeam_proto::rollout::{TemplateRolloutStep, TemplateRolloutStepResult};
use tiebeam_render::server::Mode;
use tiebeam_render::{RenderInput, Report, standalone};

pub(super) fn request(
    options: &RenderCommand,
    template: &Template,
) -> Result<RenderInput, CliError> {
    let mut request = template
        .request(&options.state_directory()?)
        .map_err(|why| CliError::usage(format!("{}: {why}", options.file.display())))?;
    request.force = options.force;
    request.server.ends_hold = options.force;
    request.server.tries_again = options.force;
    if options.dry_run {
        request.step = TemplateRolloutStep::Diff;
    }
    if options.no_reload {
        request.server.mode = Mode::BeforeStart;
    }
    Ok(request)
}

pub(super) fn set_values(request: &mut RenderInput, template: &Template, reading: &Reading) {
    request.masked_values = variables(&template.node, &reading.masked);
    request.values = variables(&template.node, &reading.plain);
    request.server.origin = reading.origin;
    request.server.is_cached = reading.is_cached;
}

pub(super) async fn run(request: RenderInput) -> Result<Report, CliError> {
    let ended = tokio::task::spawn_blocking(move || standalone::run(&request)).await;
    ended.unwrap_or_else(|panic| Err(panic.into())).map_err(|why| CliError::Failed {
        message: format!("the renderer has failed: {why}"),
        hint: None,
    })
}

pub(crate) fn warn(warnings: &[String]) {
    let screen = OutputSettings::for_stderr(false);
    warnings
        .iter()
        .for_each(|it| systemd::log(Priority::Warning, &render_warning_line(it, &screen)));
}

/// Prints the result, and returns its error.
pub(super) fn conclude(
    options: &RenderCommand,
    session: &CliSession,
    (template, masked): (&Template, &ByPath),
    report: TemplateRolloutStepResult,
) -> Result<(), CliError> {
    warn(&report.warnings);
    let paths = template.paths();
    let result = if report.is_changed { "changed" } else { "unchanged" };
    let screen = &session.screen;
    let printed = session.print_result(&match screen.json {
        false if options.dry_run => render_unified(&report.diff, "", screen),
        _ if report.error.is_some() => String::new(),
        true => format!(
            "{}\n",
            serde_json::json!({"result": result, "files": paths, "diff": report.diff})
        ),
        false => format!("{result}: {}\n", screen.escape_text(&paths.join(", "))),
    });
    // A watcher's log may be closed or full, which says nothing about its files.
    if !options.watch {
        printed?;
    }
    let absent = masked.iter().find(|(_, value)| value.is_none());
    let hint = absent.map(|(path, _)| format!("the cluster has nothing at {path}"));
    report.error.map_or(Ok(()), |message| Err(CliError::Failed { message, hint }))
}

/// Writes lost files from the cache, after the present values could not be installed.
pub(super) async fn restore_missing_files(
    options: &RenderCommand,
    template: &Template,
    present: &Reading,
) {
    let (Some(file), Some(path)) = (&options.cache, template.missing_path()) else { return };
    let cause = format!("{path} is missing, and the present values cannot be installed");
    let Some(reading) = cache::at(Some(file)).load(&template.reads, &cause) else { return };
    if reading.origin.zip(present.origin).is_some_and(|(old, now)| old.is_other_cluster_than(&now))
    {
        return warn(&["the cache is of another cluster, so no file is written".to_owned()]);
    }
    let step = async {
        let mut request = request(options, template)?;
        set_values(&mut request, template, &reading);
        request.server.is_fallback = true;
        run(request).await
    };
    let error = step.await.map_or_else(|error| Some(error.to_string()), |it| it.result.error);
    if let Some(error) = error {
        warn(&[format!("the cached values cannot be installed either: {error}")]);
    }
}

/// Ends a run whose cache is older than the last installation.
pub(super) fn keep_newer_files(template: &Template) -> Result<(), CliError> {
    if let Some(path) = template.missing_path() {
        let message = format!("{path} is missing, and the cache is older than the last run");
        let hint = Some("give every run of this template the same --cache".to_owned());
        return Err(CliError::Failed { message, hint });
    }
    warn(&["the files are newer than the cache, so they stay".to_owned()]);
    Ok(())
}
