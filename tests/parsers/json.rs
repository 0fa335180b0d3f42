//! Compares the JSON readers with `serde_json`. Each must accept exactly the same documents, apart
//! from its documented limits, and return the same values.

use super::driver::{Parser, text};
use serde_json::{Value, json};
use tiebeam_history::search_request::HistorySearchRequest;
use tiebeam_proto::limits::NESTING_MAX;
use tiebeam_proto::record::Change;
use tiebeam_proto::timeline::narrow_change_to_path;
use tiebeam_proto::{canonical, yaml};

const DOCUMENTS: [&str; 6] = [
    r#"{"id": 7, "method": "job_exec", "params": {"a": [1, true, null], "c": {}, "e": false}}"#,
    "[0, -12, 1.5, 2e3, -4.25E-7, 9223372036854775807, 0.12345678901234567890123]",
    r#"["\\", "\"[{", "\u00e9\ud834\udd1e\n\/", "é€", "123456789012345678901", 1]"#,
    "\u{feff}{\r\n\t\"1\": [[], [2]],\n\t\"0\": 3\n}\n",
    "[1]",
    "42",
];
const CHANGES: [&str; 4] = [
    r#"{"op": "add", "path": "app/Web\"1", "value": 80}"#,
    r#"{"op": "remove", "path": "app/Web\"1/port", "old": 80}"#,
    r#"{"op": "replace", "path": "app", "old": {"Web\"1": 0}, "value": {"Web\"1": 2}}"#,
    r#"{"op": "replace", "path": "", "old": {}, "value": {"app": {"Web\"1": 2}}}"#,
];
const SEARCHED_PATH: &str = "app/Web\"1";

pub fn parsers() -> Vec<Parser> {
    vec![
        Parser::new("JSON request", compare_request_reader, &DOCUMENTS),
        Parser::new("JSON file", compare_file_reader, &DOCUMENTS),
        Parser::new("JSON in the history", compare_path_search, &CHANGES),
    ]
}

/// The value that `serde_json` reads, and the document without its strings. The latter still has
/// what the value loses: duplicate keys, and the spelling of numbers.
fn reference(input: &[u8]) -> Option<(Value, String)> {
    let input = input.strip_prefix(b"\xef\xbb\xbf").unwrap_or(input);
    let value: Value = serde_json::from_slice(input).ok()?;
    let unescaped = text(input).replace("\\\\", "").replace("\\\"", "");
    Some((value, unescaped.split('"').step_by(2).collect()))
}

fn integers_fit(outline: &str, largest: i128) -> bool {
    let allowed = i128::from(i64::MIN)..=largest;
    outline
        .split(|c: char| c.is_whitespace() || "[]{},:".contains(c))
        .filter(|word| !word.is_empty() && word.chars().all(|c| c == '-' || c.is_ascii_digit()))
        .all(|word| word.parse::<i128>().is_ok_and(|number| allowed.contains(&number)))
}

fn brackets_fit(outline: &str) -> bool {
    let mut depth = 0_usize;
    outline.chars().all(|c| {
        depth = depth + usize::from("[{".contains(c)) - usize::from("]}".contains(c));
        depth <= NESTING_MAX
    })
}

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(members) => members.values().collect(),
        _ => Vec::new(),
    }
}

fn levels_below(value: &Value) -> usize {
    children(value).into_iter().map(|child| 1 + levels_below(child)).max().unwrap_or(0)
}

fn count_keys(value: &Value) -> usize {
    let own = value.as_object().map_or(0, |members| members.len());
    own + children(value).into_iter().map(count_keys).sum::<usize>()
}

/// In a file `-0` is an integer, as in Python. For `serde_json` it is a float.
fn unify_zeros(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(unify_zeros).collect(),
        Value::Object(members) => {
            Value::Object(members.into_iter().map(|(key, one)| (key, unify_zeros(one))).collect())
        }
        zero if zero.as_f64() == Some(0.0) => json!(0),
        other => other,
    }
}

fn compare_request_reader(input: &[u8]) -> bool {
    let expected = reference(input)
        .filter(|(_, outline)| brackets_fit(outline) && integers_fit(outline, u64::MAX.into()));
    let read = tiebeam_proto::json::parse(input, NESTING_MAX);
    if let Err(error) = &read {
        assert!(error.at <= input.len(), "the offset is outside the input: {error}");
    }
    assert_eq!(read.as_ref().ok(), expected.as_ref().map(|(value, _)| value), "right: serde_json");
    read.is_ok()
}

fn compare_file_reader(input: &[u8]) -> bool {
    let text = text(input);
    let expected = reference(text.as_bytes()).filter(|(value, outline)| {
        let has_unique_keys = count_keys(value) == outline.matches(':').count();
        has_unique_keys
            && levels_below(value) <= NESTING_MAX
            && integers_fit(outline, i64::MAX.into())
    });
    let read = yaml::read_json(&text).and_then(|node| node.to_value()).ok().map(unify_zeros);
    assert_eq!(read, expected.map(|(value, _)| unify_zeros(value)), "right: serde_json");
    read.is_some()
}

/// A search scans a record's bytes to avoid parsing it. It must find what parsing would find.
fn compare_path_search(input: &[u8]) -> bool {
    let filter = HistorySearchRequest::from_json(&json!({"path": SEARCHED_PATH})).unwrap().content;
    // A damaged record only has to be survived.
    let _ = filter.match_record(input);
    let Ok(change) = tiebeam_proto::json::parse(input, NESTING_MAX) else { return false };
    let expected = serde_json::from_slice::<Change>(&canonical::to_vec(&change))
        .is_ok_and(|change| narrow_change_to_path(&change, SEARCHED_PATH).is_some());
    let record = canonical::to_vec(&json!({"change": [change]}));
    assert_eq!(filter.match_record(&record).is_some(), expected, "right: serde_json");
    expected
}
