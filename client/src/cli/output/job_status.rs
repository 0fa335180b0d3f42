//! Reduces the response of `job_info` to the status that a person needs.
//!
//! All functions are pure. [`current_status`] summarises the job. `status_changes_since_last_poll`
//! lists the stages reached and the commands started or ended since the last poll.
//! `command_output_since_last_poll` returns the new output of running commands.

use super::job_info::{Command, JobInfo};
use super::output_settings::{OutputSettings, TextColour, colour_for_status};
use serde_json::{Value, json};
use tiebeam_proto::Stage;

/// A job's current status, as the progress bar shows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobProgressBarStatus {
    /// Progress from 0 to 1, if the job reports it.
    pub fraction: Option<f64>,
    /// The job's name and stage, followed by its progress message or else a running command.
    pub text: String,
}

/// A change in a job between two polls.
#[derive(Clone, Debug, PartialEq)]
pub struct JobStatusChange {
    /// The time in RFC 3339, or empty if the record has none.
    pub time: String,
    /// `stage`, `command` or `output`.
    pub kind: &'static str,
    /// The line to print.
    pub text: String,
    /// The colour in which the line is printed.
    pub tone: TextColour,
}

impl JobStatusChange {
    /// One line: tab-separated in a pipe, one JSON object with `-j`.
    pub fn render(&self, job: &str, screen: &OutputSettings) -> String {
        if screen.json {
            let fact = json!({"job": job, "time": self.time, "kind": self.kind, "text": self.text});
            return screen.escape_text(&format!("{fact}\n")).into_owned();
        }
        let time = screen.format_time(&self.time);
        let text = screen.escape_to_single_line(&self.text);
        if screen.terminal {
            format!("{} {}\n", screen.dim(&time), screen.colourize(&text, self.tone))
        } else {
            format!("{time}\t{}\t{text}\n", self.kind)
        }
    }
}

/// The latest stage that has a timestamp in the record.
pub fn latest_stage(info: &Value) -> Option<Stage> {
    JobInfo::read(info).stage()
}

/// Summarises a `job_info` response as the job's current status.
pub fn current_status(info: &Value) -> JobProgressBarStatus {
    let info = JobInfo::read(info);
    let mut text = info.name.clone().unwrap_or_default();
    if let Some(waiting) = &info.waiting {
        text.push_str(&format!(" · waits for {}", waiting.text));
    } else if let Some(stage) = info.stage() {
        text.push_str(&format!(" · {}", stage.name()));
    }
    let commands = &info.commands;
    let ended = commands.iter().filter(|command| !command.is_open()).count();
    if ended > 0 {
        text.push_str(&format!(" · {ended} done"));
    }
    let progress = &info.progress;
    let message = progress["text"].as_str().or(progress["message"].as_str());
    if let Some(message) = message.filter(|message| !message.is_empty()) {
        text.push_str(&format!(" · {message}"));
    } else if let Some(open) = commands.iter().find(|command| command.is_open()) {
        text.push_str(&format!(" · {} on node {}", open.name, open.node));
    }
    JobProgressBarStatus { fraction: progress_fraction(progress), text }
}

/// Converts `{done, total}`, `{percent}` or a bare percentage to a fraction from 0 to 1.
fn progress_fraction(progress: &Value) -> Option<f64> {
    let share = match (progress["done"].as_f64(), progress["total"].as_f64()) {
        (Some(done), Some(total)) if total > 0.0 => done / total,
        _ => progress.as_f64().or(progress["percent"].as_f64())? / 100.0,
    };
    Some(share.clamp(0.0, 1.0))
}

/// Compares two `job_info` responses, and returns the stages and command events that only the newer
/// response has, oldest first.
pub fn status_changes_since_last_poll(before: &Value, now: &Value) -> Vec<JobStatusChange> {
    let [before, now] = [before, now].map(JobInfo::read);
    let reached = |stage: Stage| {
        let time = now.time_of(stage).filter(|_| before.time_of(stage).is_none())?.clone();
        let name = stage.name();
        let outcome = now.outcome.as_deref().filter(|_| stage == Stage::Finished);
        let text = outcome.map_or(name.to_owned(), |outcome| format!("{name}: {outcome}"));
        let tone = outcome.map_or(TextColour::Plain, colour_for_status);
        Some(JobStatusChange { time, kind: "stage", text, tone })
    };
    // A command ends before its job does, and the sort keeps this order for equal times.
    let (late, early): (Vec<_>, Vec<_>) = Stage::ALL
        .into_iter()
        .partition(|stage| matches!(stage, Stage::Finished | Stage::Committed));
    let mut updates = Vec::from_iter(early.into_iter().filter_map(reached));
    for command in &now.commands {
        let known =
            before.commands.iter().find(|it| it.name == command.name && it.node == command.node);
        updates.extend(command_start_and_end_events(known.unwrap_or(&Command::default()), command));
    }
    updates.extend(late.into_iter().filter_map(reached));
    updates.sort_by(|a, b| a.time.cmp(&b.time));
    updates
}

/// The new output of each running command since the last poll. The daemon sends only the last part
/// of each command's output, so some is missing if a command prints a lot between two polls.
pub fn command_output_since_last_poll(before: &Value, now: &Value) -> Vec<JobStatusChange> {
    let mut updates = Vec::new();
    let [before, now] = [before, now].map(JobInfo::read);
    for (key, live) in &now.live {
        let output = &live.output;
        let known_bytes = before.live.get(key).map_or(0, |known| known.output_bytes);
        let grown = live.output_bytes.saturating_sub(known_bytes);
        let grown = usize::try_from(grown).unwrap_or(usize::MAX).min(output.len());
        let begin = output.ceil_char_boundary(output.len() - grown);
        let new = output.get(begin..).unwrap_or_default();
        for line in new.lines() {
            let text = format!("node {}: {line}", live.node);
            updates.push(JobStatusChange {
                time: String::new(),
                kind: "output",
                text,
                tone: TextColour::Plain,
            });
        }
    }
    updates
}

fn command_start_and_end_events(before: &Command, now: &Command) -> Vec<JobStatusChange> {
    let event = |time: &String, what: &str, tone| {
        let text = format!("{} on node {} {what}", now.name, now.node);
        JobStatusChange { time: time.clone(), kind: "command", text, tone }
    };
    let mut updates = Vec::new();
    if let (None, Some(time)) = (&before.started, &now.started) {
        updates.push(event(time, "started", TextColour::Plain));
    }
    if let (None, Some(time)) = (&before.ended, &now.ended) {
        updates.push(event(
            time,
            &format!("ended: {}", now.result),
            colour_for_status(&now.result),
        ));
    }
    updates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_in_its_forms() {
        for (progress, share) in [
            (json!({"done": 1, "total": 4}), Some(0.25)),
            (json!({"percent": 50, "text": "half"}), Some(0.5)),
            (json!(150), Some(1.0)),
            (json!({"text": "soon"}), None),
            (Value::Null, None),
        ] {
            assert_eq!(
                current_status(&json!({"progress": progress})).fraction,
                share,
                "{progress}"
            );
        }
    }

    #[test]
    fn progress_message_replaces_open_command() {
        let command = |name, node, result| json!({"name": name, "node": node, "result": result});
        let commands = [command("a", 11, "ok"), command("b", 12, "open")];
        let mut info = json!({"name": "x", "stages": {"executed": "01"}, "commands": commands});
        assert_eq!(current_status(&info).text, "x · executed · 1 done · b on node 12");
        info["progress"] = json!({"percent": 50, "text": "nodes 12, 13"});
        assert_eq!(current_status(&info).text, "x · executed · 1 done · nodes 12, 13");
    }

    #[test]
    fn output_is_reported_once_and_incrementally() {
        let live = |bytes: u64, text: &str| {
            let live = json!({"node": 12, "output_bytes": bytes, "output": text});
            json!({"live": {"run-n12": live}})
        };
        let texts = |before: &Value, now: &Value| -> Vec<String> {
            command_output_since_last_poll(before, now).into_iter().map(|fact| fact.text).collect()
        };
        let first = live(4, "one\n");
        assert_eq!(texts(&Value::Null, &first), ["node 12: one"]);
        assert!(texts(&first, &first).is_empty());
        assert_eq!(texts(&first, &live(8, "one\ntwo\n")), ["node 12: two"]);
        assert_eq!(texts(&first, &live(9_000, "é the end")), ["node 12: é the end"]);
        assert!(texts(&first, &json!({"live": {}})).is_empty(), "it has ended");
    }

    #[test]
    fn json_update_escapes_control_characters() {
        let text = "\u{9b}31m".to_owned();
        let fact =
            JobStatusChange { time: String::new(), kind: "output", text, tone: TextColour::Plain };
        let screen = OutputSettings { json: true, ..OutputSettings::for_colour_terminal() };
        assert!(!fact.render("11.2", &screen).contains('\u{9b}'));
    }

    #[test]
    fn only_new_updates_are_reported_in_order() {
        let first = json!({"stages": {"submitted": "01"}, "commands": [
            {"name": "a", "node": 11, "started": "02", "result": "open"}]});
        let second = json!({"outcome": "ok",
            "stages": {"submitted": "01", "finished": "09"}, "commands": [
            {"name": "a", "node": 11, "started": "02", "ended": "05", "result": "ok"},
            {"name": "a", "node": 12, "started": "03", "result": "open"}]});
        assert_eq!(status_changes_since_last_poll(&Value::Null, &first).len(), 2);
        let texts: Vec<_> =
            status_changes_since_last_poll(&first, &second).into_iter().map(|f| f.text).collect();
        assert_eq!(texts, ["a on node 12 started", "a on node 11 ended: ok", "finished: ok"]);
        assert!(status_changes_since_last_poll(&second, &second).is_empty());
        let at_once = json!({"outcome": "ok",
            "stages": {"submitted": "1", "scheduled": "1", "executed": "1", "finished": "1"},
            "commands": [{"name": "a", "node": 1, "started": "1", "ended": "1", "result": "ok"}]});
        let texts: Vec<_> = status_changes_since_last_poll(&Value::Null, &at_once)
            .into_iter()
            .map(|f| f.text)
            .collect();
        assert_eq!(texts[..3], ["submitted", "scheduled", "executed"]);
        assert_eq!(texts[4..], ["a on node 1 ended: ok", "finished: ok"]);
    }
}
