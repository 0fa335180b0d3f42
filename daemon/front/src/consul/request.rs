//! The key and the parameters of a request.

use super::{Result, invalid};
use http::HeaderValue;
use http::header::AUTHORIZATION;
use http::request::Parts;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use tiebeam_proto::go_duration::blocking_time;
use tiebeam_proto::keys::path_of_key;
use tiebeam_proto::limits::NESTING_MAX;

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
        let wait = blocking_time(self.text("wait"));
        wait.ok_or_else(|| invalid("`wait` must be a duration, such as 30s or 5m"))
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
