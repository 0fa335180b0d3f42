//! Parses a cron pattern, and computes its due times in a time zone.

use crate::framework::params::params;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use tiebeam_core::job::declaration::{Param, ParamType, Params};
use tiebeam_proto::RpcError;
use tiebeam_proto::error::shown;
use tiebeam_proto::time::Time;

pub(crate) const UTC: &str = "UTC";
const PATTERN_BYTES_MAX: usize = 256;
/// The time (2026-01-01 UTC) from which validation searches for a cron pattern's next occurrence,
/// to reject a pattern that matches no date.
const TRIAL_START: Time = Time(1_767_225_600_000_000);

pub(super) const CRON: Param = Param::mandatory(
    "cron",
    ParamType::Fields,
    "minute, hour, day, month and weekday, such as '30 2 * * *'; six fields begin with the \
        second; or @hourly, @daily, @weekly, @monthly, @yearly",
);
pub(crate) const ZONE: Param =
    Param::optional("zone", ParamType::Line, "a time zone such as Europe/Berlin (default: UTC)");

/// Looks up a time zone by its IANA name.
pub type ZoneLookup<'a> = &'a dyn Fn(&str) -> Option<TimeZone>;

params! { struct SharedArgs<'a> {
    cron: &'a str = CRON;
    zone: &'a str = ZONE, default UTC;
}}

/// A cron pattern in its time zone.
pub(super) struct CronPattern {
    cron: Cron,
    zone: TimeZone,
}

pub(super) fn pattern_param(params: &Params) -> &str {
    SharedArgs::read(params).cron
}

pub(super) fn zone_param(params: &Params) -> &str {
    SharedArgs::read(params).zone
}

/// Rejects a cron pattern that is malformed or matches no date, such as 30 February.
pub(crate) fn check_pattern(pattern: &str) -> Result<(), RpcError> {
    let pattern = CronPattern::parse(pattern, UTC, &|_| None)?;
    match pattern.next_after(TRIAL_START) {
        Some(_) => Ok(()),
        None => Err(invalid_pattern_error("no date fits this pattern")),
    }
}

/// Rejects `+`, `#`, `L` and `W`, which the cron parser supports beyond crontab(5). These
/// extensions allow a pattern that matches only times skipped by a daylight saving change. The
/// search for the next occurrence of such a pattern takes seconds.
fn reject_cron_extensions(pattern: &str) -> Result<(), RpcError> {
    let mut words = pattern.split(|letter: char| !letter.is_ascii_alphabetic());
    let is_extension =
        |word: &str| matches!(word.len(), 1 | 2 | 4) && word.contains(['L', 'l', 'W', 'w']);
    if pattern.contains(['+', '#']) || words.any(is_extension) {
        return Err(invalid_pattern_error("`+`, `#`, `L` and `W` are not supported"));
    }
    Ok(())
}

fn is_restricted(field: &str) -> bool {
    !matches!(field, "*" | "?")
}

/// Refuses what other schedulers read differently. One case is a step on `*` as the day or the
/// weekday, if the other one is restricted. cronie then wants both to fit, and Kubernetes either,
/// except that both read `*/1` as `*`.
pub(super) fn check_unambiguous(pattern: &str) -> Result<(), RpcError> {
    let fields = Vec::from_iter(pattern.split_whitespace());
    let [.., day, _, weekday] = fields[..] else { return Ok(()) };
    let has_step = |field: &str| field.split(',').any(|part| part.starts_with(['*', '?', '/']));
    if is_restricted(day) && is_restricted(weekday) && (has_step(day) || has_step(weekday)) {
        let why = "it restricts both day and weekday, one by a step on `*`, which schedulers read \
                   in different ways";
        return Err(RpcError::invalid(CRON.name, why)
            .hint("write `*` in that field, or a range such as 1-31/2 to run when either fits"));
    }
    let mut weekdays = weekday.split(',').filter_map(|part| part.split('/').next());
    if pattern.contains('?') && weekdays.any(|it| it.contains(|c: char| c.is_ascii_digit())) {
        let why = "the weekday 1 is Monday here, and Sunday in Quartz and Rundeck, which write `?`";
        return Err(RpcError::invalid(CRON.name, why).hint("write names such as MON-FRI"));
    }
    Ok(())
}

/// The warning for a pattern that is due more often than many expect.
pub(super) fn warning(pattern: &str) -> Option<&'static str> {
    let fields = Vec::from_iter(pattern.split_whitespace());
    let [.., day, _, weekday] = fields[..] else { return None };
    (is_restricted(day) && is_restricted(weekday)).then_some(
        "`cron` restricts both day and weekday, so it is due when either of them fits; put `*` in \
         one of them",
    )
}

fn invalid_pattern_error(why: impl std::fmt::Display) -> RpcError {
    RpcError::invalid(CRON.name, why).hint(CRON.about)
}

impl CronPattern {
    pub fn parse(pattern: &str, zone: &str, zones: ZoneLookup<'_>) -> Result<Self, RpcError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(invalid_pattern_error(format!(
                "a pattern has {PATTERN_BYTES_MAX} bytes at most"
            )));
        }
        reject_cron_extensions(pattern)?;
        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .sloppy_ranges(true)
            .year(Year::Disallowed)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let cron = parser.parse(pattern).map_err(invalid_pattern_error)?;
        let found = if zone == UTC { Some(TimeZone::UTC) } else { zones(zone) };
        let zone = found.ok_or_else(|| {
            RpcError::invalid(ZONE.name, format!("the master knows no time zone {:?}", shown(zone)))
                .hint("give an IANA name such as Europe/Berlin; the package tzdata has them")
        })?;
        Ok(CronPattern { cron, zone })
    }

    /// The first due time after `time`.
    pub fn next_after(&self, time: Time) -> Option<Time> {
        let next =
            self.cron.find_next_occurrence(&self.truncate_to_zoned_second(time)?, false).ok()?;
        Some(Time(next.timestamp().as_microsecond()))
    }

    pub fn times_after(&self, time: Time) -> impl Iterator<Item = Time> {
        std::iter::successors(self.next_after(time), |due| self.next_after(*due))
    }

    /// The latest occurrence of the pattern at or before `time`.
    pub fn latest_at_or_before(&self, time: Time) -> Option<Time> {
        // Search backwards from the next second, excluding that second. An inclusive search from
        // `time` would miss an occurrence that a daylight saving change moved to the end of the
        // skipped hour.
        let limit = self.truncate_to_zoned_second(Time(time.0.saturating_add(1_000_000)))?;
        let previous = self.cron.find_previous_occurrence(&limit, false).ok()?;
        Some(Time(previous.timestamp().as_microsecond()))
    }

    fn truncate_to_zoned_second(&self, time: Time) -> Option<ZonedDateTime> {
        Some(
            Timestamp::from_second(time.0.div_euclid(1_000_000))
                .ok()?
                .to_zoned_datetime(self.zone.clone()),
        )
    }
}
