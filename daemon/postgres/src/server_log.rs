//! Finds PostgreSQL's last error in an instance's logs, and writes the agent's own log.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use tiebeam_proto::time::Time;

/// The server's standard error, which gets the messages from before its log collector starts.
pub(crate) const STARTUP_LOG: &str = "startup.log";
const AGENT_LOG_BYTES_MAX: u64 = 4 << 20;
const TAIL_BYTES: u64 = 64 << 10;
/// Log messages that are never the cause of a server failure. They concern a single session, or
/// result from an earlier error.
const CONSEQUENCES: [&str; 13] = [
    "too many clients",
    "too many connections",
    "remaining connection slots",
    "pg_hba.conf entry",
    "pg_hba.conf rejects",
    "FATAL:  role \"",
    "FATAL:  database \"",
    "could not connect to the primary",
    "the database system is",
    "terminating",
    "authentication failed",
    "connection to client lost",
    "from WAL stream",
];

/// The message of the last fatal error in a program's output.
pub(crate) fn last_error_line(output: &str) -> Option<String> {
    let message = |line: &str| {
        let mut markers = ["PANIC:", "FATAL:", "error:", "fatal:"].into_iter();
        let (_, message) = markers.find_map(|marker| line.split_once(marker))?;
        Some(message.trim().chars().take(300).collect::<String>())
    };
    output.lines().rev().find_map(message)
}

/// The error in `psql`'s output, if a server that runs has refused its login.
pub fn login_refusal(output: &str) -> Option<String> {
    let is_refused = output.contains("connection to server") && output.contains("failed: FATAL:");
    last_error_line(output).filter(|error| is_refused && !error.starts_with("the database system"))
}

/// A saved position in PostgreSQL's log: the newest file and its length at that time. Errors before
/// this position are not reported again.
#[derive(Default)]
pub(crate) struct PostgresServerLogOffset(Option<(PathBuf, u64)>);

impl PostgresServerLogOffset {
    pub(crate) fn at_end(logs: &Path) -> PostgresServerLogOffset {
        let entries = fs::read_dir(logs).into_iter().flatten().flatten();
        let daily = entries.filter(|e| e.file_name().to_string_lossy().starts_with("postgresql-"));
        // Other values of `log_destination` write their files beside those of `stderr`.
        let daily = daily.filter(|entry| entry.path().extension().is_some_and(|it| it == "log"));
        let files = daily.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
        let newest = files.max_by_key(|(_, metadata)| metadata.modified().ok());
        PostgresServerLogOffset(newest.map(|(path, metadata)| (path, metadata.len())))
    }

    /// The last error since this offset that can have ended the server.
    pub(crate) fn last_error(&self, logs: &Path) -> Option<String> {
        let mut bytes = fs::read(logs.join(STARTUP_LOG)).unwrap_or_default();
        if let Some((path, length)) = PostgresServerLogOffset::at_end(logs).0 {
            let known = self.0.as_ref().filter(|(known, at)| *known == path && *at <= length);
            bytes.extend(read_tail(&path, known.map_or(0, |(_, at)| *at), length));
        }
        let text = String::from_utf8_lossy(&bytes);
        let causes = text.lines().filter(|line| !CONSEQUENCES.iter().any(|c| line.contains(c)));
        last_error_line(&Vec::from_iter(causes).join("\n"))
    }
}

/// The end of the server's newest log.
pub(crate) fn read_newest_log_tail(logs: &Path) -> String {
    let tail =
        PostgresServerLogOffset::at_end(logs).0.map(|(path, length)| read_tail(&path, 0, length));
    String::from_utf8_lossy(&tail.unwrap_or_default()).into_owned()
}

/// The bytes of a file from the offset `from`, but only the last [`TAIL_BYTES`] of them.
fn read_tail(path: &Path, from: u64, length: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(from.max(length.saturating_sub(TAIL_BYTES))))?;
        file.take(TAIL_BYTES).read_to_end(&mut bytes)
    });
    bytes
}

pub(crate) fn unix_time_us() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX)
}

/// Appends a line to `agent.log`. Errors are ignored, because the agent must work on a full disk.
pub(crate) fn append_agent_log(logs: &Path, text: &str) {
    let path = logs.join("agent.log");
    if fs::metadata(&path).is_ok_and(|metadata| metadata.len() > AGENT_LOG_BYTES_MAX) {
        let _ = fs::rename(&path, logs.join("agent.log.1"));
    }
    let line = format!("{} {text}\n", Time(unix_time_us()).to_rfc3339());
    let file = File::options().create(true).append(true).open(path);
    let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
}
