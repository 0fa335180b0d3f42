//! Guesses from its key or its form that a value is a secret. Such a value is not stored until
//! its caller has said whether it is one, so a false alarm costs one answer.
//!
//! This file finds the settings in a value, and [`rules`] judges each one.

mod forms;
mod names;
mod rules;
#[cfg(test)]
mod tests;

pub(crate) use forms::{has_private_key, is_url_with_password};
pub(crate) use names::deciding_key;

use aho_corasick::AhoCorasick;
use names::Name;
use serde_json::Value;
use std::sync::LazyLock;
use tiebeam_proto::record::is_hidden_secret;

const QUOTES: [char; 2] = ['"', '\''];

/// The likely secrets in the value at this key. Of a text with several lines, each is its line.
pub(crate) fn find(key: &str, value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    collect(Name::of(key), value, &mut found);
    found
}

/// Whether a text has any sign of a secret's name or form. Few texts have one, and this takes one
/// pass, where the rules take dozens.
fn has_sign(text: &str) -> bool {
    static SIGNS: LazyLock<Option<AhoCorasick>> = LazyLock::new(|| {
        let signs = names::signs().chain(forms::signs());
        AhoCorasick::builder().ascii_case_insensitive(true).build(signs).ok()
    });
    SIGNS.as_ref().is_none_or(|signs| signs.is_match(text))
}

fn collect(name: Name, value: &Value, found: &mut Vec<String>) {
    match value {
        Value::String(text) if name == Name::Ordinary && !has_sign(text) => {}
        Value::String(text) if text.trim().contains('\n') => {
            if has_private_key(text) || name > Name::Key && rules::is_secret(name, text) {
                found.push(text.clone());
            }
            let lines =
                text.lines().map(str::trim).filter(|it| !it.starts_with('#') && has_sign(it));
            let lines = lines.filter(|it| has_secret(Name::Ordinary, it) || is_directive(it));
            found.extend(lines.map(str::to_owned));
        }
        Value::String(text) if has_secret(name, text) => found.push(text.clone()),
        Value::Number(number) if name > Name::Key => {
            found.extend(Some(number.to_string()).filter(|it| rules::is_secret(name, it)));
        }
        Value::Array(items) => items.iter().for_each(|item| collect(name, item, found)),
        Value::Object(members) if !is_hidden_secret(value) => {
            // Kubernetes and Helm list variables as `{name, value}`.
            let variable = value["name"].as_str().zip(members.get("value"));
            for (key, member) in members.iter().map(|(key, it)| (key.as_str(), it)).chain(variable)
            {
                collect(Name::of(key), member, found);
            }
        }
        _ => {}
    }
}

/// Whether a line is a secret, or has one as a setting.
fn has_secret(name: Name, line: &str) -> bool {
    if rules::is_secret(name, line) {
        return true;
    }
    if !line.contains([':', '=', '<']) || forms::is_reference(line.trim()) && !line.contains("</") {
        return false;
    }
    // A command line and libpq's connection string have spaces between their settings.
    let words = line.split_whitespace().filter(|word| word.contains('='));
    let fields = line.split([',', ';', '&', '?']);
    let members = fields.clone().filter(|it| !it.contains("${")).flat_map(|it| it.split('{'));
    let mut elements = line.split('<').skip(1).filter_map(|it| it.split_once('>'));
    words.chain(fields).chain(members).any(is_secret_field)
        || elements.any(|(name, value)| is_secret_setting(name, value))
}

/// `NAME: VALUE`, `NAME=VALUE` or `NAME => VALUE`.
fn is_secret_field(field: &str) -> bool {
    let field = field.trim_start_matches([' ', '\t', '-', '{', '[']);
    let field = field.strip_prefix("export ").unwrap_or(field);
    let Some((name, value)) = field.split_once([':', '=']) else { return false };
    // A URL or an ARN has no space after its colon.
    let is_setting = field[name.len()..].starts_with('=')
        || value.starts_with([' ', '\t'])
        || name.ends_with(QUOTES);
    let value = value.strip_prefix("> ").filter(|it| it.starts_with(QUOTES)).unwrap_or(value);
    is_setting && is_secret_setting(name, value.trim().trim_end_matches('}'))
}

/// `NAME VALUE`, as in the files of Redis.
fn is_directive(line: &str) -> bool {
    line.split_once([' ', '\t']).is_some_and(|(name, value)| {
        !value.trim().contains([' ', '=']) && is_secret_setting(name, value.trim_end_matches(';'))
    })
}

fn is_secret_setting(name: &str, value: &str) -> bool {
    let (name, value) = (name.trim().trim_matches(QUOTES), value.trim().trim_matches(QUOTES));
    let is_name = name.chars().all(|it| it.is_alphanumeric() || "._-[]".contains(it));
    // These begin a reference, a placeholder, a file's path, or a block of YAML.
    let is_elsewhere = value.starts_with(['$', '{', '[', '<', '/', '|', '>', '#']);
    is_name && !is_elsewhere && rules::is_secret(Name::of(name), value)
}
