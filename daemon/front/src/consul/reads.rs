//! `GET /v1/kv/KEY`.

use super::Result;
use super::request::{KeyName, Query};
use crate::http_response::{self, HttpResponse, JSON};
use crate::rpc::dispatch::DispatchContext;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tiebeam_proto::keys::KeyMatch;

/// A century. Go's durations overflow at 292 years.
const AGE_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// A read of keys.
pub struct KeyQuery {
    /// The path that the caller has spelt, not yet checked.
    pub path: String,
    pub rule: KeyMatch,
    /// Without values, no secret is opened.
    pub needs_values: bool,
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

    fn entries_json(&self) -> Bytes {
        let encode = || encode(&Vec::from_iter(self.sorted.iter().map(entry)));
        self.entries_json.get_or_init(encode).clone()
    }
}

/// A leaf below `app`. Its text may be a secret.
pub struct Key {
    pub name: String,
    pub index: u64,
    pub text: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry<'a> {
    lock_index: u64,
    key: &'a str,
    flags: u64,
    value: Option<String>,
    create_index: u64,
    modify_index: u64,
}

fn entry(Key { name, index, text }: &Key) -> Entry<'_> {
    Entry {
        lock_index: 0,
        key: name,
        flags: 0,
        value: (!text.is_empty()).then(|| STANDARD.encode(text)),
        create_index: *index,
        modify_index: *index,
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

pub(super) async fn get(
    context: &DispatchContext,
    key: &KeyName,
    query: &Query,
) -> Result<HttpResponse> {
    let has_names = query.has("keys");
    let is_one = !has_names && !query.has("recurse");
    if is_one {
        key.check_not_empty()?;
    }
    let is_folder_key = is_one && key.is_folder();
    let asked = KeyQuery {
        path: key.path(),
        rule: if is_one { KeyMatch::Key } else { key.prefix_rule() },
        needs_values: !has_names && !is_folder_key,
        index: query.number("index")?.filter(|it| *it > 0),
        wait: query.wait()?,
        allows_stale: query.has("stale") && !query.has("consistent"),
    };
    context.check_user_limit()?;
    let read = context.shared.service.read_keys(context.call_context(), asked).await?;
    // Consul still takes this old spelling.
    let separator = query.text("separator").or(query.text("seperator"));
    let mut answer = match read.keys.sorted.first().filter(|_| !is_folder_key) {
        None if !(has_names && key.0.is_empty()) => {
            http_response::text_without_newline(StatusCode::NOT_FOUND, "")
        }
        Some(only) if is_one && query.has("raw") => {
            http_response::text_without_newline(StatusCode::OK, &only.text)
        }
        _ if has_names => json(encode(&names(&read.keys.sorted, &key.0, separator))),
        _ => json(read.keys.entries_json()),
    };
    context.charge_response_memory(answer.body_mut());
    let has_leader = if read.age.is_some() { "false" } else { "true" };
    // This header is the only guard of consul-template against an old value.
    let age_ms = read.age.unwrap_or_default().min(AGE_MAX).as_millis() as u64;
    let headers = answer.headers_mut();
    headers.insert("x-consul-index", read.index.into());
    headers.insert("x-consul-knownleader", HeaderValue::from_static(has_leader));
    headers.insert("x-consul-lastcontact", age_ms.into());
    Ok(answer)
}
