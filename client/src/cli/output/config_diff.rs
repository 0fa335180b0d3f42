//! Configuration diffs: lists of `{op, path, old, value}`. A pipe gets one line for each change.
//! A terminal gets long texts by line, and long lists by item.

use super::output_settings::{OutputSettings, TextColour};
use serde_json::Value;
use std::fmt::Write as _;
use std::time::Duration;
use tiebeam_proto::path::unescape;
use tiebeam_proto::timeline::rows::literal;

/// Values up to this length stay on one line.
const INLINE_CHARS_MAX: usize = 60;
/// After this time the comparison settles for a longer diff.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// Renders a diff as lines: `+ path: value`, `- path: value`, `~ path: old → new`. Input that is
/// not a list of changes is rendered as a plain value.
pub fn render_config_diff(diff: &Value, screen: &OutputSettings) -> String {
    let Some(changes) = diff.as_array().filter(|list| list.iter().all(is_diff_entry)) else {
        return screen.render_value(diff);
    };
    let mut text = String::new();
    for change in changes {
        let lines = match screen.terminal && is_long(change) {
            true => render_by_line(change, screen),
            false => render_change(change, screen),
        };
        let (first, rest) = lines.split_once('\n').unwrap_or((&lines, ""));
        let _ = write!(text, "{first}{}\n{rest}", render_author(&change["set_by"], screen));
    }
    text
}

/// Who has set the replaced value by hand.
fn render_author(set_by: &Value, screen: &OutputSettings) -> String {
    let Some((user, job)) = set_by["user"].as_str().zip(set_by["job"].as_str()) else {
        return String::new();
    };
    let reason = set_by["reason"].as_str().map(|it| format!(": {it}")).unwrap_or_default();
    let note = format!("  # set by {user} in job {job}{reason}");
    screen.dim(&screen.escape_to_single_line(&note))
}

/// Renders a job's output, if it is or has a diff that cannot be read in any other form.
pub fn render_long_diffs(output: &Value, screen: &OutputSettings) -> Option<String> {
    let is_long_diff = |it: &Value| {
        it.as_array().is_some_and(|all| all.iter().all(is_diff_entry) && all.iter().any(is_long))
    };
    if is_long_diff(output) {
        return Some(render_config_diff(output, screen));
    }
    let members = output.as_object()?;
    let is_by_node =
        members.iter().all(|(id, node)| id.parse::<u32>().is_ok() && node["result"].is_string());
    if is_by_node && members.values().any(|node| node["diff"].is_string()) {
        return Some(render_rollout_preview(output, screen));
    }
    let (key, diff) = members.iter().find(|(_, it)| is_long_diff(it))?;
    let mut rest = members.clone();
    rest.remove(key);
    let rest = if rest.is_empty() { String::new() } else { screen.render_value(&rest.into()) };
    Some(rest + &render_config_diff(diff, screen))
}

/// Renders `{node: {result, diff, error}}`. Nodes with the same diff share one.
pub fn render_rollout_preview(nodes: &Value, screen: &OutputSettings) -> String {
    let mut groups: Vec<(&Value, Vec<&str>)> = Vec::new();
    for (id, node) in nodes.as_object().into_iter().flatten() {
        match groups.iter_mut().find(|(known, _)| *known == node) {
            Some((_, ids)) => ids.push(id),
            None => groups.push((node, vec![id])),
        }
    }
    let render = |(node, ids): &(&Value, Vec<&str>)| {
        let word = |key| node[key].as_str().unwrap_or_default();
        let noun = if ids.len() == 1 { "node" } else { "nodes" };
        let error = node["error"].as_str().map(|why| format!(": {why}")).unwrap_or_default();
        let title = format!("{noun} {}: {}{error}", ids.join(", "), word("result"));
        format!("{}\n{}", screen.escape_text(&title), render_unified(word("diff"), "", screen))
    };
    groups.iter().map(render).collect()
}

/// Escapes and colours a unified diff.
pub fn render_unified(diff: &str, indent: &str, screen: &OutputSettings) -> String {
    let render = |line: &str| {
        let line = screen.escape_text(line);
        let line = match line.chars().next() {
            Some('+') => screen.colourize(&line, TextColour::Good),
            Some('-') => screen.colourize(&line, TextColour::Bad),
            Some('@' | '\\') => screen.dim(&line),
            _ => line.into_owned(),
        };
        format!("{indent}{line}\n")
    };
    diff.split_terminator('\n').map(render).collect()
}

fn has_lines(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains('\n'),
        Value::Array(items) => items.iter().any(has_lines),
        Value::Object(map) => map.values().any(has_lines),
        _ => false,
    }
}

fn is_long(change: &Value) -> bool {
    let is_wide = |value: &Value| {
        change["op"] == "replace"
            && !tiebeam_proto::record::is_hidden_secret(value)
            && value.to_string().chars().count() > INLINE_CHARS_MAX
    };
    [&change["old"], &change["value"]].into_iter().any(|it| has_lines(it) || is_wide(it))
}

/// A terminal gets a template's file by its real path.
fn heading(change: &Value, screen: &OutputSettings) -> String {
    let path = change["path"].as_str().unwrap_or_default();
    let text = match Vec::from_iter(path.splitn(5, '/'))[..] {
        ["templates", name, "files", file, ref field @ ..] if screen.terminal => {
            let file = unescape(file);
            let field = field.first().filter(|it| **it != "text").map(|it| format!("{it} of "));
            format!("{}{file} (template {name})", field.unwrap_or_default())
        }
        _ => path.to_owned(),
    };
    screen.escape_to_single_line(&text).into_owned()
}

fn render_by_line(change: &Value, screen: &OutputSettings) -> String {
    let as_text = |value: Option<&Value>| match value {
        None => String::new(),
        Some(Value::String(text)) if has_lines(&change["old"]) || has_lines(&change["value"]) => {
            text.clone()
        }
        Some(line @ Value::String(_)) => literal(line),
        Some(other) => tiebeam_proto::jobfile::yaml(other),
    };
    let (mark, tone, old, new) = match change["op"].as_str() {
        Some("add") => ('+', TextColour::Good, None, Some(&change["value"])),
        Some("remove") => ('-', TextColour::Bad, Some(&change["old"]), None),
        _ => ('~', TextColour::Warning, Some(&change["old"]), Some(&change["value"])),
    };
    let [old, new] = [old, new].map(as_text);
    let diff = similar::TextDiff::configure().timeout(COMPARE_TIMEOUT).diff_lines(&*old, &*new);
    let mut lines = String::new();
    for hunk in diff.unified_diff().context_radius(3).iter_hunks() {
        lines.extend((mark == '~').then(|| format!("{}\n", hunk.header())));
        for line in hunk.iter_changes() {
            let _ = writeln!(lines, "{} {}", line.tag(), line.value().trim_end_matches('\n'));
            if line.missing_newline() && mark == '~' && old.ends_with('\n') != new.ends_with('\n') {
                lines.push_str("\\ no newline at the end\n");
            }
        }
    }
    // A string and a map can have the same lines.
    if lines.is_empty() {
        return format!("{}\n", render_change(change, screen));
    }
    let title = screen.colourize(&format!("{mark} {}:", heading(change, screen)), tone);
    format!("{title}\n{}", render_unified(&lines, "  ", screen))
}

fn is_diff_entry(change: &Value) -> bool {
    change["op"].is_string() && change["path"].is_string()
}

fn render_change(change: &Value, screen: &OutputSettings) -> String {
    let path = heading(change, screen);
    let values = [&change["old"], &change["value"]];
    // A pipe gets strings without quotes, which would hide a change from 5 to "5".
    let hides_change = change["op"] == "replace"
        && screen.render_inline(values[0]) == screen.render_inline(values[1]);
    let [old, new] = values.map(|value| {
        if screen.terminal || hides_change {
            screen.escape_to_single_line(&literal(value)).into_owned()
        } else {
            screen.render_inline(value)
        }
    });
    match change["op"].as_str() {
        Some("add") => screen.colourize(&format!("+ {path}: {new}"), TextColour::Good),
        Some("remove") if change["old"].is_null() => {
            screen.colourize(&format!("- {path}"), TextColour::Bad)
        }
        Some("remove") => screen.colourize(&format!("- {path}: {old}"), TextColour::Bad),
        _ => screen.colourize(&format!("~ {path}: {old} → {new}"), TextColour::Warning),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_results_by_node_are_a_preview_of_a_rollout() {
        let screen = OutputSettings::for_plain_pipe();
        let row = json!({"result": "changed", "diff": "+x"});
        let preview = render_long_diffs(&json!({"11": row}), &screen);
        assert_eq!(preview.as_deref(), Some("node 11: changed\n+x\n"));
        for other in [json!({"web": row}), json!({"11": row, "port": 80})] {
            assert_eq!(render_long_diffs(&other, &screen), None, "{other}");
        }
    }
}
