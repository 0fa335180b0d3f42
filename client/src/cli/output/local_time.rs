//! Formats times for a terminal, in the local zone.
//!
//! The API uses RFC 3339 in UTC, and pipes get that format unchanged.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// Formats an RFC 3339 time in the local time zone, to the second.
pub fn format_local_time(text: &str) -> Option<String> {
    let time: Timestamp = text.parse().ok()?;
    Some(time.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S").to_string())
}

/// The current abbreviation of the local time zone, such as `UTC` or `CET`.
pub fn zone_name() -> String {
    ZonedDateTime::now().strftime("%Z").to_string()
}
