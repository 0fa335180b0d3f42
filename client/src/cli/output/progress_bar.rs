//! A progress bar on standard error, shown while the user waits for a job.
//!
//! It polls `job_wait` and `job_info`, because both work across a change of master. No bar is shown
//! in a pipe or on a dumb terminal.

use super::cli_error::CliError;
use super::ctrl_c_handler::CtrlCHandler;
use super::job_status;
use super::output_settings::OutputSettings;
use crate::blocking::Client;
use crate::error::Error;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;
use std::io::IsTerminal;
use std::sync::Once;
use std::time::Duration;
use tiebeam_proto::ResultObject;

/// Interval between two polls of the job.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The bar's resolution.
const STEPS: u64 = 1000;
/// Maximum width of the bar in columns. Up to this limit, the bar takes a fifth of the terminal.
const BAR_MAX: usize = 24;
/// Minimum width of the bar. If it would be narrower, only the percentage is shown, to leave room
/// for the text.
const BAR_MIN: usize = 8;
/// Width of the elapsed time, such as `59s`, including the space before it.
const ELAPSED: usize = 4;
/// Columns of `100%`, and the space before it.
const PERCENT: usize = 5;

/// Whether standard error is a terminal that can show a progress bar.
pub fn is_stderr_interactive() -> bool {
    let dumb = std::env::var_os("TERM").is_some_and(|text| text == "dumb");
    std::io::stderr().is_terminal() && !dumb
}

/// Waits for a job's last stage and returns its result.
///
/// # Errors
/// A call to the cluster fails.
pub fn wait_with_progress(
    client: &Client,
    job: &str,
    interrupt: &CtrlCHandler,
) -> Result<ResultObject, Error> {
    let bar = JobProgressBar::new();
    interrupt.set_progress_bar(&bar.bar);
    loop {
        bar.update(job, &client.info(job)?);
        if client.wait(job, Some(POLL_INTERVAL))? {
            return client.result(job);
        }
    }
}

/// A job's progress bar. Dropping it clears it from the terminal.
#[derive(Debug)]
pub struct JobProgressBar {
    bar: ProgressBar,
    shown: Once,
}

impl JobProgressBar {
    /// Creates a bar that stays hidden until its first update.
    pub fn new() -> JobProgressBar {
        let hidden = ProgressDrawTarget::hidden();
        JobProgressBar {
            bar: ProgressBar::with_draw_target(Some(STEPS), hidden),
            shown: Once::new(),
        }
    }

    /// Updates the bar from a `job_info` response.
    pub fn update(&self, job: &str, info: &Value) {
        let state = job_status::current_status(info);
        // Query the width on every update, because the window may have been resized.
        let screen = OutputSettings::for_stderr(false);
        let layout =
            ProgressBarLayout::for_width(usize::from(screen.width), state.fraction.is_some());
        if let Ok(style) = ProgressStyle::with_template(&layout.template) {
            self.bar.set_style(style);
        }
        if let Some(fraction) = state.fraction {
            // The cast to `u64` is safe, because `current_status` clamps the fraction to 0..=1.
            self.bar.set_position((fraction * STEPS as f64) as u64);
        }
        let text = format!("{job} {}", screen.format_times(&state.text));
        self.bar.set_message(truncate_text(&screen.escape_to_single_line(&text), layout.text));
        self.shown.call_once(|| {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
            self.bar.enable_steady_tick(Duration::from_millis(200));
        });
    }

    /// Prints lines above the bar, on standard output.
    pub fn print_above(
        &self,
        print: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.bar.suspend(print)
    }
}

impl Drop for JobProgressBar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

impl Default for JobProgressBar {
    fn default() -> JobProgressBar {
        JobProgressBar::new()
    }
}

/// The widths of the parts of the progress line.
#[derive(Debug, PartialEq)]
struct ProgressBarLayout {
    template: String,
    /// The number of terminal columns available for the status text.
    text: usize,
}

impl ProgressBarLayout {
    fn for_width(width: usize, has_fraction: bool) -> ProgressBarLayout {
        // Reserve two columns for the spinner and its space, and room for the elapsed time.
        let available = width.saturating_sub(2 + ELAPSED);
        if !has_fraction {
            return ProgressBarLayout {
                template: "{spinner} {wide_msg} {elapsed}".to_owned(),
                text: available,
            };
        }
        let bar = (width / 5).min(BAR_MAX);
        let (bar, columns) =
            if bar < BAR_MIN { (String::new(), 0) } else { (format!(" [{{bar:{bar}}}]"), bar + 3) };
        ProgressBarLayout {
            template: format!("{{spinner}} {{wide_msg}}{bar} {{percent:>3}}% {{elapsed}}"),
            text: available.saturating_sub(PERCENT + columns),
        }
    }
}

/// Truncates `text` to `columns`, and marks a cut with an ellipsis.
fn truncate_text(text: &str, columns: usize) -> String {
    if text.chars().count() <= columns {
        return text.to_owned();
    }
    let prefix: String = text.chars().take(columns.saturating_sub(1)).collect();
    format!("{}…", prefix.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_fills_the_remaining_width() {
        assert_eq!(truncate_text("11.1 command_run · executed", 27), "11.1 command_run · executed");
        assert_eq!(truncate_text("11.1 command_run · executed", 19), "11.1 command_run ·…");
        for width in [20, 40, 80, 200] {
            let layout = ProgressBarLayout::for_width(width, true);
            let bar = layout.template.split("bar:").nth(1).and_then(|rest| rest.split('}').next());
            let bar = bar.map_or(0, |columns| columns.parse::<usize>().unwrap() + 3);
            assert_eq!(2 + layout.text + bar + PERCENT + ELAPSED, width, "{layout:?}");
            assert!(bar <= width / 3, "{layout:?}");
        }
        assert_eq!(ProgressBarLayout::for_width(40, false).text, 34);
        assert_eq!(ProgressBarLayout::for_width(3, true).text, 0);
    }
}

/// A line on an interactive standard error that says how far a scan of the history has come.
#[derive(Debug)]
pub struct ScanProgress(ProgressBar);

impl ScanProgress {
    /// Shows nothing until the first call of [`ScanProgress::show`].
    #[allow(clippy::new_without_default, reason = "it looks at the terminal")]
    pub fn new() -> ScanProgress {
        let is_shown = is_stderr_interactive();
        ScanProgress(if is_shown { ProgressBar::new_spinner() } else { ProgressBar::hidden() })
    }

    /// Replaces the line's text.
    pub fn show(&self, text: String) {
        self.0.set_message(text);
    }
}

impl Drop for ScanProgress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
