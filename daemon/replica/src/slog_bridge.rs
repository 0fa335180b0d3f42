//! Forwards raft's `slog` records to `tracing`, with the target `raft`.
//!
//! The level is checked before a record is formatted, so a filtered record costs only that check.

use slog::{Drain, Level, Never, OwnedKVList, Record, Serializer};
use std::fmt::Write as _;

/// The logger for one raft node.
pub(crate) fn new_raft_logger() -> slog::Logger {
    slog::Logger::root(SlogToTracingDrain, slog::o!())
}

struct SlogToTracingDrain;

impl Drain for SlogToTracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // `slog` does not call `is_enabled` itself.
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let mut line = SlogLineSerializer(record.msg().to_string());
        // Ignore errors. Formatting into a `String` cannot fail, and a log record is not critical.
        let _ = slog::KV::serialize(&record.kv(), record, &mut line);
        let _ = slog::KV::serialize(values, record, &mut line);
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", line.0),
            Level::Warning => tracing::warn!(target: "raft", "{}", line.0),
            Level::Info => tracing::info!(target: "raft", "{}", line.0),
            Level::Debug => tracing::debug!(target: "raft", "{}", line.0),
            Level::Trace => tracing::trace!(target: "raft", "{}", line.0),
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        match level {
            Level::Critical | Level::Error => {
                tracing::enabled!(target: "raft", tracing::Level::ERROR)
            }
            Level::Warning => tracing::enabled!(target: "raft", tracing::Level::WARN),
            Level::Info => tracing::enabled!(target: "raft", tracing::Level::INFO),
            Level::Debug => tracing::enabled!(target: "raft", tracing::Level::DEBUG),
            Level::Trace => tracing::enabled!(target: "raft", tracing::Level::TRACE),
        }
    }
}

struct SlogLineSerializer(String);

impl Serializer for SlogLineSerializer {
    fn emit_arguments(&mut self, key: slog::Key, value: &std::fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, " {key}={value}")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::new_raft_logger;
    use std::cell::Cell;
    use std::fmt;

    /// Counts how often it is formatted.
    struct FormatCounter<'a>(&'a Cell<u32>);

    impl fmt::Display for FormatCounter<'_> {
        fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.0.set(self.0.get() + 1);
            out.write_str("counted")
        }
    }

    #[test]
    fn a_filtered_record_is_not_formatted() {
        let formatted = Cell::new(0);
        // This test has no `tracing` subscriber.
        slog::debug!(new_raft_logger(), "a message"; "message" => %FormatCounter(&formatted));
        assert_eq!(formatted.get(), 0);
    }
}
