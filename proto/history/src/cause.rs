//! Why the daemon has started a job, and what the job depends on.
//!
//! The master writes these facts into `request.headers`, which every released version stores and
//! verifies. A client cannot forge them, because only a fixed list of its headers is kept.

use std::collections::BTreeMap;
use std::fmt;
use tiebeam_proto::request_headers::{self, EXEMPT, MISSED, TRIGGER, USES};
use tiebeam_proto::time::Time;

/// Why a job has run under the two-person rule without an approval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exemption {
    /// A permit with `free: true`. The job has no other right.
    Permit(u64),
    /// Root on a node's socket.
    Root,
    /// The setting `approvals.free_jobs`.
    FreeJob,
    /// It changes only paths that `approvals.free_paths` or a permit with `free: true` has.
    FreePaths,
}

impl Exemption {
    pub fn read(headers: &BTreeMap<String, String>) -> Option<Exemption> {
        let text = headers.get(EXEMPT)?;
        let permit = text.strip_prefix("permit ").and_then(|id| id.parse().ok());
        let mut others = [Exemption::Root, Exemption::FreeJob, Exemption::FreePaths].into_iter();
        permit.map(Exemption::Permit).or(others.find(|it| it.to_string() == *text))
    }

    pub fn write(self, headers: &mut BTreeMap<String, String>) {
        headers.insert(EXEMPT.to_owned(), self.to_string());
    }
}

/// Records store these words.
impl fmt::Display for Exemption {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exemption::Permit(id) => write!(out, "permit {id}"),
            Exemption::Root => out.write_str("root on a node"),
            Exemption::FreeJob => out.write_str("approvals.free_jobs"),
            Exemption::FreePaths => out.write_str("its paths are exempt"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trigger {
    Job(String),
    Due(Time),
    /// An event's name, and the node that it is about.
    Event(String, Option<u32>),
}

/// The due times of a schedule that have passed without a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Missed {
    pub count: usize,
    pub first: Time,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cause {
    pub triggers: Vec<Trigger>,
    pub missed: Option<Missed>,
    /// Paths of the configuration, each with its revision or version at the submission.
    pub uses: BTreeMap<String, String>,
    /// The name of the caller's API token.
    pub token: Option<String>,
    pub exemption: Option<Exemption>,
}

impl Trigger {
    fn parse(text: &str) -> Option<Trigger> {
        match Vec::from_iter(text.split(' '))[..] {
            ["job", id] => Some(Trigger::Job(id.to_owned())),
            ["due", time] => Time::parse(time).map(Trigger::Due),
            ["event", name] => Some(Trigger::Event(name.to_owned(), None)),
            ["event", name, "of", "node", id] => Some(Trigger::Event(name.into(), id.parse().ok())),
            _ => None,
        }
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trigger::Job(id) => write!(out, "job {id}"),
            Trigger::Due(time) => write!(out, "due {time}"),
            Trigger::Event(name, None) => write!(out, "event {name}"),
            Trigger::Event(name, Some(node)) => write!(out, "event {name} of node {node}"),
        }
    }
}

impl Missed {
    /// The count stops here, so that a long outage does not delay the next run.
    const COUNT_MAX: usize = 1000;

    pub fn of(mut times: impl Iterator<Item = Time>) -> Option<Missed> {
        let first = times.next()?;
        Some(Missed { count: 1 + times.take(Missed::COUNT_MAX - 1).count(), first })
    }

    fn parse(text: &str) -> Option<Missed> {
        let (count, first) = text.split_once(" since ")?;
        Some(Missed { count: count.parse().ok()?, first: Time::parse(first)? })
    }
}

impl fmt::Display for Missed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Missed { count, first } = self;
        match *count {
            1 => write!(out, "1 due time was missed, at {first}"),
            Missed::COUNT_MAX.. => {
                write!(out, "{count} or more due times were missed from {first}")
            }
            _ => write!(out, "{count} due times were missed from {first}"),
        }
    }
}

impl Cause {
    pub fn triggered_by(triggers: Vec<Trigger>) -> Cause {
        Cause { triggers, ..Cause::default() }
    }

    /// Skips what it cannot read, because a later version may know more triggers.
    pub fn read(headers: &BTreeMap<String, String>) -> Cause {
        let header = |name: &str| headers.get(name).map_or("", String::as_str);
        Cause {
            triggers: header(TRIGGER).split(", ").filter_map(Trigger::parse).collect(),
            exemption: Exemption::read(headers),
            missed: Missed::parse(header(MISSED)),
            uses: serde_json::from_str(header(USES)).unwrap_or_default(),
            token: request_headers::token_name(headers).map(str::to_owned),
        }
    }

    /// Leaves out the token and the exemption, which the login and the admission write.
    pub fn write(&self, headers: &mut BTreeMap<String, String>) {
        if !self.triggers.is_empty() {
            let texts = Vec::from_iter(self.triggers.iter().map(Trigger::to_string));
            headers.insert(TRIGGER.to_owned(), texts.join(", "));
        }
        if let Some(Missed { count, first }) = self.missed {
            headers.insert(MISSED.to_owned(), format!("{count} since {first}"));
        }
        if !self.uses.is_empty() {
            headers.insert(USES.to_owned(), serde_json::json!(self.uses).to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_read_as_it_was_written() {
        let cause = Cause {
            triggers: vec![
                Trigger::Job("11.5".into()),
                Trigger::Due(Time(7)),
                Trigger::Event("back".into(), Some(12)),
                Trigger::Event("started".into(), None),
            ],
            missed: Missed::of((5..).map(Time)),
            uses: [("app/a, \"b\"".into(), "revision 3".into())].into(),
            token: None,
            exemption: None,
        };
        let mut headers = BTreeMap::new();
        cause.write(&mut headers);
        headers.entry(TRIGGER.into()).or_default().push_str(", moon full");
        assert_eq!(Cause::read(&headers), cause);
    }
}
