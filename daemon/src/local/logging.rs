//! The daemon's own log, written to standard error as text or JSON.
//!
//! Client input is never logged verbatim, and errors are logged without parameters. Control
//! characters cannot forge a line, because both formats escape them.

use crate::local::settings::{LogFormat, NodeSettings};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::Write;
use std::sync::OnceLock;
use tiebeam_proto::time::Time;
use tracing_subscriber::{EnvFilter, fmt, reload};

/// The size of the in-memory buffer of recent lines, which `debug_collect` reads.
const RECENT_BYTES_MAX: usize = 1 << 20;

/// The most recent log lines.
static RECENT: Mutex<RecentLogLines> =
    Mutex::new(RecentLogLines { lines: VecDeque::new(), bytes: 0 });

struct RecentLogLines {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl RecentLogLines {
    fn push(&mut self, line: &[u8]) {
        self.bytes += line.len();
        self.lines.push_back(line.to_vec());
        while self.bytes > RECENT_BYTES_MAX {
            let Some(oldest) = self.lines.pop_front() else { break };
            self.bytes -= oldest.len();
        }
    }

    fn lines_between(&self, from: Time, to: Time) -> String {
        let mut text = String::new();
        for line in self.lines.iter().map(|line| String::from_utf8_lossy(line)) {
            if line_timestamp(&line).is_none_or(|time| from <= time && time <= to) {
                text.push_str(&line);
            }
        }
        text
    }
}

/// Parses the timestamp at the start of a line, in either format.
fn line_timestamp(line: &str) -> Option<Time> {
    let text = line.strip_prefix("{\"timestamp\":\"").unwrap_or(line);
    Time::parse(text.split([' ', '"']).next()?)
}

/// The buffered log lines between `from` and `to`.
pub fn recent_lines(from: Time, to: Time) -> String {
    RECENT.lock().lines_between(from, to)
}

/// A writer that also copies each line to `RECENT`. The formatter writes one line per call.
///
/// Write errors, such as a full disk or a closed pipe, are ignored. The formatter would otherwise
/// panic in the thread that logs.
struct RecentLogTeeWriter<W>(W);

impl<W: Write> Write for RecentLogTeeWriter<W> {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        RECENT.lock().push(line);
        let _ = self.0.write_all(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        let _ = self.0.flush();
        Ok(())
    }
}

/// Replaces the filter of the running logger.
type ReloadLogFilterFn = Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>;

/// The reload handle of the process-wide logger.
static FILTER: OnceLock<ReloadLogFilterFn> = OnceLock::new();

static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// Reports why the program ends. A collector of JSON lines would drop a plain one.
pub fn report_fatal(reason: &str) {
    if FORMAT.get() == Some(&LogFormat::Json) && tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{reason}");
    } else {
        eprintln!("tiebeamd: {reason}");
    }
}

/// Starts logging according to the settings. `RUST_LOG` overrides the level.
pub fn init_logging(settings: &NodeSettings) {
    let lines = fmt().with_writer(|| RecentLogTeeWriter(std::io::stderr())).with_ansi(false);
    let filter = build_env_filter(settings);
    let started = match FORMAT.get_or_init(|| settings.log.format) {
        LogFormat::Text => {
            let lines = lines.with_env_filter(filter).with_filter_reloading();
            let handle = lines.reload_handle();
            let _ = FILTER.set(Box::new(move |filter| handle.reload(filter)));
            lines.try_init()
        }
        LogFormat::Json => {
            let lines = lines.json().with_env_filter(filter).with_filter_reloading();
            let handle = lines.reload_handle();
            let _ = FILTER.set(Box::new(move |filter| handle.reload(filter)));
            lines.try_init()
        }
    };
    if let Err(error) = started {
        eprintln!("tiebeamd: the log cannot be started: {error}");
    }
}

/// Applies the log level of reloaded settings. `RUST_LOG` still overrides it.
pub fn reload_level(settings: &NodeSettings) {
    let Some(reload) = FILTER.get() else { return };
    if let Err(error) = reload(build_env_filter(settings)) {
        tracing::warn!(%error, "the log's level stays as it is");
    }
}

fn build_env_filter(settings: &NodeSettings) -> EnvFilter {
    let level = settings.log.level.name();
    EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(level))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_remembered_with_their_times() {
        let mut recent = RecentLogLines { lines: VecDeque::new(), bytes: 0 };
        let text = "2026-11-20T10:25:00.797594Z  INFO a: b\n";
        let json = "{\"timestamp\":\"2026-11-20T10:26:00.000000Z\",\"level\":\"INFO\"}\n";
        recent.push(text.as_bytes());
        recent.push(json.as_bytes());
        let at = |text: &str| Time::parse(text).expect("a time");
        let first = at("2026-11-20T10:25:30Z");
        let second = at("2026-11-20T10:27:00Z");
        assert_eq!(recent.lines_between(first, second), json);
        assert_eq!(recent.lines_between(Time(0), first), text);
        let long = vec![b'x'; RECENT_BYTES_MAX / 2 + 1];
        recent.push(&long);
        recent.push(&long);
        assert_eq!((recent.lines.len(), recent.bytes), (1, long.len()));
    }

    #[test]
    fn a_line_that_cannot_be_written_is_no_error() {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").expect("a full disk");
        let mut lines = RecentLogTeeWriter(full);
        assert!(lines.write_all(b"the disk is full\n").is_ok() && lines.flush().is_ok());
    }
}
