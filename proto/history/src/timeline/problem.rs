//! A lasting fault that needs a person.

use super::kinds::Kind;
use super::subject::Subject;
use serde_json::{Value, json};
use tiebeam_proto::timeline::Seen;

#[derive(Clone)]
#[non_exhaustive]
pub struct Problem {
    /// With the subject and the kind, it identifies the problem. The text may change meanwhile.
    pub key: &'static str,
    /// The fault and its remedy. Every user can read it.
    pub text: String,
    pub subject: Option<Subject>,
    /// Replaces the text for administrators. The history and the feeds never get it.
    pub private_text: Option<String>,
    /// Tells the problems of one key and subject apart.
    pub kind: Option<String>,
}

impl Problem {
    /// The key of a node that knows no master.
    pub const NO_MASTER: &'static str = "no_master";

    /// The beginning of the id in the events of a problem that only one node has.
    pub const LOCAL: &'static str = "node/";

    pub fn new(key: &'static str, text: String) -> Problem {
        Problem { key, text, subject: None, private_text: None, kind: None }
    }

    #[must_use]
    pub fn of_kind(self, kind: impl ToString) -> Problem {
        Problem { kind: Some(kind.to_string()), ..self }
    }

    /// `KEY[/SUBJECT]`.
    pub fn topic(&self) -> String {
        let subject = self.subject.as_ref().map(|subject| format!("/{}", subject.name));
        format!("{}{}", self.key, subject.unwrap_or_default())
    }

    /// `KEY[/SUBJECT][#KIND]`.
    pub fn id(&self) -> String {
        let kind = self.kind.as_ref().map(|kind| format!("#{kind}"));
        self.topic() + &kind.unwrap_or_default()
    }

    pub fn topic_of(id: &str) -> &str {
        id.split_once('#').map_or(id, |(topic, _)| topic)
    }

    /// Answers find the subject in the text of an event, so the text must have `KIND NAME`, and the
    /// key needs its row in `Seen::problem_subject`.
    #[must_use]
    pub fn about(self, kind: &'static Kind, name: impl ToString) -> Problem {
        Problem { subject: Some(Subject::new(kind, name)), ..self }
    }

    #[must_use]
    pub fn for_administrators(self, text: String) -> Problem {
        Problem { private_text: Some(text), ..self }
    }

    pub fn is_about(&self, subject: &Subject) -> bool {
        self.subject
            .as_ref()
            .is_some_and(|own| own.kind == subject.kind && own.name == subject.name)
    }

    /// Whether the record is this problem's event `problem` or `solved`.
    pub(super) fn is_told_by(&self, event: &Seen) -> bool {
        let subject = self.subject.as_ref().map(|it| (it.kind.name, it.name.as_str()));
        (event.is("problem") || event.is("solved"))
            && event.reason.as_deref() == Some(self.key)
            && event.problem_subject() == subject
            && event
                .problem
                .as_deref()
                .is_none_or(|id| id.trim_start_matches(Self::LOCAL) == self.id())
    }

    /// The health report that callers get.
    pub fn report(problems: &[Problem]) -> Value {
        let texts = Vec::from_iter(problems.iter().map(|problem| &problem.text));
        json!({"ok": texts.is_empty(), "problems": texts})
    }
}
