//! The key and the parameters of a request.

use super::{Result, invalid};
use http::HeaderValue;
use http::header::AUTHORIZATION;
use http::request::Parts;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use tiebeam_proto::keys::path_of_key;
use tiebeam_proto::limits::NESTING_MAX;

const WAIT_MAX: Duration = Duration::from_secs(300);

/// A key or a prefix, without a leading slash.
pub(super) struct KeyName(pub String);

impl KeyName {
    /// Decodes before anything is split, because some clients send `a%2Fb`.
    pub fn parse(encoded: &str) -> Result<KeyName> {
        let text = percent_encoding::percent_decode_str(encoded).decode_utf8();
        let text = text.map_err(|_| invalid("the key is not UTF-8"))?;
        KeyName::new(&text)
    }

    pub fn new(text: &str) -> Result<KeyName> {
        let key = KeyName(text.strip_prefix('/').unwrap_or(text).to_owned());
        if key.0.starts_with('/') || key.0.contains("//") {
            return Err(invalid("a name in the key is empty: leave out the doubled `/`"));
        }
        Ok(key)
    }

    pub fn is_folder(&self) -> bool {
        self.0.is_empty() || self.0.ends_with('/')
    }

    pub fn check_not_empty(&self) -> Result<()> {
        if self.0.is_empty() { Err(invalid("the key is missing: name one")) } else { Ok(()) }
    }

    pub fn path(&self) -> String {
        path_of_key(&self.0)
    }
}

/// Reads a body whose fields may have any case, as Go does. `None` stands for an empty body.
pub(super) fn fields<T: DeserializeOwned>(body: &[u8]) -> Result<Option<T>> {
    fn in_lower_case(value: Value) -> Value {
        match value {
            Value::Array(items) => items.into_iter().map(in_lower_case).collect(),
            Value::Object(members) => members
                .into_iter()
                .map(|(name, it)| (name.to_lowercase(), in_lower_case(it)))
                .collect(),
            other => other,
        }
    }
    if body.trim_ascii().is_empty() {
        return Ok(None);
    }
    let value =
        tiebeam_proto::json::parse(body, NESTING_MAX).map_err(|it| invalid(it.to_string()))?;
    serde_json::from_value(in_lower_case(value))
        .map_err(|error| invalid(format!("the body cannot be read: {error}")))
}

/// Reads a duration as Go's `time.ParseDuration` does, unless it is negative.
pub(super) fn go_duration(text: &str) -> Option<Duration> {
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

/// The parameters. Each may also come from its header.
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub fn of(parts: &Parts) -> Query {
        let given = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let headers = [
            ("token", "x-consul-token"),
            ("reason", "tiebeam-reason"),
            ("ns", "x-consul-namespace"),
            ("partition", "x-consul-partition"),
        ];
        let headers = headers.into_iter().filter_map(|(name, header)| {
            let value = String::from_utf8_lossy(parts.headers.get(header)?.as_bytes());
            Some((name.to_owned(), value.into_owned()))
        });
        Query(given.into_owned().chain(headers).collect())
    }

    /// A switch counts by its presence.
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(own, _)| own == name)
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(own, value)| own == name && !value.is_empty());
        found.map(|(_, value)| value.as_str())
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>> {
        let number = self.text(name).map(str::parse).transpose();
        number.map_err(|_| invalid(format!("`{name}` must be a whole number from 0 on")))
    }

    pub fn wait(&self) -> Result<Duration> {
        match go_duration(self.text("wait").unwrap_or("0")) {
            Some(Duration::ZERO) => Ok(WAIT_MAX),
            Some(wait) => Ok(wait.min(WAIT_MAX)),
            None => Err(invalid("`wait` must be a duration, such as 30s or 5m")),
        }
    }

    /// Puts the token where the login looks for it, and where no record keeps it.
    pub fn move_token(&self, parts: &mut Parts) {
        if let Some(token) = self.text("token") {
            let header = HeaderValue::try_from(format!("Bearer {token}"));
            parts.headers.insert(AUTHORIZATION, header.unwrap_or(HeaderValue::from_static("")));
        }
    }

    pub fn check_supported(&self, datacenter: impl FnOnce() -> String) -> Result<()> {
        // With any name, `key@us1` and `key@eu1` in a template would silently be one value.
        if let Some(given) = self.text("dc")
            && let own = datacenter()
            && !given.eq_ignore_ascii_case(&own)
        {
            return Err(invalid(format!(
                "this datacenter is {own}, not {given}: leave `dc` out, or change the general \
                 setting consul.datacenter"
            )));
        }
        for name in ["ns", "partition"] {
            if self.text(name).is_some_and(|given| given != "default") {
                return Err(invalid(format!("`{name}` can only be default: leave it out")));
            }
        }
        Ok(())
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
