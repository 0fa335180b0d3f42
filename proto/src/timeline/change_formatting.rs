//! Describes configuration changes, reduced to the part that differs.

use super::answers::touches;
use super::rows::{VALUE_CHARS, ellipsize, format_value, literal, shown};
use crate::path::unescape;
use crate::record::{Change, ChangeOp};
use serde_json::Value;

/// Characters of context shown before the first difference between two long strings.
const CONTEXT_CHARS: usize = 12;

/// Narrows a change to `path`. `None` if the value at the path stays the same.
pub fn narrow_change_to_path(change: &Change, path: &str) -> Option<Change> {
    if !touches(change, path) {
        return None;
    }
    let Some(below) = path.strip_prefix(&change.path).filter(|below| !below.is_empty()) else {
        return Some(change.clone());
    };
    let part = |value: &Option<Value>| {
        let mut names = below.trim_start_matches('/').split('/');
        let child = |value, name: &str| Value::as_object(value)?.get(&*unescape(name));
        names.try_fold(value.as_ref()?, child).cloned()
    };
    let old = part(&change.old);
    let value = part(&change.value);
    let op = match (&old, &value) {
        _ if old == value => return None,
        (None, _) => ChangeOp::Add,
        (_, None) => ChangeOp::Remove,
        _ => ChangeOp::Replace,
    };
    Some(Change { op, path: path.to_owned(), old, value })
}

/// Narrows each of these changes to `path`.
pub fn narrow_changes_to_path(changes: &[Change], path: &str) -> Vec<Change> {
    changes.iter().filter_map(|change| narrow_change_to_path(change, path)).collect()
}

/// Formats an added or removed value. A user is summarized by id and groups.
pub(super) fn format_changed_value(path: &str, value: &Value) -> String {
    let is_user = path.strip_prefix("users/").is_some_and(|name| !name.contains('/'));
    let Some(group) = value["group"].as_str().filter(|_| is_user) else { return shown(value) };
    let more = value["additional_groups"].as_array().into_iter().flatten();
    let groups: Vec<&str> = [group].into_iter().chain(more.filter_map(Value::as_str)).collect();
    format!("id {}, in {}", value["id"], groups.join(", "))
}

/// Formats `old → new`. For values that are too long for a row, only the differing part is shown.
pub(super) fn format_difference(old: &Value, new: &Value) -> String {
    // Scripts read the rows, so those have quotes only where both sides would look the same.
    let [old_text, new_text] = match [old, new].map(format_value) {
        [one, other] if one.trim() == other.trim() && (old.is_string() || new.is_string()) => {
            [old, new].map(literal)
        }
        texts => texts,
    };
    if old_text.chars().count().max(new_text.chars().count()) <= VALUE_CHARS {
        return format!("{old_text} → {new_text}");
    }
    if let (Value::Array(old), Value::Array(new)) = (old, new)
        && let Some(text) = format_list_difference(old, new)
    {
        return text;
    }
    let same = old_text.chars().zip(new_text.chars()).take_while(|(a, b)| a == b).count();
    let skipped = same.saturating_sub(CONTEXT_CHARS);
    let from_there = |text: &str| {
        let rest: String = text.chars().skip(skipped).take(VALUE_CHARS + 1).collect();
        format!("{}{}", if skipped > 0 { "…" } else { "" }, ellipsize(&rest, VALUE_CHARS))
    };
    format!("{} → {}", from_there(&old_text), from_there(&new_text))
}

/// Lists the elements that were added to and removed from a list. Returns `None` if such a listing
/// would not show the difference.
fn format_list_difference(old: &[Value], new: &[Value]) -> Option<String> {
    let texts = |list: &[Value]| -> Vec<String> { list.iter().map(format_value).collect() };
    let old = texts(old);
    let new = texts(new);
    let only_in = |one: &[String], other: &[String]| -> Vec<String> {
        let other: std::collections::BTreeSet<&String> = other.iter().collect();
        one.iter().filter(|element| !other.contains(element)).cloned().collect()
    };
    let added = only_in(&new, &old);
    let removed = only_in(&old, &new);
    if added.iter().chain(&removed).any(|element| element.chars().count() > VALUE_CHARS) {
        return None;
    }
    let parts = [("added", added), ("removed", removed)].into_iter();
    let parts: Vec<String> = parts
        .filter(|(_, elements)| !elements.is_empty())
        .map(|(verb, elements)| {
            format!("{verb} {}", ellipsize(&elements.join(", "), 2 * VALUE_CHARS))
        })
        .collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_change_above_a_path_counts_only_if_the_value_there_differs() {
        let value = Some(json!({"port": 80, "a/b": {"c": 1}}));
        let added = Change { op: ChangeOp::Add, path: "app/lb".into(), old: None, value };
        let at =
            |path| narrow_change_to_path(&added, path).map(|change| (change.path, change.value));
        assert_eq!(at("app/lb/port"), Some(("app/lb/port".into(), Some(json!(80)))));
        assert_eq!(at("app/lb/a~1b/c"), Some(("app/lb/a~1b/c".into(), Some(json!(1)))));
        assert_eq!(at("app"), Some(("app/lb".into(), added.value.clone())));
        assert_eq!(at("app/lb/prot"), None);
        assert_eq!(at("app/lbx"), None);
    }

    #[test]
    fn long_values_show_what_differs() {
        let networks: Vec<String> = (0..10).map(|n| format!("10.20.{n}.0/24")).collect();
        let mut opened = networks.clone();
        opened[8] = "0.0.0.0/0".into();
        let text = format_difference(&json!(networks), &json!(opened));
        assert_eq!(text, "added 0.0.0.0/0, removed 10.20.8.0/24");

        let long = |end: &str| json!(format!("{}{end}", "é".repeat(100)));
        let context = "é".repeat(CONTEXT_CHARS);
        assert_eq!(format_difference(&long("a"), &long("b")), format!("…{context}a → …{context}b"));

        let mut reordered = networks.clone();
        reordered.swap(8, 9);
        let text = format_difference(&json!(networks), &json!(reordered));
        let (old, new) = text.split_once(" → ").unwrap();
        assert_ne!(old, new);
        assert_eq!(format_difference(&json!(80), &json!(81)), "80 → 81");
        assert_eq!(format_difference(&json!(false), &json!("false")), r#"false → "false""#);
        assert_eq!(format_difference(&json!("db1"), &json!("db1 ")), r#"db1 → "db1 ""#);
    }

    #[test]
    fn a_user_shows_id_and_groups() {
        let user = json!({"id": 2020, "group": "exaadm", "additional_groups": ["monitor"]});
        assert_eq!(format_changed_value("users/eve", &user), "id 2020, in exaadm, monitor");
        assert!(format_changed_value("app/eve", &user).starts_with('{'));
    }
}
