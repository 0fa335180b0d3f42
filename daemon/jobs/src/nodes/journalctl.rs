//! Builds the arguments of `journalctl` for `log_collect`, and parses its output.
//!
//! Times, durations and severities are parsed and formatted again, so no caller input reaches the
//! command except validated names. The command prints the newest line first, because before systemd
//! 254 `--lines` with `--since` otherwise returns the oldest lines.

use super::log_collect;
use crate::Run;
use crate::framework::error::invalid_param;
use crate::nodes::systemctl;
use tiebeam_proto::phrases::BYTES_NOT_SHOWN;
use tiebeam_proto::{RpcError, time::Time};

/// Maximum number of lines collected from one node. The history record stores only the first and
/// the last lines of a long output.
const LINES_MAX: u32 = 5_000;
/// Default length of the collected period, in seconds.
const INTERVAL_S: u64 = 3600;

/// Parses a time in RFC 3339 format, or in ConfD's `YYYY-MM-DD HH:MM:SS` format, into Unix seconds.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    let time = Time::parse(text).or_else(|| {
        let (date, clock) = text.split_once(' ')?;
        Time::parse(&format!("{date}T{clock}Z"))
    });
    time.map(|time| time.0.div_euclid(1_000_000))
}

/// Rejects a period whose end `to` is before its start `from`.
pub(crate) fn check_time_range(
    [(from, begin), (to, end)]: [(&str, Option<&str>); 2],
) -> Result<(), RpcError> {
    match (begin.and_then(parse_timestamp), end.and_then(parse_timestamp)) {
        (Some(begin), Some(end)) if end < begin => {
            Err(invalid_param(to, format!("`{to}` must not be before `{from}`")))
        }
        _ => Ok(()),
    }
}

/// Parses a duration such as `90`, `15m` or `1w 2d 3h 4m 5s` into seconds. The maximum is ten
/// years.
pub(crate) fn parse_duration_s(text: &str) -> Option<u64> {
    let mut sum = 0_u64;
    for word in text.split_whitespace() {
        let digits = word.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit: u64 = match word.strip_prefix(digits)? {
            "w" => 604_800,
            "d" => 86_400,
            "h" => 3600,
            "m" => 60,
            "s" | "" => 1,
            _ => return None,
        };
        sum = sum.checked_add(digits.parse::<u64>().ok()?.checked_mul(unit)?)?;
    }
    (1..=315_360_000).contains(&sum).then_some(sum)
}

/// Converts a severity name to a journalctl priority.
pub(crate) fn parse_priority(text: &str) -> Option<&'static str> {
    let names = ["emerg", "alert", "crit", "err", "warning", "notice", "info", "debug"];
    let text = text.to_ascii_lowercase();
    let text = match text.as_str() {
        "error" => "err",
        "warn" => "warning",
        other => other,
    };
    names.into_iter().find(|name| *name == text)
}

/// Whether a string is a valid syslog identifier.
pub(crate) fn is_syslog_identifier(text: &str) -> bool {
    (1..=64).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.@:/-".contains(c))
}

/// Builds the `journalctl` command line.
pub(crate) fn build_argv(run: &Run) -> Vec<String> {
    let args = log_collect::Args::read(run.params());
    let back = args.default_interval.and_then(parse_duration_s).unwrap_or(INTERVAL_S);
    let since =
        match (args.start_time.and_then(parse_timestamp), args.stop_time.and_then(parse_timestamp))
        {
            (Some(start), _) => format!("@{start}"),
            (None, Some(stop)) => format!("@{}", stop.saturating_sub_unsigned(back)),
            (None, None) => format!("-{back}s"),
        };
    // Do not pass `--quiet`, because it suppresses the message that no journal exists.
    let flags = ["journalctl", "--no-pager", "--reverse", "--output=short-iso"];
    let mut argv: Vec<String> = flags.map(str::to_owned).to_vec();
    argv.push(format!("--lines={LINES_MAX}"));
    argv.push(format!("--since={since}"));
    argv.extend(args.stop_time.and_then(parse_timestamp).map(|stop| format!("--until=@{stop}")));
    argv.extend(args.error_level.and_then(parse_priority).map(|p| format!("--priority={p}")));
    argv.extend(args.identifier.map(|name| format!("--identifier={name}")));
    let units = args.services.to_vec();
    argv.extend(
        units.iter().filter_map(|s| systemctl::parse_unit_name(s)).map(|u| format!("--unit={u}")),
    );
    argv
}

/// journalctl's message when there is no journal.
const NO_JOURNAL: &str = "No journal files were found.";

/// Parses journalctl's output into lines, oldest first. Returns `None` if there is no journal. If
/// the output was truncated, partial lines are dropped.
pub(crate) fn parse_journal_output(output: &str) -> Option<Vec<&str>> {
    if output.lines().any(|line| line == NO_JOURNAL) {
        return None;
    }
    let mut entries: Vec<Vec<&str>> = Vec::new();
    let mut cut = false;
    for line in output.lines() {
        if is_truncation_marker(line) {
            // The output was cut here, so the lines just before and after the marker are
            // incomplete. Drop the previous line, and skip the following lines until the next
            // journal entry starts.
            if let Some(last) = entries.last_mut() {
                last.pop();
            }
            cut = true;
        } else if cut {
            cut = !starts_journal_entry(line);
            if !cut {
                entries.push(vec![line]);
            }
        } else if starts_journal_entry(line) {
            entries.push(vec![line]);
        } else if let (Some(last), false) = (entries.last_mut(), is_journal_notice(line)) {
            last.push(line);
        }
    }
    Some(entries.into_iter().rev().flatten().collect())
}

/// Whether this is the marker `[4711 bytes not shown]`, which replaces the middle of a long output.
fn is_truncation_marker(line: &str) -> bool {
    let number = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(BYTES_NOT_SHOWN));
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Whether this is a notice from journalctl itself, such as `-- No entries --` or `-- Boot … --`.
fn is_journal_notice(line: &str) -> bool {
    line.starts_with("-- ") && line.ends_with(" --")
}

/// Whether the line starts an entry. An entry starts with a timestamp, and its continuation lines
/// are indented.
fn starts_journal_entry(line: &str) -> bool {
    let date = line.get(..11).unwrap_or_default();
    date.bytes().enumerate().all(|(at, byte)| match at {
        4 | 7 => byte == b'-',
        10 => byte == b'T',
        _ => byte.is_ascii_digit(),
    }) && !date.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_lines_are_complete_and_chronological() {
        let one = |text: &str| format!("2026-12-22T10:00:00+0000 n11 web[1]: {text}");
        let a = one("a");
        let b = one("b");
        let c = one("c");
        let d = one("d");
        let more = "                       more of c";
        let newest_first = format!("{d}\n{c}\n{more}\n-- Boot 1 --\n{b}\n{a}\n");
        assert_eq!(parse_journal_output(&newest_first), Some(vec![&*a, &b, &c, more, &d]));
        let cut =
            format!("{d}\n{}\n[4711 bytes not shown]\nalf of it\n more\n{b}\n{a}\n", &c[..30]);
        assert_eq!(parse_journal_output(&cut), Some(vec![&*a, &b, &d]));
        assert_eq!(parse_journal_output("-- No entries --\n"), Some(Vec::new()));
        assert_eq!(parse_journal_output("No journal files were found.\n-- No entries --\n"), None);
    }

    #[test]
    fn parses_times_and_intervals() {
        assert_eq!(parse_timestamp("1970-01-02 00:00:00"), Some(86_400));
        assert_eq!(parse_timestamp("1970-01-01T01:00:00+01:00"), Some(0));
        for bad in ["yesterday", "-1h", "1970-01-02", "1970-01-02 00:00:00Z --x", ""] {
            assert_eq!(parse_timestamp(bad), None, "{bad}");
        }
        assert_eq!(parse_duration_s("90"), Some(90));
        assert_eq!(parse_duration_s("1w 2d 3h 4m 5s"), Some(788_645));
        for bad in ["", "0", "-5", "5x", "h", "1h;", "99999999999999999999", "9999999w"] {
            assert_eq!(parse_duration_s(bad), None, "{bad}");
        }
        assert_eq!((parse_priority("WARN"), parse_priority("9")), (Some("warning"), None));
        assert!(
            is_syslog_identifier("sshd")
                && !is_syslog_identifier("-x")
                && !is_syslog_identifier("")
        );
    }
}
