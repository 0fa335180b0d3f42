//! Configuration diffs: lists of `{op, path, old, value}`, one line each.

use super::output_settings::{OutputSettings, TextColour};
use serde_json::Value;
use std::fmt::Write as _;

/// Renders a diff as lines: `+ path: value`, `- path: value`, `~ path: old → new`. Input that is
/// not a list of changes is rendered as a plain value.
pub fn render_config_diff(diff: &Value, screen: &OutputSettings) -> String {
    let Some(changes) = diff.as_array().filter(|list| list.iter().all(is_diff_entry)) else {
        return screen.render_value(diff);
    };
    let mut text = String::new();
    for change in changes {
        let _ = writeln!(text, "{}", render_change(change, screen));
    }
    text
}

fn is_diff_entry(change: &Value) -> bool {
    change["op"].is_string() && change["path"].is_string()
}

fn render_change(change: &Value, screen: &OutputSettings) -> String {
    let path = screen.escape_to_single_line(change["path"].as_str().unwrap_or_default());
    let old = screen.render_inline(&change["old"]);
    let new = screen.render_inline(&change["value"]);
    match change["op"].as_str() {
        Some("add") => screen.colourize(&format!("+ {path}: {new}"), TextColour::Good),
        Some("remove") if change["old"].is_null() => {
            screen.colourize(&format!("- {path}"), TextColour::Bad)
        }
        Some("remove") => screen.colourize(&format!("- {path}: {old}"), TextColour::Bad),
        _ => screen.colourize(&format!("~ {path}: {old} → {new}"), TextColour::Warning),
    }
}
