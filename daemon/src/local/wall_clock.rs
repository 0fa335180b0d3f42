//! The machine's wall clock.

use tiebeam_proto::time::Time;

/// The machine's wall clock.
pub fn wall_now() -> Time {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Time(since.map_or(0, |since| i64::try_from(since.as_micros()).unwrap_or(i64::MAX)))
}

/// The time zone with this IANA name, from the system's database.
pub fn time_zone(name: &str) -> Option<jiff::tz::TimeZone> {
    jiff::tz::TimeZone::get(name).ok().filter(|zone| !zone.is_unknown())
}
