//! The few members of a record that the timeline needs, of whichever kind the record is.

use crate::record::Change;
use crate::time::Time;
use crate::{Kind, Outcome};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// Characters that are kept of a line of output.
const LINE_CHARS: usize = 200;

/// A record as far as the timeline looks at it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Seen {
    /// Of a job: its id.
    pub job: Option<String>,
    /// Its name.
    pub name: String,
    /// What it may do.
    pub kind: Option<Kind>,
    /// The outcome.
    pub outcome: Option<Outcome>,
    /// The mode of execution.
    pub mode: String,
    /// Who started it, or whom a fact about access is about.
    pub user: Option<String>,
    /// A job's reason from its caller, or an event's machine-readable detail.
    pub reason: Option<String>,
    /// What it was called with.
    pub parameters: Map<String, Value>,
    /// When it was submitted and ended.
    pub stages: SeenStages,
    /// How its result reads.
    pub result: SeenResult,
    /// What it changed.
    pub change: Vec<Change>,
    /// What it ran.
    pub commands: Vec<SeenCommand>,
    /// Which master took it, and what it locked.
    pub scheduling: SeenScheduling,
    /// The entries of the raft log that hold it.
    pub log: Entries,
    /// Of late evidence: the job.
    pub addendum: Option<String>,
    /// Of a fact about access: its word.
    pub audit: Option<String>,
    /// How many such facts it stands for.
    pub count: u64,
    /// From where.
    pub source: Option<String>,
    /// The requested method, job or object.
    pub object: Option<String>,
    /// Of an event: its word.
    pub event: Option<String>,
    /// The node that an event is about.
    pub node: Option<u32>,
    /// Another node that has to do with it.
    pub other: Option<u32>,
    /// What an event says.
    pub text: Option<String>,
    /// The node that reported it.
    pub by: Option<u32>,
    /// What that node had applied by then.
    pub after: Option<u64>,
    /// By how much that node's clock was ahead of the master's.
    pub clock_offset_us: Option<i64>,
    /// Of late evidence: how the command ended.
    pub command: Option<SeenCommand>,
    /// When, for what is no job.
    pub time: Time,
}

/// One entry, or the first and the last.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub enum Entries {
    /// Of a fact or an event.
    One(u64),
    /// Of a job.
    Many(Vec<u64>),
}

impl Default for Entries {
    fn default() -> Entries {
        Entries::Many(Vec::new())
    }
}

impl Entries {
    /// The entry with which it was over.
    pub fn last(&self) -> Option<u64> {
        match self {
            Entries::One(entry) => Some(*entry),
            Entries::Many(entries) => entries.last().copied(),
        }
    }
}

/// Stages that the timeline shows.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenStages {
    /// When the job had an id.
    pub submitted: Option<Time>,
    /// When it ended.
    pub finished: Option<Time>,
}

/// What the timeline shows of a result.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenResult {
    /// The text of every outcome but ok.
    pub result_desc: Option<String>,
    /// The revision that it made.
    pub result_revision: Option<u64>,
    /// The text of the job's row, once [`Seen::condense`] has dropped what it is made from.
    #[serde(skip)]
    pub(super) row_text: Option<String>,
}

/// The fields of a command that the timeline needs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenCommand {
    /// Its key.
    pub name: String,
    /// Where it ran.
    pub node: u32,
    /// The outcome.
    pub result: String,
    /// When it began, by that node's clock.
    pub started: Option<Time>,
    /// When it ended.
    pub ended: Option<Time>,
    /// The last line that it printed.
    #[serde(rename = "output", deserialize_with = "last_line")]
    pub last_line: String,
}

impl SeenCommand {
    /// Whether the command has ended, and not well.
    pub fn has_failed(&self) -> bool {
        !matches!(self.result.as_str(), "ok" | "open" | "")
    }
}

fn last_line<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    let output = Option::<String>::deserialize(input)?.unwrap_or_default();
    let line = output.rsplit(['\n', '\r']).map(str::trim).find(|line| !line.is_empty());
    Ok(line.unwrap_or_default().chars().filter(|c| !c.is_control()).take(LINE_CHARS).collect())
}

/// The fields of the scheduling that the timeline needs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenScheduling {
    /// The locks, as `read path` or `write path`.
    pub locks: Vec<String>,
    /// The master that took the job.
    pub master: u32,
    /// The revision that it was planned on.
    pub base_revision: u64,
    /// The time that the job was deferred to.
    pub not_before: Option<Time>,
}

impl Seen {
    /// Reads a record; what cannot be read is an empty one.
    pub fn read(canonical: &[u8]) -> Seen {
        serde_json::from_slice(canonical).unwrap_or_default()
    }

    /// The end time, by the reporting node's clock.
    pub fn at(&self) -> Time {
        self.stages.finished.or(self.stages.submitted).unwrap_or(self.time)
    }

    /// Whether it is this event.
    pub fn is(&self, event: &str) -> bool {
        self.event.as_deref() == Some(event)
    }

    /// By how many microseconds the master's clock was set ahead, if this record tells that.
    pub fn clock_step_us(&self) -> Option<i64> {
        self.reason.as_deref().filter(|_| self.is("clock_step"))?.parse().ok()
    }

    /// The commands that ran on a node. The change of the configuration itself stands among them,
    /// and ran nowhere.
    pub fn commands_on(&self, node: u32) -> impl Iterator<Item = &SeenCommand> {
        let ran = move |one: &&SeenCommand| one.node == node && one.name != "config_change";
        self.commands.iter().filter(ran)
    }

    /// Whether this is an act on a device, or a change of that device's entry.
    pub fn is_about_device(&self, device: &str) -> bool {
        let changes = |change: &Change| match change.path.split('/').collect::<Vec<_>>()[..] {
            // The first devices come with their section.
            ["devices"] => {
                change.value.iter().chain(&change.old).any(|all| all.get(device).is_some())
            }
            ["devices", name, ..] => name == device,
            _ => false,
        };
        self.scheduling.locks.contains(&format!("write acts/{device}"))
            || self.scheduling.locks.contains(&format!("write firmware/devices/{device}"))
            || self.change.iter().any(changes)
    }

    /// The user who cancelled the job.
    pub fn cancelled_by(&self) -> Option<&str> {
        let why = self.result.result_desc.as_deref().filter(|_| self.outcome != Some(Outcome::Ok));
        let rest = why?.strip_prefix("cancelled by ")?;
        rest.split([' ', ';', ':', ',']).next().filter(|_| !rest.starts_with("the job "))
    }

    /// Keeps the text of the job's row, and drops what can be large: parameters, changes, commands
    /// and locks.
    pub fn condense(&mut self, names: &super::Names) {
        if self.job.is_some() {
            self.result.row_text = Some(super::rows::job_text(self, names));
        }
        self.parameters = Map::new();
        self.change = Vec::new();
        self.commands = Vec::new();
        self.scheduling.locks = Vec::new();
        self.result.result_desc = None;
    }

    /// Whether this is a successful read, which changed nothing.
    pub fn is_look(&self) -> bool {
        self.kind == Some(Kind::Read) && self.outcome == Some(Outcome::Ok)
    }
}
