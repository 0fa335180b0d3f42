//! A bar on standard error while a person waits for a job.
//!
//! Polls `job_wait` and `job_info`: both survive a change of the master. In a pipe, and on a
//! terminal that cannot move its cursor, there is none.

use super::failure::Failure;
use super::interrupt::CtrlCHandler;
use super::job_status;
use super::screen::Screen;
use crate::blocking::Client;
use crate::error::Error;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;
use std::io::IsTerminal;
use std::sync::Once;
use std::time::Duration;
use tiebeam_proto::ResultObject;

/// Time between two looks at the job.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The bar's resolution.
const STEPS: u64 = 1000;
/// Columns of the bar itself: a fifth of the terminal, and not more than this.
const BAR_MAX: usize = 24;
/// Below so many columns the text needs them all, and the share is a number only.
const BAR_MIN: usize = 8;
/// Columns of the time that has passed, such as `59s`, and the space before it.
const ELAPSED: usize = 4;
/// Columns of `100%`, and the space before it.
const PERCENT: usize = 5;

/// Whether a person looks on.
pub fn is_interactive() -> bool {
    let dumb = std::env::var_os("TERM").is_some_and(|text| text == "dumb");
    std::io::stderr().is_terminal() && !dumb
}

/// Waits for a job's last stage and returns its result.
///
/// # Errors
/// As the calls.
pub fn wait_with_progress(
    client: &Client,
    job: &str,
    interrupt: &CtrlCHandler,
) -> Result<ResultObject, Error> {
    let bar = JobProgressBar::new();
    interrupt.set_bar(&bar.bar);
    loop {
        bar.update(job, &client.info(job)?);
        if client.wait(job, Some(POLL_INTERVAL))? {
            return client.result(job);
        }
    }
}

/// The bar itself; it goes when it is dropped.
#[derive(Debug)]
pub struct JobProgressBar {
    bar: ProgressBar,
    shown: Once,
}

impl JobProgressBar {
    /// A bar that is not there before there is something to show.
    pub fn new() -> JobProgressBar {
        let hidden = ProgressDrawTarget::hidden();
        JobProgressBar {
            bar: ProgressBar::with_draw_target(Some(STEPS), hidden),
            shown: Once::new(),
        }
    }

    /// Shows what `job_info` says.
    pub fn update(&self, job: &str, info: &Value) {
        let state = job_status::current_status(info);
        // Asked each time: the window may have become another one.
        let screen = Screen::for_stderr(false);
        let layout = BarLayout::for_width(usize::from(screen.width), state.fraction.is_some());
        if let Ok(style) = ProgressStyle::with_template(&layout.template) {
            self.bar.set_style(style);
        }
        if let Some(fraction) = state.fraction {
            // In 0..=1 by `state`, so the product fits.
            self.bar.set_position((fraction * STEPS as f64) as u64);
        }
        let text = format!("{job} {}", state.text);
        self.bar.set_message(truncate_text(&screen.safe_line(&text), layout.text));
        self.shown.call_once(|| {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
            self.bar.enable_steady_tick(Duration::from_millis(200));
        });
    }

    /// Prints lines above the bar, on standard output.
    pub fn print_above(&self, print: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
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
struct BarLayout {
    template: String,
    /// Columns of the text.
    text: usize,
}

impl BarLayout {
    fn for_width(width: usize, has_fraction: bool) -> BarLayout {
        // The spinner and its space.
        let available = width.saturating_sub(2 + ELAPSED);
        if !has_fraction {
            return BarLayout {
                template: "{spinner} {wide_msg} {elapsed}".to_owned(),
                text: available,
            };
        }
        let bar = (width / 5).min(BAR_MAX);
        let (bar, columns) =
            if bar < BAR_MIN { (String::new(), 0) } else { (format!(" [{{bar:{bar}}}]"), bar + 3) };
        BarLayout {
            template: format!("{{spinner}} {{wide_msg}}{bar} {{percent:>3}}% {{elapsed}}"),
            text: available.saturating_sub(PERCENT + columns),
        }
    }
}

/// The text in so many columns: one that is cut says so.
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
            let layout = BarLayout::for_width(width, true);
            let bar = layout.template.split("bar:").nth(1).and_then(|rest| rest.split('}').next());
            let bar = bar.map_or(0, |columns| columns.parse::<usize>().unwrap() + 3);
            assert_eq!(2 + layout.text + bar + PERCENT + ELAPSED, width, "{layout:?}");
            assert!(bar <= width / 3, "{layout:?}");
        }
        assert_eq!(BarLayout::for_width(40, false).text, 34);
        assert_eq!(BarLayout::for_width(3, true).text, 0);
    }
}
