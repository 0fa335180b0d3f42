//! The rows of a timeline. Consecutive similar records are folded into one row.

use super::change_formatting::{format_changed_value, format_difference};
use super::{Names, Placed, Seen, name_of};
use crate::record::{Change, ChangeOp};
use crate::time::Time;
use crate::{Kind, Outcome};
use serde::Serialize;
use serde_json::Value;

/// Maximum number of changes that a row lists.
const LISTED_CHANGES_MAX: usize = 3;
/// Maximum characters shown of a value.
pub(super) const VALUE_CHARS: usize = 60;

/// The category of a timeline row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RowKind {
    /// The configuration was changed.
    Change,
    /// An action on nodes or on the cluster.
    Act,
    /// A job that did not succeed.
    Failed,
    /// A login, a failed login or a denied call.
    Access,
    /// An event that happened outside any job.
    Event,
}

/// A line of the timeline.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The time, corrected for clock errors.
    pub time: Time,
    /// The seconds by which the reporting clock was ahead; 0 if it was right.
    #[serde(skip_serializing_if = "is_zero")]
    pub off_s: i64,
    /// The row's category.
    pub kind: RowKind,
    /// The user or node.
    pub who: String,
    /// The name of the job or event.
    pub what: String,
    /// The row's description.
    pub text: String,
    /// The job's id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The caller's reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The number of identical occurrences folded into this row.
    #[serde(skip_serializing_if = "is_one")]
    pub count: u64,
    /// The raft log index of the record's last entry. It is 0 for a record from an older daemon
    /// version (before cluster feature level 3), which stored no log index.
    pub log: u64,
    /// The record's index in the chain, or 0 if it is not archived yet.
    pub record: u64,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

fn is_one(number: &u64) -> bool {
    *number == 1
}

/// Builds the rows of a timeline, in order. Successful read jobs get no row.
pub fn rows(placed: &[Placed], names: &Names) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    let mut elections: Vec<(Time, u32)> = Vec::new();
    for one in placed {
        let Some(mut row) = row(one, names) else { continue };
        elections
            .extend(one.seen.node.filter(|_| one.seen.is("master")).map(|node| (one.time, node)));
        row.text.extend(describe_master_changes(one, &elections, names));
        match rows.last_mut().filter(|last| folds(last, &row)) {
            Some(last) => last.count += row.count,
            None => rows.push(row),
        }
    }
    rows
}

/// Whether two rows that follow each other are shown as one.
pub fn folds(last: &Row, row: &Row) -> bool {
    matches!(row.kind, RowKind::Access | RowKind::Event)
        && (&last.who, &last.what, &last.text) == (&row.who, &row.what, &row.text)
}

/// A note that lists the nodes that were master while the job ran. Returns `None` if the master did
/// not change.
fn describe_master_changes(
    job: &Placed,
    elections: &[(Time, u32)],
    names: &Names,
) -> Option<String> {
    let submitted = job.corrected(job.seen.stages.submitted?);
    let later = elections.iter().filter(|(time, _)| *time > submitted).map(|(_, node)| *node);
    let mut all: Vec<u32> = [job.seen.scheduling.master].into_iter().chain(later).collect();
    all.dedup();
    let all: Vec<String> = all.into_iter().map(|node| name_of(names, node)).collect();
    (all.len() > 1).then(|| format!(" (masters: {})", all.join(", then ")))
}

/// The row of one record. Returns `None` for a successful read job, a dry run and a checkpoint.
pub fn row(placed: &Placed, names: &Names) -> Option<Row> {
    let seen = &placed.seen;
    let new = |kind, who: String, what: &str, text: String| Row {
        time: placed.time,
        off_s: placed.off_s,
        kind,
        who,
        what: what.to_owned(),
        text,
        job: seen.job.clone().or_else(|| seen.addendum.clone()),
        reason: seen.job.as_ref().and(seen.reason.clone()),
        count: seen.count.max(1),
        log: placed.log,
        record: placed.index,
    };
    if seen.is(crate::checkpoint::EVENT) {
        return None;
    }
    if let Some(event) = &seen.event {
        let who = seen.node.map_or_else(|| "cluster".to_owned(), |node| name_of(names, node));
        return Some(new(
            RowKind::Event,
            who,
            event,
            substitute_node_name(&seen.text.clone().unwrap_or_default(), names),
        ));
    }
    if let Some(audit) = &seen.audit {
        let who = seen.user.clone().unwrap_or_else(|| "nobody".to_owned());
        let parts = [seen.object.as_ref(), seen.source.as_ref()];
        let parts: Vec<&str> = parts.into_iter().flatten().map(String::as_str).collect();
        let mut text = parts.join(" from ");
        if let Some(fence) = seen.fence {
            let notes = [Some(format!("fence {fence}")), seen.host.clone(), seen.reason.clone()];
            text += &format!(" ({})", Vec::from_iter(notes.into_iter().flatten()).join(", "));
        } else if let Some(reason) = seen.reason.as_ref().filter(|_| audit == "login_failed") {
            text += &format!(" ({reason})");
        }
        return Some(new(RowKind::Access, who, audit, text));
    }
    if seen.addendum.is_some() {
        return Some(new(
            RowKind::Event,
            "late news".to_owned(),
            "addendum",
            describe_addendum(seen),
        ));
    }
    seen.job.as_ref()?;
    if seen.is_look() || seen.mode == "dry_run" {
        return None;
    }
    let who = seen.user.clone().unwrap_or_default();
    let kind = match seen.outcome {
        Some(Outcome::Ok) if seen.kind == Some(Kind::Act) => RowKind::Act,
        Some(Outcome::Ok) => RowKind::Change,
        _ => RowKind::Failed,
    };
    let text = seen.result.row_text.clone().unwrap_or_else(|| describe_job(seen, names));
    Some(new(kind, who, &seen.name, text))
}

/// Describes a job's effect or its error.
pub(super) fn describe_job(seen: &Seen, names: &Names) -> String {
    let text = match seen.outcome {
        // Describe a job that changed no configuration by its parameters, like an action. An
        // example is a job that grants a permit (a right to run device actions).
        Some(Outcome::Ok) if seen.kind == Some(Kind::Act) || seen.change.is_empty() => {
            describe_action(seen, names)
        }
        Some(Outcome::Ok) => changes(&seen.change),
        outcome => describe_failure(seen, outcome, names),
    };
    match describe_deferral(seen) {
        Some(deferral) => format!("{text} ({deferral})"),
        None => text,
    }
}

/// For a deferred job, a note with the time at which it was submitted.
pub(super) fn describe_deferral(seen: &Seen) -> Option<String> {
    let submitted = seen.scheduling.not_before.and(seen.stages.submitted)?;
    Some(format!("deferred, submitted at {submitted}"))
}

/// Replaces a leading `node 12` with that node's name.
fn substitute_node_name(text: &str, names: &Names) -> String {
    let mut out = text.to_owned();
    for (node, name) in names.iter().rev() {
        let long = format!("node {node}");
        if out.starts_with(&format!("{long} ")) {
            out = out.replacen(&long, name, 1);
        }
    }
    out
}

fn describe_addendum(seen: &Seen) -> String {
    let ended = seen.command.as_ref();
    let known = ended.map(|command| format!("{} ended: {}", command.name, command.result));
    known.unwrap_or_else(|| "something became known of it later".to_owned())
}

/// Describes a job's error, with its node.
pub(super) fn describe_failure(seen: &Seen, outcome: Option<Outcome>, names: &Names) -> String {
    let failed = || seen.commands.iter().filter(|one| !matches!(one.result.as_str(), "ok" | ""));
    let mut nodes: Vec<String> = failed().map(|one| name_of(names, one.node)).collect();
    nodes.dedup();
    let nodes = ellipsize(&nodes.join(", "), 4 * VALUE_CHARS);
    let place = if nodes.is_empty() { nodes } else { format!(" on {nodes}") };
    let word = outcome.map_or("not over", Outcome::name);
    let why = seen.result.result_desc.as_deref().unwrap_or("no reason was given");
    let why = ellipsize(why.lines().next().unwrap_or_default(), 4 * VALUE_CHARS);
    // Quote a failed command's last output line only if it adds something to the job's error
    // message. Skip a line that the message already contains. Also skip a line of JSON, which is a
    // device's raw response from which the message was derived.
    let adds_something = |line: &&str| !line.starts_with('{') && !why.contains(line);
    match failed().map(|one| one.last_line.as_str()).find(adds_something) {
        Some(line) => format!("{word}{place}: {why}; it printed \"{line}\""),
        None => format!("{word}{place}: {why}"),
    }
}

/// Describes an action by its short parameters and its nodes.
fn describe_action(seen: &Seen, names: &Names) -> String {
    let parts = seen.parameters.iter().take(LISTED_CHANGES_MAX);
    let parts = parts.map(|(name, value)| format!("{name}: {}", shown(value)));
    let mut nodes: Vec<u32> = seen.commands.iter().map(|command| command.node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes.retain(|node| seen.commands_on(*node).next().is_some());
    let nodes: Vec<String> = nodes.into_iter().map(|node| name_of(names, node)).collect();
    let place = if nodes.is_empty() { String::new() } else { format!(" on {}", nodes.join(", ")) };
    format!("{}{place}", parts.collect::<Vec<_>>().join(", ")).trim_start().to_owned()
}

/// Describes changes in words.
pub fn changes(changes: &[Change]) -> String {
    let mut words: Vec<String> = changes.iter().take(LISTED_CHANGES_MAX).map(change).collect();
    if changes.len() > LISTED_CHANGES_MAX {
        words.push(format!("{} more", changes.len() - LISTED_CHANGES_MAX));
    }
    words.join("; ")
}

/// One change: `app/web/port: 80 → 8080`.
pub fn change(change: &Change) -> String {
    let path = &change.path;
    let one = |value: &Option<Value>| value.as_ref().map(|value| format_changed_value(path, value));
    match (change.op, &change.old, &change.value) {
        (ChangeOp::Add, _, value) => format!("{path}: {} (new)", one(value).unwrap_or_default()),
        (ChangeOp::Remove, old, _) => {
            format!("{path} removed, was {}", one(old).unwrap_or_default())
        }
        (ChangeOp::Replace, old, value) => {
            let null = Value::Null;
            let text =
                format_difference(old.as_ref().unwrap_or(&null), value.as_ref().unwrap_or(&null));
            format!("{path}: {text}")
        }
    }
}

/// Formats a value as one line, truncated to `VALUE_CHARS` characters.
pub fn shown(value: &Value) -> String {
    ellipsize(&format_value(value), VALUE_CHARS)
}

/// Formats a value as one line, without truncation.
pub(super) fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.replace(['\n', '\t'], " "),
        _ if crate::record::is_hidden_secret(value) => "a secret".to_owned(),
        other => other.to_string(),
    }
}

/// Formats a value for people, on one line, so that different values never look the same. A string
/// is in quotes unless it would be read back as itself.
pub fn literal(value: &Value) -> String {
    let is_unseen = |it: char| {
        it != ' ' && (it.is_whitespace() || it.is_control())
            || "\u{ad}\u{200b}\u{2060}\u{feff}".contains(it)
    };
    if let Value::String(text) = value
        && text.trim() == text
        && !text.contains(is_unseen)
        && !text.starts_with(['"', '\'', '[', '{'])
        && crate::yaml::plain(text).is_ok_and(|it| it.is_string())
    {
        return text.clone();
    }
    value.to_string().chars().fold(String::new(), |mut text, it| {
        if is_unseen(it) {
            text.push_str(&format!("\\u{:04x}", u32::from(it)));
        } else {
            text.push(it);
        }
        text
    })
}

/// Cuts a text after `chars` characters, and marks the cut with `…`.
pub fn ellipsize(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::literal;
    use serde_json::json;

    #[test]
    fn a_string_has_quotes_unless_it_reads_back_as_itself() {
        for bare in ["db1", "two words", "1.2.3", "10.0.0.1", "/etc/x", "it's", "é"] {
            assert_eq!(literal(&json!(bare)), bare);
        }
        for text in ["", "false", "null", "80", "1.10", "0123", "db1 ", " a", "[1]", "{}", "'a'"] {
            assert_eq!(literal(&json!(text)), format!("\"{text}\""));
        }
        for (value, expected) in [
            (json!(false), "false"),
            (json!(null), "null"),
            (json!([1, 1.0, "1"]), r#"[1,1.0,"1"]"#),
            (json!("\"a\""), r#""\"a\"""#),
            (json!("a\tb\n"), r#""a\tb\n""#),
            (json!("a\u{a0}b\u{200b}"), r#""a\u00a0b\u200b""#),
        ] {
            assert_eq!(literal(&value), expected);
        }
    }
}
