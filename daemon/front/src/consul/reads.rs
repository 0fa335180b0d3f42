//! `GET /v1/kv/KEY`.

use super::request::KeyName;
use super::{Call, Result};
use crate::http_response::{self, HttpResponse, JSON, TEXT};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiebeam_proto::keys::{KeyMatch, LOCK_KEY_HEADER, rule_of_prefix};

/// A century. Go's durations overflow at 292 years.
const AGE_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// A read of keys.
pub struct KeyQuery {
    /// The key or prefix that the caller has spelt, not yet checked.
    pub key: String,
    pub is_lock_key: bool,
    pub rule: KeyMatch,
    /// Without values, no secret is opened.
    pub needs_values: bool,
    /// Of the keys that are equal up to their first separator after `key`, one is enough.
    pub separator: Option<String>,
    /// The index of the caller's last answer. The call waits while that answer holds.
    pub index: Option<u64>,
    pub wait: Duration,
    pub allows_stale: bool,
}

/// The answer to a read.
pub struct KeyListing {
    pub index: u64,
    /// For a stale answer, the time since a majority has confirmed it.
    pub age: Option<Duration>,
    pub keys: Arc<Keys>,
}

/// The keys of one revision, which many answers may share.
pub struct Keys {
    sorted: Vec<Key>,
    entries_json: OnceLock<Bytes>,
}

impl Keys {
    pub fn new(mut keys: Vec<Key>) -> Keys {
        keys.sort_by(|a, b| a.name.cmp(&b.name));
        Keys { sorted: keys, entries_json: OnceLock::new() }
    }

    pub fn to_vec(&self) -> Vec<Key> {
        self.sorted.clone()
    }

    fn entries_json(&self) -> Bytes {
        self.entries_json.get_or_init(|| encode(&self.sorted)).clone()
    }
}

/// A value or a lock key, as Consul shows it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Key {
    pub lock_index: u64,
    #[serde(rename = "Key")]
    pub name: String,
    pub flags: u64,
    /// Base64, and `None` for an empty one. It may be a secret.
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    pub create_index: u64,
    pub modify_index: u64,
}

impl Key {
    pub fn new(name: String, value: &[u8], index: u64) -> Key {
        let value = (!value.is_empty()).then(|| STANDARD.encode(value));
        Key { name, value, create_index: index, modify_index: index, ..Key::default() }
    }
}

/// Each name ends at its first separator after the prefix.
fn names<'a>(keys: &'a [Key], prefix: &str, separator: Option<&str>) -> Vec<&'a str> {
    let end = |name: &str| {
        let separator = separator?;
        Some(prefix.len() + name.strip_prefix(prefix)?.find(separator)? + separator.len())
    };
    let cut = |key: &'a Key| &key.name[..end(&key.name).unwrap_or(key.name.len())];
    let mut names = Vec::from_iter(keys.iter().map(cut));
    names.dedup();
    names
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

fn json(body: Bytes) -> HttpResponse {
    http_response::with_shared_body(StatusCode::OK, JSON, body)
}

impl Call<'_> {
    pub(super) async fn get(&self, key: &KeyName) -> Result<HttpResponse> {
        let Call { context, query, backend } = self;
        let has_names = query.has("keys");
        let is_one = !has_names && !query.has("recurse");
        if is_one {
            key.check_not_empty()?;
        }
        let is_lock_key = backend.is_lock_key(&key.0);
        let is_folder_key = is_one && key.is_folder() && !is_lock_key;
        // Consul still takes this old spelling.
        let separator = query.text("separator").or(query.text("seperator")).filter(|_| has_names);
        let asked = KeyQuery {
            separator: separator.map(str::to_owned),
            key: key.0.clone(),
            is_lock_key,
            rule: if is_one { KeyMatch::Key } else { rule_of_prefix(&key.0) },
            needs_values: !has_names && !is_folder_key,
            index: query.number("index")?.filter(|it| *it > 0),
            wait: query.wait()?,
            allows_stale: query.has("stale") && !query.has("consistent"),
        };
        context.check_user_limit()?;
        let read = backend.read_keys(context.call_context(), asked).await??;
        let mut answer = match read.keys.sorted.first().filter(|_| !is_folder_key) {
            None if !(has_names && key.0.is_empty()) => {
                http_response::text_without_newline(StatusCode::NOT_FOUND, "")
            }
            Some(only) if is_one && query.has("raw") => {
                let bytes = only.value.as_ref().and_then(|it| STANDARD.decode(it).ok());
                http_response::with_body(StatusCode::OK, TEXT, bytes.unwrap_or_default())
            }
            _ if has_names => json(encode(&names(&read.keys.sorted, &key.0, separator))),
            _ => json(read.keys.entries_json()),
        };
        if is_lock_key {
            answer.headers_mut().insert(LOCK_KEY_HEADER, HeaderValue::from_static("true"));
        }
        context.charge_response_memory(answer.body_mut());
        Ok(with_index(answer, read.index, read.age))
    }
}

/// Adds the headers of every read.
pub(super) fn with_index(
    mut answer: HttpResponse,
    index: u64,
    age: Option<Duration>,
) -> HttpResponse {
    let has_leader = if age.is_some() { "false" } else { "true" };
    // This header is the only guard of consul-template against an old value.
    let age_ms = age.unwrap_or_default().min(AGE_MAX).as_millis() as u64;
    let headers = answer.headers_mut();
    headers.insert("x-consul-index", index.into());
    headers.insert("x-consul-knownleader", HeaderValue::from_static(has_leader));
    headers.insert("x-consul-lastcontact", age_ms.into());
    answer
}
