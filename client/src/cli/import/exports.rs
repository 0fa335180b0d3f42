//! Reads the JSON exports of Consul and etcd, and splits their keys at `/` into maps.

use super::{Part, Settings};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value, json};
use tiebeam_proto::limits::CONFIG_LIMITS;

const WARNED_KEYS_MAX: usize = 5;

/// Consul's HTTP API writes the names with a capital.
#[derive(Deserialize)]
#[serde(expecting = "a map with `key` and `value`")]
struct Entry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Value")]
    value: Option<String>,
    #[serde(default, alias = "Flags")]
    flags: u64,
    lease: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(expecting = "a map with `kvs`")]
struct Range {
    #[serde(default)]
    kvs: Vec<Entry>,
    #[serde(default)]
    more: bool,
}

fn parse<T: DeserializeOwned>(text: &str, command: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| format!("{error}; give the output of `{command}`"))
}

fn decode(encoded: &str) -> Result<String, &'static str> {
    let bytes = STANDARD.decode(encoded).map_err(|_| "is not base64")?;
    String::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or("is binary")
}

/// A key that ends with `/` is a folder.
fn insert(mut map: &mut Map<String, Value>, key: &str, value: String) -> Result<(), String> {
    let clash = |path: &str| format!("{path} is both a value and a folder");
    let key = key.strip_prefix('/').unwrap_or(key);
    if key.matches('/').count() >= CONFIG_LIMITS.2 {
        return Err(format!("{key} is nested too deeply"));
    }
    let mut start = 0;
    for (end, _) in key.match_indices('/') {
        let below = map.entry(&key[start..end]).or_insert(json!({}));
        map = below.as_object_mut().ok_or_else(|| clash(&key[..end]))?;
        start = end + 1;
    }
    match (&key[start..], map.get(&key[start..])) {
        ("", _) if value.is_empty() => Ok(()),
        ("", _) | (_, Some(Value::Object(_))) => Err(clash(key)),
        (_, Some(_)) => Err(format!("{key} occurs twice")),
        (name, None) => {
            map.insert(name.to_owned(), value.into());
            Ok(())
        }
    }
}

fn collect(all: &[Entry], skipped: &[String], dropped: &str) -> Settings {
    let bare = |key: &'_ String| key.trim_start_matches('/').to_owned();
    let skipped = Vec::from_iter(skipped.iter().map(bare));
    let entries = all.iter().filter(|entry| !skipped.contains(&bare(&entry.key)));
    let mut settings = Settings::default();
    for Entry { key, value, .. } in entries.clone() {
        let value = decode(value.as_deref().unwrap_or_default());
        settings.refused.extend(value.as_ref().err().map(|cause| format!("{key} {cause}")));
        settings.refused.extend(insert(&mut settings.values, key, value.unwrap_or_default()).err());
    }
    settings.refused.sort_unstable();
    settings.refused.dedup();
    let marked = entries.filter(|entry| entry.flags != 0 || entry.lease.is_some());
    settings.warnings.extend(warning(dropped, marked));
    settings
}

fn warning<'a>(what: &str, entries: impl Iterator<Item = &'a Entry>) -> Option<String> {
    let mut keys = Vec::from_iter(entries.map(|entry| entry.key.clone()));
    if keys.len() > WARNED_KEYS_MAX {
        let more = keys.split_off(WARNED_KEYS_MAX).len();
        keys.push(format!("and {more} more"));
    }
    (!keys.is_empty()).then(|| format!("{what}: {}", keys.join(", ")))
}

pub(super) fn consul(text: &str, part: &Part) -> Result<Settings, String> {
    let is_lock_key = |entry: &Entry| {
        part.lock_prefixes.iter().any(|it| entry.key.trim_start_matches('/').starts_with(it))
    };
    let all = parse::<Vec<Entry>>(text, "consul kv export")?;
    let (locks, values): (Vec<_>, Vec<_>) = all.into_iter().partition(is_lock_key);
    let mut settings = collect(&values, &part.skip, "these keys lose their flags");
    let why = "these keys are left out, because they lie below locks.prefixes";
    settings.warnings.extend(warning(why, locks.iter()));
    Ok(settings)
}

pub(super) fn etcd(text: &str, skipped: &[String]) -> Result<Settings, String> {
    let Range { kvs, more } = parse(text, "etcdctl get --prefix PREFIX -w json")?;
    if more {
        return Err("the export is incomplete: repeat it without --limit".to_owned());
    }
    let mut entries = Vec::new();
    let mut refused = Vec::new();
    for entry in kvs {
        match decode(&entry.key) {
            Ok(key) => entries.push(Entry { key, ..entry }),
            Err(_) if skipped.contains(&entry.key) => {}
            Err(cause) => refused.push(format!("the key {} {cause}", entry.key)),
        }
    }
    let mut settings = collect(&entries, skipped, "these keys lose their leases, and never expire");
    settings.refused.extend(refused);
    if !entries.is_empty() && entries.iter().all(|entry| entry.value.is_none()) {
        return Err("the export has no values: repeat it without --keys-only".to_owned());
    }
    Ok(settings)
}
