//! Searches the content of records: for a text, for values of parameters, and for a changed path.
//!
//! There is no text index. A record is parsed only if its JSON contains every word that a match
//! needs, so a search without a hit costs little more than decompressing the history.

use crate::cause::Cause;
use crate::search_request::invalid_value_error;
use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;
use tiebeam_proto::record::{Change, is_hidden_secret};
use tiebeam_proto::timeline::narrow_change_to_path;
use tiebeam_proto::{RpcError, canonical};

const TEXT_CHARS_MAX: usize = 200;
const PARAMETERS_MAX: usize = 8;
const EXCERPT_CHARS_MAX: usize = 120;
/// Characters that an excerpt shows before the text, if the line is too long to show whole.
const CONTEXT_CHARS: usize = 40;

/// The search conditions on a record's content: a substring (`text`), parameter values (`where`)
/// and a changed config path (`path`). An empty filter matches every record.
#[derive(Clone, Debug, Default)]
pub struct HistoryContentFilter {
    /// The text, in ASCII lower case.
    text: Option<String>,
    parameters: Vec<(String, String)>,
    path: Option<ChangedPathFilter>,
    /// The substrings that the JSON of every matching record must contain, in ASCII lower case.
    needles: Vec<Finder<'static>>,
}

/// The configuration path that a matching job has changed.
#[derive(Clone, Debug)]
struct ChangedPathFilter {
    path: String,
    /// The path as it stands between the quotes of a JSON string.
    escaped: Vec<u8>,
}

impl ChangedPathFilter {
    /// Whether the JSON has a member `path` that may be above, at or below this path. A record
    /// without one has not changed the path, and need not be parsed.
    fn may_match(&self, canonical: &[u8]) -> bool {
        static PATH_MEMBER: LazyLock<Finder<'static>> =
            LazyLock::new(|| Finder::new(br#""path":""#));
        PATH_MEMBER.find_iter(canonical).any(|start| {
            let value = &canonical[start + PATH_MEMBER.needle().len()..];
            let shared = value.iter().zip(&self.escaped).take_while(|(a, b)| a == b).count();
            let is_at_or_below = shared == self.escaped.len();
            let is_above = value.get(shared) == Some(&b'"');
            is_at_or_below || is_above
        })
    }
}

/// A record that matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistorySearchHit {
    /// The field and excerpt in which the search text was found. `None` if the filter has no search
    /// text.
    pub text: Option<TextSearchExcerpt>,
}

impl HistorySearchHit {
    /// Adds the field and the excerpt in which the search text was found to the record's JSON
    /// summary, under the key `match`. Does nothing if the search had no text.
    pub fn add_to_summary(&self, summary: &mut Value) {
        if let Some(text) = &self.text {
            summary["match"] = serde_json::json!(text);
        }
    }
}

/// The first place at which a record contains the text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TextSearchExcerpt {
    pub field: &'static str,
    pub excerpt: String,
}

/// The record fields that a content search examines. A job's return value (`result_output`) is
/// excluded. A read-only job can return text from other records, and would then match every search
/// for that text.
#[derive(Default, Deserialize)]
#[serde(default)]
struct SearchableRecordFields {
    job: Option<String>,
    reason: Option<String>,
    parameters: Map<String, Value>,
    change: Vec<Change>,
    result: SearchableJobResultFields,
    commands: Vec<SearchableCommandOutput>,
    /// A command result that arrived after its job had ended. Only an addendum record has this
    /// field.
    command: Option<SearchableCommandOutput>,
    audit: Option<String>,
    user: Option<String>,
    source: Option<String>,
    object: Option<String>,
    path: Option<String>,
    token: Option<String>,
    request: SearchableRequest,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SearchableRequest {
    headers: std::collections::BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
struct SearchableJobResultFields {
    result_desc: Option<String>,
}

#[derive(Deserialize)]
struct SearchableCommandOutput {
    output: Option<String>,
}

impl HistoryContentFilter {
    pub fn is_empty(&self) -> bool {
        self.needles.is_empty()
    }

    pub(crate) fn set_text(&mut self, text: &str) -> Result<(), RpcError> {
        if !(1..=TEXT_CHARS_MAX).contains(&text.chars().count()) {
            return Err(invalid_value_error("text", &format!("1 to {TEXT_CHARS_MAX} characters")));
        }
        self.require(text);
        self.text = Some(text.to_ascii_lowercase());
        Ok(())
    }

    pub(crate) fn set_parameters(&mut self, wanted: &Value) -> Result<(), RpcError> {
        let invalid = || {
            let form = format!("1 to {PARAMETERS_MAX} parameters, each with a text or a number");
            invalid_value_error("where", &form)
        };
        let wanted = wanted.as_object().filter(|all| (1..=PARAMETERS_MAX).contains(&all.len()));
        for (name, value) in wanted.ok_or_else(invalid)? {
            let value = scalar_text(value).ok_or_else(invalid)?;
            self.require(name);
            self.require(&value);
            self.parameters.push((name.clone(), value.into_owned()));
        }
        Ok(())
    }

    /// The configuration path that a matching job has changed.
    pub fn changed_path(&self) -> Option<&str> {
        self.path.as_ref().map(|filter| filter.path.as_str())
    }

    pub(crate) fn set_path(&mut self, path: &str) -> Result<(), RpcError> {
        let path = path.strip_prefix('/').unwrap_or(path);
        if !path.is_empty() && path.split('/').any(str::is_empty) {
            return Err(invalid_value_error("path", "a path such as app/web/port"));
        }
        // A matching record contains the path's last component, either in a change's path or as a
        // key in the changed value. A path escapes `/` and `~` but a key does not, so require only
        // the part before the first escape.
        let last_name = path.rsplit('/').next().unwrap_or_default();
        self.require(last_name.split('~').next().unwrap_or_default());
        self.path = Some(ChangedPathFilter { path: path.to_owned(), escaped: json_escaped(path) });
        Ok(())
    }

    fn require(&mut self, text: &str) {
        self.needles.push(Finder::new(&json_escaped(text).to_ascii_lowercase()).into_owned());
    }

    /// Applies the filter to a record's canonical JSON.
    pub fn match_record(&self, canonical: &[u8]) -> Option<HistorySearchHit> {
        if self.is_empty() {
            return Some(HistorySearchHit::default());
        }
        if self.path.as_ref().is_some_and(|path| !path.may_match(canonical)) {
            return None;
        }
        let lower_case = canonical.to_ascii_lowercase();
        if self.needles.iter().any(|needle| needle.find(&lower_case).is_none()) {
            return None;
        }
        let record: SearchableRecordFields = serde_json::from_slice(canonical).ok()?;
        let has_parameters =
            self.parameters.iter().all(|(name, value)| record.has_parameter(name, value));
        let changes_path =
            self.path.as_ref().is_none_or(|wanted| record.changes_path(&wanted.path));
        if !has_parameters || !changes_path {
            return None;
        }
        match &self.text {
            Some(text) => Some(HistorySearchHit { text: Some(record.find_text(text)?) }),
            None => Some(HistorySearchHit::default()),
        }
    }
}

impl SearchableRecordFields {
    fn has_parameter(&self, name: &str, wanted: &str) -> bool {
        let is_wanted = |value: &Value| scalar_text(value).is_some_and(|text| text == wanted);
        match self.parameters.get(name) {
            Some(Value::Array(items)) => items.iter().any(is_wanted),
            value => value.is_some_and(is_wanted),
        }
    }

    fn changes_path(&self, path: &str) -> bool {
        self.change.iter().any(|change| narrow_change_to_path(change, path).is_some())
    }

    fn find_text(&self, text: &str) -> Option<TextSearchExcerpt> {
        let in_text = |field, content: &Option<String>| {
            Some(TextSearchExcerpt { field, excerpt: find_excerpt(content.as_deref()?, text)? })
        };
        let in_value = |field, value: &Value| {
            Some(TextSearchExcerpt { field, excerpt: find_in_value(value, text)? })
        };
        let in_change = |change: &Change| match find_excerpt(&change.path, text) {
            Some(excerpt) => Some(TextSearchExcerpt { field: "change", excerpt }),
            None => change.value.iter().chain(&change.old).find_map(|one| in_value("change", one)),
        };
        let mut commands = self.commands.iter().chain(&self.command);
        if self.audit.is_some() {
            return in_text("user", &self.user)
                .or_else(|| in_text("source", &self.source))
                .or_else(|| in_text("object", &self.object))
                .or_else(|| in_text("path", &self.path))
                .or_else(|| in_text("token", &self.token));
        }
        // Search `reason` only in job records, where it is text that a user wrote. In an event
        // record, `reason` is a machine-readable detail that the daemon generates.
        self.job
            .as_ref()
            .and_then(|_| in_text("reason", &self.reason))
            .or_else(|| self.parameters.values().find_map(|value| in_value("parameters", value)))
            .or_else(|| self.change.iter().find_map(in_change))
            .or_else(|| commands.find_map(|command| in_text("output", &command.output)))
            .or_else(|| in_text("result_desc", &self.result.result_desc))
            .or_else(|| in_text("token", &Cause::read(&self.request.headers).token))
    }
}

/// The text as canonical JSON writes it, without the quotes.
fn json_escaped(text: &str) -> Vec<u8> {
    let quoted = canonical::to_vec(&Value::from(text));
    quoted[1..quoted.len() - 1].to_vec()
}

/// A string, a number or a boolean as the text by which it is compared.
fn scalar_text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(Cow::Borrowed(text)),
        Value::Number(_) | Value::Bool(_) => {
            String::from_utf8(canonical::to_vec(value)).ok().map(Cow::Owned)
        }
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Looks for the text in the scalars and the keys of a value.
fn find_in_value(value: &Value, text: &str) -> Option<String> {
    match value {
        _ if is_hidden_secret(value) => None,
        Value::Array(items) => items.iter().find_map(|item| find_in_value(item, text)),
        Value::Object(members) => members.iter().find_map(|(key, member)| {
            find_excerpt(key, text).or_else(|| find_in_value(member, text))
        }),
        scalar => find_excerpt(&scalar_text(scalar)?, text),
    }
}

fn find_excerpt(content: &str, text: &str) -> Option<String> {
    let start = content.to_ascii_lowercase().find(text)?;
    Some(excerpt(content, start..start + text.len()))
}

/// The line around `found`, cut to [`EXCERPT_CHARS_MAX`] characters. A cut is marked with `…`.
fn excerpt(content: &str, found: Range<usize>) -> String {
    let line_start = content[..found.start].rfind('\n').map_or(0, |at| at + 1);
    let line_end = content[found.end..].find('\n').map_or(content.len(), |at| found.end + at);
    let line = &content[line_start..line_end];
    if line.chars().count() <= EXCERPT_CHARS_MAX {
        return line.to_owned();
    }
    let room = EXCERPT_CHARS_MAX.saturating_sub(content[found.clone()].chars().count() + 2);
    let before = content[line_start..found.start].chars().count();
    let skipped = before.saturating_sub(CONTEXT_CHARS.min(room));
    let opening = (skipped > 0).then_some('…');
    let mut shown = opening.into_iter().chain(line.chars().skip(skipped));
    let mut excerpt: String = shown.by_ref().take(EXCERPT_CHARS_MAX - 1).collect();
    excerpt.extend(shown.next().map(|last| if shown.next().is_some() { '…' } else { last }));
    excerpt
}

#[cfg(test)]
mod tests;
