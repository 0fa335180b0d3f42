//! A view of any kind of record, with only the fields that the timeline needs.

use crate::record::{Change, locked_device};
use crate::time::Time;
use crate::{Kind, Outcome};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// Maximum characters retained from a line of output.
const LINE_CHARS: usize = 200;

/// The fields of a record that the timeline uses.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Seen {
    /// The job's id, for a job record.
    pub job: Option<String>,
    /// The job's name.
    pub name: String,
    /// The job's kind.
    pub kind: Option<Kind>,
    /// The outcome.
    pub outcome: Option<Outcome>,
    /// The mode of execution.
    pub mode: String,
    /// The user who started the job, or the subject of an audit record.
    pub user: Option<String>,
    /// A job's reason from its caller, or an event's machine-readable detail.
    pub reason: Option<String>,
    /// The job's parameters.
    pub parameters: Map<String, Value>,
    /// The job's submission and end times.
    pub stages: SeenStages,
    /// The job's result.
    pub result: SeenResult,
    /// The job's configuration changes.
    pub change: Vec<Change>,
    /// The job's commands.
    pub commands: Vec<SeenCommand>,
    /// The master that accepted the job, and the job's locks.
    pub scheduling: SeenScheduling,
    /// The indexes of the raft log entries from which this record was created.
    pub log: Entries,
    /// The id of the job to which this record adds a late result or note, if the record is such an
    /// addendum.
    pub addendum: Option<String>,
    /// The type of an audit record.
    pub audit: Option<String>,
    /// The number of occurrences that an audit record aggregates.
    pub count: u64,
    /// The source of the audited request.
    pub source: Option<String>,
    /// The requested method, job or object.
    pub object: Option<String>,
    /// The fence of a lock's holder.
    pub fence: Option<u64>,
    /// How many hold that lock after this record.
    pub holders: Option<usize>,
    /// The name of that holder's machine.
    pub host: Option<String>,
    /// The id that the events `problem` and `solved` of one problem share, from feature level 23
    /// on.
    pub problem: Option<String>,
    /// The event's name, for an event record.
    pub event: Option<String>,
    /// The node that an event is about.
    pub node: Option<u32>,
    /// A second node involved in the event.
    pub other: Option<u32>,
    /// The event's human-readable description.
    pub text: Option<String>,
    /// The node that reported the record.
    pub by: Option<u32>,
    /// The last raft index that the reporting node had applied at the time.
    pub after: Option<u64>,
    /// The microseconds by which the reporting node's clock was ahead of the master's.
    pub clock_offset_us: Option<i64>,
    /// A command result that arrived after its job had ended. It is set only in an addendum, the
    /// record that adds such a result to the history.
    pub command: Option<SeenCommand>,
    /// The time of a record that is not a job.
    pub time: Time,
}

/// The raft log indexes of a record: a single one, or the first and the last.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub enum Entries {
    /// The log index of an audit record or an event.
    One(u64),
    /// The log indexes of a job.
    Many(Vec<u64>),
}

impl Default for Entries {
    fn default() -> Entries {
        Entries::Many(Vec::new())
    }
}

impl Entries {
    /// The index of the record's last log entry.
    pub fn last(&self) -> Option<u64> {
        match self {
            Entries::One(entry) => Some(*entry),
            Entries::Many(entries) => entries.last().copied(),
        }
    }
}

/// The submission and end time of a job, which are the only stage times that the timeline shows.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenStages {
    /// The time at which the job was submitted.
    pub submitted: Option<Time>,
    /// The time at which the job ended.
    pub finished: Option<Time>,
}

/// The fields of a result that the timeline shows.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenResult {
    /// The error message for any outcome other than ok.
    pub result_desc: Option<String>,
    /// The revision that the job created.
    pub result_revision: Option<u64>,
    /// The job's description for its timeline row. [`Seen::condense`] stores it here before
    /// dropping the large fields from which it is built.
    #[serde(skip)]
    pub(super) row_text: Option<String>,
}

/// The fields of a command that the timeline needs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenCommand {
    /// The command's key.
    pub name: String,
    /// The node that ran the command.
    pub node: u32,
    /// The outcome.
    pub result: String,
    /// The start time, by the clock of the node that ran the command.
    pub started: Option<Time>,
    /// The end time, by that node's clock.
    pub ended: Option<Time>,
    /// The last line of the command's output.
    #[serde(rename = "output", deserialize_with = "deserialize_last_output_line")]
    pub last_line: String,
}

impl SeenCommand {
    /// Whether the command has ended unsuccessfully.
    pub fn has_failed(&self) -> bool {
        !matches!(self.result.as_str(), "ok" | "open" | "")
    }
}

fn deserialize_last_output_line<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    let output = Option::<String>::deserialize(input)?.unwrap_or_default();
    let line = output.rsplit(['\n', '\r']).map(str::trim).find(|line| !line.is_empty());
    // A rollout prints a heading before each of its commands.
    let heading = line.and_then(|line| line.strip_prefix(crate::rollout::HEADING_PREFIX));
    let line = line.filter(|_| !matches!(heading, Some("check" | "reload" | "verify")));
    Ok(line.unwrap_or_default().chars().filter(|c| !c.is_control()).take(LINE_CHARS).collect())
}

/// The fields of the scheduling that the timeline needs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SeenScheduling {
    /// The locks, as `read path` or `write path`.
    pub locks: Vec<String>,
    /// The master that accepted the job.
    pub master: u32,
    /// The revision against which the job was planned.
    pub base_revision: u64,
    /// The time that the job was deferred to.
    pub not_before: Option<Time>,
}

impl Seen {
    /// Parses a record. Returns an empty one if the input is malformed.
    pub fn read(canonical: &[u8]) -> Seen {
        let mut seen: Seen = serde_json::from_slice(canonical).unwrap_or_default();
        crate::whole_floats::restore_changes(&mut seen.change, canonical);
        seen
    }

    /// The record's uncorrected timestamp. For a job it is the end time, or the submission time if
    /// the job has not ended.
    pub fn at(&self) -> Time {
        self.stages.finished.or(self.stages.submitted).unwrap_or(self.time)
    }

    /// Whether this record is the event with the given name.
    pub fn is(&self, event: &str) -> bool {
        self.event.as_deref() == Some(event)
    }

    /// The kind and the name of the thing that a `problem` or `solved` event is about.
    pub fn problem_subject(&self) -> Option<(&'static str, &str)> {
        if !self.is("problem") && !self.is("solved") {
            return None;
        }
        let (kind, before_name) = match self.reason.as_deref()? {
            "rollout" | "rollout_held" | "drift" => ("template", "the template "),
            "database" => ("database", "database "),
            "feed" => ("feed", "the feed "),
            "late" | "disk_of_a_member" => ("node", "node "),
            "revert" => ("job", "job "),
            _ => return None,
        };
        let (_, rest) = self.text.as_deref()?.split_once(before_name)?;
        Some((kind, rest.split(' ').next()?.trim_end_matches(':')))
    }

    /// The microseconds by which the master's clock was set forward, if this is a clock step event.
    pub fn clock_step_us(&self) -> Option<i64> {
        self.reason.as_deref().filter(|_| self.is("clock_step"))?.parse().ok()
    }

    /// The commands that ran on a node. Excludes `config_change`, which is listed as a command but
    /// runs on no node.
    pub fn commands_on(&self, node: u32) -> impl Iterator<Item = &SeenCommand> {
        let ran = move |one: &&SeenCommand| one.node == node && one.name != "config_change";
        self.commands.iter().filter(ran)
    }

    /// Whether this record is an action on the device, or a change of the device's config entry.
    pub fn is_about_device(&self, device: &str) -> bool {
        let changes = |change: &Change| match change.path.split('/').collect::<Vec<_>>()[..] {
            // Adding the first devices creates the `devices` section, so that change has the
            // section's path and the device must be looked up in its value.
            ["devices"] => {
                change.value.iter().chain(&change.old).any(|all| all.get(device).is_some())
            }
            ["devices", name, ..] => name == device,
            _ => false,
        };
        self.scheduling.locks.iter().any(|lock| locked_device(lock) == Some(device))
            || self.change.iter().any(changes)
    }

    /// Whether this record shows that the call of `job` has worked before. A dry run shows that
    /// only for another dry run.
    pub fn is_earlier_success_of(&self, job: &Seen) -> bool {
        self.outcome == Some(Outcome::Ok)
            && (self.mode != "dry_run" || job.mode == "dry_run")
            && self.at() <= job.at()
            && (&self.name, &self.parameters) == (&job.name, &job.parameters)
    }

    /// The user who cancelled the job.
    pub fn cancelled_by(&self) -> Option<&str> {
        let why = self.result.result_desc.as_deref().filter(|_| self.outcome != Some(Outcome::Ok));
        let rest = why?.strip_prefix("cancelled by ")?;
        rest.split([' ', ';', ':', ',']).next().filter(|_| !rest.starts_with("the job "))
    }

    /// Caches the text of the job's row, and drops the potentially large fields: parameters,
    /// changes, commands and locks.
    pub fn condense(&mut self, names: &super::Names) {
        if self.job.is_some() {
            self.result.row_text = Some(super::rows::describe_job(self, names));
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
