//! The durations of Consul's API.

use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(300);

/// How long a read with this parameter `wait` blocks.
pub fn blocking_time(wait: Option<&str>) -> Option<Duration> {
    let wait = go_duration(wait.unwrap_or("0"))?;
    Some(if wait.is_zero() { WAIT_MAX } else { wait.min(WAIT_MAX) })
}

/// Reads a duration as Go's `time.ParseDuration` does, unless it is negative.
pub fn go_duration(text: &str) -> Option<Duration> {
    let is_numeric = |it: char| it.is_ascii_digit() || it == '.';
    let (mut rest, mut seconds) = (text.strip_prefix('+').unwrap_or(text), 0.0);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    loop {
        let (number, tail) = rest.split_at(rest.find(|it| !is_numeric(it))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let scale = match unit {
            "ns" => 1e-9,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        (rest, seconds) = (tail, seconds + number.parse::<f64>().ok()? * scale);
        if rest.is_empty() {
            return Duration::try_from_secs_f64(seconds).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_read_as_go_reads_it() {
        for (text, micros) in [
            ("0", 0),
            ("15.0s", 15_000_000),
            ("0.9987654321098765s", 998_765),
            (".5s", 500_000),
            ("+5.s", 5_000_000),
            ("1.5h30m", 7_200_000_000),
            ("1m2s3ms4us5000ns", 62_003_009),
            ("7\u{b5}s", 7),
        ] {
            assert_eq!(go_duration(text).map(|it| it.as_micros()), Some(micros), "{text}");
        }
        for text in ["", "5", "s", ".s", "1.2.3s", "-1s", "1d", "1 s", "1e3s", "infs", "1s5"] {
            assert_eq!(go_duration(text), None, "{text}");
        }
    }
}
