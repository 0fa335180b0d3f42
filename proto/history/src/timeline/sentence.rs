//! Tells a job as a sentence: who did what, when and why.

use super::kinds;
use super::record::Record;
use super::subject::Subject;
use super::wording;
use serde_json::Value;
use tiebeam_proto::phrases::PART_OF;
use tiebeam_proto::timeline::{Names, Placed, name_of, rows};
use tiebeam_proto::{Kind, Outcome};

const NAMED_MAX: usize = 3;
/// A shorter action is told with one time.
const MOMENT_US: i64 = 2_000_000;
/// The parameters that name what a job works on.
pub(super) const TARGETS: [&str; 6] = ["devices", "device", "db_name", "username", "path", "name"];
/// A change alone does not show that one of these jobs has made it.
const INDIRECT: [&str; 6] = [
    "cluster_apply",
    "config_revert",
    "config_rollback",
    "config_undo",
    "device_import",
    "user_sync",
];

/// A user's name keeps its spelling.
pub fn capitalise(text: &str) -> String {
    text.strip_prefix("the ").map_or_else(|| text.to_owned(), |rest| format!("The {rest}"))
}

impl Record {
    fn schedule(&self) -> Option<&str> {
        self.reason.as_deref().filter(|_| self.mode == "scheduled")?.strip_prefix("schedule ")
    }

    fn actor(&self) -> String {
        let user = self.user.as_deref().unwrap_or_default();
        match self.schedule() {
            Some(name) => {
                let title = Subject::new(&kinds::SCHEDULE, name).title(&Names::new());
                format!("{title}, which belongs to {user},")
            }
            None if self.is_automatic && self.parent.is_none() => "the cluster".to_owned(),
            None => user.to_owned(),
        }
    }

    /// The reason, unless it only repeats the job's schedule, parent or trigger.
    fn own_reason(&self) -> Option<&str> {
        let is_fixed = self.schedule().is_some() || self.is_automatic && self.is_rollout();
        let reason = self.reason.as_deref().filter(|_| !is_fixed)?;
        let own = reason.rsplit_once(PART_OF).filter(|_| self.parent.is_some());
        let own = own.map_or(reason, |(own, _)| own.trim_end_matches([' ', '(', ',', ';']));
        Some(own).filter(|it| !it.is_empty())
    }

    /// `bob PREDICATE at TIME (job 11.5, "why")`.
    pub fn clause(&self, predicate: &str) -> String {
        let deferral = self.scheduling.not_before.and(self.stages.submitted);
        let notes = [
            Some(format!("job {}", self.id())),
            self.own_reason().map(|why| format!("\"{why}\"")),
            self.cause.token.as_ref().map(|name| format!("token {name}")),
            self.permit.as_ref().map(|id| format!("permit {id}")),
            self.approver.as_ref().map(|user| format!("approved by {user}")),
            self.cause.exemption.map(|_| "without an approval".to_owned()),
            deferral.filter(|_| !self.is_automatic).map(|time| format!("submitted at {time}")),
        ];
        let notes = Vec::from_iter(notes.into_iter().flatten()).join(", ");
        let (start, end) = (self.start(), self.at());
        let is_long = self.kind == Some(Kind::Act) && end.0.saturating_sub(start.0) >= MOMENT_US;
        let time = if is_long { format!("from {start} to {end}") } else { format!("at {end}") };
        format!("{} {predicate} {time} ({notes})", self.actor())
    }

    /// The text of the record's row.
    pub fn row_text(&self, names: &Names) -> String {
        let mut seen = self.seen.clone();
        seen.scheduling.not_before = None;
        seen.mode.clear();
        seen.commands.sort_by_key(|command| command.node);
        seen.result.result_desc =
            self.result.result_desc.as_deref().map(wording::once_for_all_nodes);
        let placed = Placed { index: 0, seen, time: self.at(), off_s: 0, log: 0 };
        rows::row(&placed, names).map(|row| row.text).unwrap_or_default()
    }

    pub fn call(&self) -> String {
        let is_plain = |value: &Value| match value {
            Value::Array(items) => items.first().is_some_and(|item| !item.is_object()),
            _ => !value.is_object(),
        };
        let target = TARGETS.iter().find_map(|key| self.parameters.get_key_value(*key));
        let others = self.parameters.iter().filter(|it| Some(*it) != target && is_plain(it.1));
        let others = others.filter(|(key, _)| *key != "sha256");
        let others = others.map(|(key, value)| match value {
            Value::Array(words) => {
                let words = Vec::from_iter(words.iter().take(20).map(wording::argument)).join(" ");
                format!("{key}: {}", rows::ellipsize(&words, 80))
            }
            _ if key == "value" => format!("{key}: {}", wording::value(value)),
            _ => format!("{key}: {}", wording::argument(value)),
        });
        let mut text = self.name.clone();
        text.extend(target.map(|(_, it)| format!(" on {}", wording::argument(it))));
        let others = wording::list(others, NAMED_MAX);
        if others.is_empty() { text } else { format!("{text} with {others}") }
    }

    /// The two paths of a move that went well, if the caller may see both.
    pub fn moved(&self) -> Option<[&str; 2]> {
        let is_move = self.name == "config_move" && self.is_ok();
        is_move.then(|| Some([self.param("from")?, self.param("to")?]))?
    }

    fn predicate(&self, names: &Names, topic: &str) -> String {
        let template = self.param("name").unwrap_or_default();
        if self.mode == "dry_run" {
            return format!("planned {}", self.call());
        }
        if self.is_rollout() {
            let nodes = self.nodes_with("changed").map(|node| name_of(names, node));
            let is_forced = self.parameters.get("force").is_some_and(|it| it == true);
            let verb = if is_forced { "overwrote" } else { "changed" };
            return match wording::list(nodes, 2 * NAMED_MAX) {
                _ if !self.is_ok() => format!("ran a rollout of the template {template}"),
                none if none.is_empty() => {
                    format!("ran a rollout of {template} that changed no file")
                }
                nodes => format!("{verb} the files of the template {template} on {nodes}"),
            };
        }
        if let Some(paths) = self.moved() {
            return match paths.map(|it| it.trim_matches('/')) {
                [from, to] if from == topic => format!("moved it to {to}"),
                [from, to] if to == topic => format!("moved it here from {from}"),
                [from, to] => format!("moved {from} to {to}"),
            };
        }
        let permit = self.output["permit"].as_u64().zip(self.output["to"].as_str());
        if let Some((id, holder)) = permit.filter(|_| self.name == "permit_revoke") {
            return format!("revoked the permit {id} of {holder}");
        }
        if self.change.is_empty() || !self.is_ok() {
            let verb = if self.outcome.is_some() { "ran" } else { "submitted" };
            return format!("{verb} {}", self.call());
        }
        // Their change only shows that the user's sessions have ended.
        match (&*self.name, self.param("username")) {
            ("user_totp_enrol", _) => return "enrolled a second factor".to_owned(),
            ("user_totp_remove", Some(user)) => {
                return format!("removed the second factor of the user {user}");
            }
            _ => {}
        }
        let changes = wording::changes(&self.change, names, topic);
        match self.kind {
            _ if self.name == "config_promote" => match self.param("job_id") {
                Some(job) => format!("{changes}, promoted from job {job},"),
                None => format!("{changes} with {}", self.name),
            },
            Some(Kind::Act) if self.change.iter().all(wording::is_internal) => {
                format!("ran {}", self.call())
            }
            Some(Kind::Act) => format!("{changes} with {}", self.name),
            _ if INDIRECT.contains(&&*self.name) => format!("{changes} with {}", self.name),
            _ => changes,
        }
    }

    /// What the job did, and how it has failed. The path `topic` is called "it".
    pub fn sentence(&self, names: &Names, topic: &str) -> String {
        let clause = self.clause(&self.predicate(names, topic));
        let Some(outcome) = self.outcome else { return format!("{clause}. It has not ended.") };
        let word = outcome.name();
        let verb = match outcome {
            Outcome::Ok => return format!("{clause}."),
            Outcome::Failed => word.to_owned(),
            Outcome::Declined | Outcome::Cancelled => format!("was {word}"),
            _ => format!("ended as {word}"),
        };
        let row = wording::with_node_names(&self.row_text(names), names);
        format!("{clause}. It {verb}{}.", row.trim_start_matches(word).trim_end_matches('.'))
    }
}
