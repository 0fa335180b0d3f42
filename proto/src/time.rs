//! Wall-clock times as records carry them: microseconds since 1970 in UTC, RFC 3339 on the wire.

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// The offset and the width of each number in a time's text, from year to microseconds.
const NUMBERS: [(usize, usize); 7] = [(0, 4), (5, 2), (8, 2), (11, 2), (14, 2), (17, 2), (20, 6)];
/// The template of a formatted time, with all digits zero.
const TEMPLATE: [u8; 27] = *b"0000-00-00T00:00:00.000000Z";

/// A wall-clock time in microseconds since 1970-01-01T00:00:00Z.
///
/// Formatted as RFC 3339 with six fractional digits and `Z`, e.g. `2026-11-20T04:05:06.123456Z`. It
/// is used only for display, never for expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub i64);

impl Time {
    /// The bytes of the RFC 3339 form. Each job record has a dozen timestamps, so this avoids the
    /// slower general formatter.
    fn to_rfc3339_bytes(self) -> [u8; TEMPLATE.len()] {
        let micros = self.0.clamp(-62_167_219_200_000_000, 253_402_207_199_999_999);
        let stamp = Timestamp::from_microsecond(micros).unwrap_or(Timestamp::UNIX_EPOCH);
        let time = Offset::UTC.to_datetime(stamp);
        let numbers = [
            time.year().into(),
            time.month().into(),
            time.day().into(),
            time.hour().into(),
            time.minute().into(),
            time.second().into(),
            time.subsec_nanosecond() / 1_000,
        ];
        let mut bytes = TEMPLATE;
        for ((from, digits), number) in NUMBERS.into_iter().zip(numbers) {
            let mut rest = number.unsigned_abs();
            for digit in bytes[from..from + digits].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
        }
        bytes
    }

    /// Parses the fixed-width RFC 3339 form that records use. Returns `None` for any other form.
    fn parse_fixed_format(text: &[u8]) -> Option<Time> {
        let mut numbers = [0_i32; NUMBERS.len()];
        let mut form: [u8; TEMPLATE.len()] = text.try_into().ok()?;
        for ((from, digits), number) in NUMBERS.into_iter().zip(&mut numbers) {
            for digit in &mut form[from..from + digits] {
                *number = *number * 10 + i32::from(digit.checked_sub(b'0').filter(|n| *n < 10)?);
                *digit = b'0';
            }
        }
        if form != TEMPLATE {
            return None;
        }
        let [year, month, day, hour, minute, second, micros] = numbers;
        let small = |number: i32| i8::try_from(number).ok();
        let year = i16::try_from(year).ok()?;
        let month = small(month)?;
        let day = small(day)?;
        let hour = small(hour)?;
        let minute = small(minute)?;
        let second = small(second)?;
        let time = DateTime::new(year, month, day, hour, minute, second, micros * 1_000).ok()?;
        Offset::UTC.to_timestamp(time).ok().map(|stamp| Time(stamp.as_microsecond()))
    }

    /// The RFC 3339 form. Times outside the years 0 to 9999 are shown as the nearest such year.
    pub fn to_rfc3339(self) -> String {
        self.to_string()
    }

    /// Reads an RFC 3339 time; `None` if it is not one.
    pub fn parse(text: &str) -> Option<Time> {
        let other = || text.parse::<Timestamp>().ok().map(|stamp| Time(stamp.as_microsecond()));
        Time::parse_fixed_format(text.as_bytes()).or_else(other)
    }

    /// The UTC date as `(year, month, day)`, which determines the directory of a job file.
    pub fn date(self) -> (u32, u32, u32) {
        let text = self.to_rfc3339();
        let part = |range: std::ops::Range<usize>| {
            text.get(range).and_then(|digits| digits.parse().ok()).unwrap_or(0)
        };
        (part(0..4), part(5..7), part(8..10))
    }
}

impl std::fmt::Display for Time {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(std::str::from_utf8(&self.to_rfc3339_bytes()).map_err(|_| std::fmt::Error)?)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(
            std::str::from_utf8(&self.to_rfc3339_bytes()).map_err(serde::ser::Error::custom)?,
        )
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Time, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(input)?;
        Time::parse(&text).ok_or_else(|| D::Error::custom(format!("{text:?} is no RFC 3339 time")))
    }
}

/// Microseconds as whole seconds, rounded to the nearest.
pub const fn rounded_s(microseconds: i64) -> i64 {
    microseconds.saturating_add(500_000).div_euclid(1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_with_six_digits_and_read_back() {
        let time = Time(1_795_147_506_123_450);
        let text = time.to_rfc3339();
        assert!(text.ends_with(".123450Z"), "{text}");
        assert_eq!(Time::parse(&text), Some(time));
        assert_eq!(Time(0).to_rfc3339(), "1970-01-01T00:00:00.000000Z");
        assert_eq!(Time(0).date(), (1970, 1, 1));
    }

    #[test]
    fn every_time_is_written_and_read_as_the_library_does() {
        let day = 86_400_000_000;
        for nth in -24_000..98_000 {
            let time = Time(nth * day * 30 / 41 + nth * 1_234_567);
            let text = time.to_rfc3339();
            let stamp = Timestamp::from_microsecond(time.0).unwrap();
            assert_eq!(text, format!("{stamp:.6}"));
            assert_eq!(Time::parse(&text), Some(time));
        }
        let parsed =
            |text: &str| text.parse::<Timestamp>().ok().map(|at| Time(at.as_microsecond()));
        for odd in [
            "2026-02-30T00:00:00.000000Z",
            "2026-13-01T00:00:00.000000Z",
            "2026-06-30T23:59:60.000000Z",
            "2026-06-30T24:00:00.000000Z",
            "2026-06-30t23:59:59.000000z",
            "2026-06-30 23:59:59.000000Z",
            "2026-06-30T23:59:59.00000:Z",
            "2026-06-30T23:59:59+02:00",
            "2026-06-30T23:59:59Z",
        ] {
            assert_eq!(Time::parse(odd), parsed(odd), "{odd}");
        }
    }

    #[test]
    fn extreme_times_can_be_formatted() {
        assert!(Time(i64::MAX).to_rfc3339().starts_with("9999"));
        assert!(!Time(i64::MIN).to_rfc3339().is_empty());
    }
}
