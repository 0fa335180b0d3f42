//! Parses the times that people type for `--since` and `--until`, and durations.

use crate::cli::output::cli_error::CliError;
use jiff::civil::{Date, DateTime};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};
use std::time::Duration;

/// Unit suffixes and their lengths in seconds.
const UNITS: [(&str, i64); 5] = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400), ("w", 604_800)];

/// Parses `--since` or `--until` into an RFC 3339 timestamp.
///
/// # Errors
/// The input is not a recognised time.
pub fn parse_time(text: &str) -> Result<String, CliError> {
    match parse_time_relative_to(text, &ZonedDateTime::now()) {
        Some(time) => Ok(time),
        None => Err(CliError::usage_with_hint(
            format!("{text:?} is no time"),
            "for example 2h, yesterday, 2026-12-22, \"2026-12-22 14:30\", 2026-12-22T14:30:00Z",
        )),
    }
}

fn parse_time_relative_to(text: &str, now: &ZonedDateTime) -> Option<String> {
    let text = text.trim();
    if text.parse::<Timestamp>().is_ok() {
        return Some(text.to_owned());
    }
    let zone = now.time_zone();
    let start_of = |date: Date| date.to_zoned_datetime(zone.clone()).ok();
    let time = match text {
        "now" => Some(now.clone()),
        "today" => start_of(now.date()),
        "yesterday" => start_of(now.date().yesterday().ok()?),
        _ => match text.parse::<DateTime>() {
            Ok(time) => time.to_zoned_datetime(zone.clone()).ok(),
            Err(_) => now.checked_sub(parse_duration(text)?).ok(),
        },
    };
    time.map(|time| time.timestamp().to_string())
}

/// Parses a number of seconds, or a duration such as `5m`, for clap.
///
/// # Errors
/// The input is neither.
pub fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    let duration = || Some(parse_duration(text)?.unsigned_abs());
    seconds.or_else(duration).ok_or("give seconds, or a duration such as 90s, 5m or 2h")
}

/// As [`parse_seconds`], for an option that is a number.
///
/// # Errors
/// As there.
pub fn whole_seconds(text: &str) -> Result<u64, &'static str> {
    parse_seconds(text).map(|time| time.as_secs())
}

/// Parses a duration such as `90s`, `15m`, `2h`, `3d` or `1w`, optionally followed by `ago`.
fn parse_duration(text: &str) -> Option<SignedDuration> {
    let text = text.strip_suffix("ago").unwrap_or(text).trim_end();
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic()).trim_end();
    let unit = text.strip_prefix(digits)?.trim_start();
    let (_, seconds) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
    let count: i64 = digits.parse().ok().filter(|count| *count >= 0)?;
    Some(SignedDuration::from_secs(count.checked_mul(seconds)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_absolute_and_relative_times() {
        let now: ZonedDateTime = "2026-12-22T10:30:00+09:00[+09:00]".parse().unwrap();
        for (text, means) in [
            ("2026-11-20T04:05:06.1Z", "2026-11-20T04:05:06.1Z"),
            ("2026-11-20T04:05:06+01:00", "2026-11-20T04:05:06+01:00"),
            ("2026-11-20 09:00:00", "2026-11-20T00:00:00Z"),
            ("2026-11-20 09:00", "2026-11-20T00:00:00Z"),
            ("2026-11-20", "2026-11-19T15:00:00Z"),
            ("today", "2026-12-21T15:00:00Z"),
            ("yesterday", "2026-12-20T15:00:00Z"),
            ("1h", "2026-12-22T00:30:00Z"),
            ("90 s ago", "2026-12-22T01:28:30Z"),
            ("1w", "2026-12-15T01:30:00Z"),
        ] {
            assert_eq!(parse_time_relative_to(text, &now).as_deref(), Some(means), "{text}");
        }
        for text in ["", "5", "-1h", "h", "1x", "tomorrow?", "99999999999999999w"] {
            assert_eq!(parse_time_relative_to(text, &now), None, "{text}");
        }
        assert!(parse_time("soon").unwrap_err().to_string().contains("soon"));
    }
}
