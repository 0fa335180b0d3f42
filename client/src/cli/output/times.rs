//! Formats times for a terminal, in the local zone.
//!
//! The wire has RFC 3339 in UTC, and pipes get that.

use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};

/// A wire time to the second, as this machine's clock shows it.
pub fn format_local(text: &str) -> Option<String> {
    let time: Timestamp = text.parse().ok()?;
    Some(time.to_zoned(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S").to_string())
}

/// The short name of this machine's time zone now: `UTC`, `CET`.
pub fn zone_name() -> String {
    Zoned::now().strftime("%Z").to_string()
}
