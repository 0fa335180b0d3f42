//! Classifies a failed delivery, and decides how long the feed waits before its next attempt.

use reqwest::StatusCode;
use serde_json::Value;
use std::time::Duration;
use tiebeam_devices::check::printable_chars;
use tiebeam_jobs::feed::NotificationFormat;
use tiebeam_proto::time::Time;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The retry delay after the response 410 Gone. The Standard Webhooks specification asks senders to
/// stop, but the feed keeps retrying, because a deleted chat channel may be restored.
const GONE_PAUSE: Duration = Duration::from_secs(3600);
/// A receiver cannot silence a feed for longer than this with one `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(86_400);
const BODY_CHARS_SHOWN: usize = 120;
/// `body_excerpt` redacts the words of a response body that also occur in the request, but only
/// those of at least this length. Shorter words would match by chance.
const HIDDEN_WORD_BYTES_MIN: usize = 3;
/// A private word of this length is also hidden as a part of a longer word.
const TOKEN_BYTES_MIN: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryErrorKind {
    /// The receiver is unreachable or busy, and may take the message later.
    Transient,
    /// The receiver has asked for this pause.
    RetryAfter(Duration),
    /// The receiver rejects the message or the sender. A person has to act.
    Refused,
    /// The receiver no longer exists.
    Gone,
}

#[derive(Debug)]
pub(super) struct DeliveryError {
    pub kind: DeliveryErrorKind,
    pub text: String,
}

impl From<String> for DeliveryError {
    fn from(text: String) -> DeliveryError {
        DeliveryError { kind: DeliveryErrorKind::Transient, text }
    }
}

impl DeliveryErrorKind {
    pub fn from_response(status: StatusCode, retry_after: Option<Duration>) -> DeliveryErrorKind {
        match status.as_u16() {
            410 => DeliveryErrorKind::Gone,
            // A redirect is never followed, so it does not mend itself either.
            300..=499 if !matches!(status.as_u16(), 408 | 429) => DeliveryErrorKind::Refused,
            _ => retry_after.map_or(DeliveryErrorKind::Transient, DeliveryErrorKind::RetryAfter),
        }
    }

    pub fn is_permanent(self) -> bool {
        matches!(self, DeliveryErrorKind::Refused | DeliveryErrorKind::Gone)
    }

    /// The pause before the next attempt, if `earlier_failures` attempts failed before this one.
    pub fn pause(self, earlier_failures: u32) -> Duration {
        let backoff = LONGEST_PAUSE.min(FIRST_PAUSE * 2u32.pow(earlier_failures.min(16)));
        match self {
            DeliveryErrorKind::Transient | DeliveryErrorKind::Refused => backoff,
            DeliveryErrorKind::RetryAfter(asked) => asked.clamp(FIRST_PAUSE, RETRY_AFTER_MAX),
            DeliveryErrorKind::Gone => GONE_PAUSE,
        }
    }
}

/// The failure that a chat reports in the body of a 2xx response. Slack's Web API answers
/// `{"ok": false}`. The older webhooks of Teams quote the status that they got, and have no other
/// sign of a failure than that sentence.
pub(super) fn failure_in_body(form: NotificationFormat, body: &str) -> Option<DeliveryErrorKind> {
    match form {
        NotificationFormat::Slack => {
            let answer: Value = serde_json::from_str(body).ok()?;
            let is_busy = answer["error"] == "ratelimited";
            let kind =
                if is_busy { DeliveryErrorKind::Transient } else { DeliveryErrorKind::Refused };
            (answer["ok"] == false).then_some(kind)
        }
        NotificationFormat::Teams => {
            let (_, rest) = body.split_once("returned HTTP error ")?;
            let status = rest.get(..3).and_then(|digits| digits.parse().ok());
            Some(DeliveryErrorKind::from_response(status.unwrap_or(StatusCode::BAD_GATEWAY), None))
        }
        _ => None,
    }
}

/// Parses the header `Retry-After`, which has seconds or a date (RFC 9110, section 10.2.3).
pub(super) fn parse_retry_after(value: &str, now: Time) -> Option<Duration> {
    if let Ok(seconds) = value.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(value).ok()?;
    let remaining_us = until.as_microsecond().saturating_sub(now.0);
    Some(Duration::from_micros(remaining_us.max(0).unsigned_abs()))
}

/// Returns the start of a response body, redacted for an error message that every user can read.
/// Servers often quote the request, so words that occur in `private` are redacted. Words that mix
/// letters and digits are redacted too, because they may be encoded secrets.
pub(super) fn body_excerpt(body: &str, private: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && !"-_".contains(c);
    let private = private.to_lowercase();
    let is_hidden = |word: &str| {
        let is_mixed = word.contains(char::is_numeric) && word.contains(char::is_alphabetic);
        let word = word.to_lowercase();
        let mut tokens = private.split(is_separator).filter(|it| it.len() >= TOKEN_BYTES_MIN);
        is_mixed
            || word.len() >= HIDDEN_WORD_BYTES_MIN && private.contains(&word)
            || tokens.any(|token| word.contains(token))
    };
    let cleaned = String::from_iter(body.split_inclusive(is_separator).map(|piece| {
        let word = piece.trim_end_matches(is_separator);
        if is_hidden(word) { piece.replacen(word, "…", 1) } else { piece.to_owned() }
    }));
    printable_chars(&cleaned).take(BODY_CHARS_SHOWN).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_hidden_inside_a_longer_word() {
        assert_eq!(body_excerpt("bad key_Opensesame", "X-Key: opensesame"), "bad …");
    }

    #[test]
    fn the_status_decides_the_pause_and_whether_a_person_must_act() {
        let asked = Some(Duration::from_secs(30));
        for (status, retry_after, pause_s, is_permanent) in [
            (503, None, 4, false),
            (503, asked, 30, false),
            (429, asked, 30, false),
            (429, Some(Duration::ZERO), 1, false),
            (429, Some(Duration::MAX), 86_400, false),
            (408, None, 4, false),
            (302, None, 4, true),
            (400, None, 4, true),
            (404, asked, 4, true),
            (410, None, 3600, true),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            let kind = DeliveryErrorKind::from_response(status, retry_after);
            assert_eq!(kind.pause(2).as_secs(), pause_s, "{status}");
            assert_eq!(kind.is_permanent(), is_permanent, "{status}");
        }
        assert_eq!(DeliveryErrorKind::Transient.pause(u32::MAX), LONGEST_PAUSE);
    }

    #[test]
    fn a_chat_may_refuse_in_the_body() {
        use DeliveryErrorKind::{Refused, Transient};
        use NotificationFormat::{Slack, Teams, Webhook};
        for (form, body, expected) in [
            (Slack, r#"{"ok":false,"error":"not_authed"}"#, Some(Refused)),
            (Slack, r#"{"ok":false,"error":"ratelimited"}"#, Some(Transient)),
            (Slack, r#"{"ok":true}"#, None),
            (Slack, "ok", None),
            (Teams, "the endpoint returned HTTP error 429 with ContextId 1", Some(Transient)),
            (Teams, "the endpoint returned HTTP error 413", Some(Refused)),
            (Teams, "the endpoint returned HTTP error ?", Some(Transient)),
            (Teams, "1", None),
            (Teams, "", None),
            (Webhook, r#"{"ok":false}"#, None),
        ] {
            assert_eq!(failure_in_body(form, body), expected, "{body}");
        }
    }

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let now = Time::parse("2026-11-22T01:00:00Z").unwrap();
        for (value, seconds) in [
            ("30", Some(30)),
            ("Sun, 22 Nov 2026 01:02:00 GMT", Some(120)),
            ("Sat, 21 Nov 2026 01:00:00 GMT", Some(0)),
            ("soon", None),
            ("-1", None),
        ] {
            assert_eq!(parse_retry_after(value, now).map(|it| it.as_secs()), seconds, "{value}");
        }
    }

    #[test]
    fn an_excerpt_has_no_word_of_the_request() {
        let private = "https://chat.example/hook/hook-TOKEN?key=secret app/salaries/bob Alice";
        for (body, excerpt) in [
            ("Cannot POST /hook/hook-TOKEN?key=secret\n", "Cannot POST /…/…?…=…"),
            ("invalid_payload", "invalid_payload"),
            (r#"unknown user "alice""#, r#"unknown user "…""#),
            (r"bad path app\/salar", r"bad path …\/…"),
            ("Basic Ym9iOnB3MQ== is wrong", "Basic …== is wrong"),
        ] {
            assert_eq!(body_excerpt(body, private), excerpt);
        }
    }
}
