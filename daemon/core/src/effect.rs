//! The side effects that apply asks the daemon to perform. An effect may be lost in a crash: due
//! work follows from State, and replay archives records again.

use serde::Serialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_proto::record::{Archived, JobRecord};
use tiebeam_proto::{Outcome, RpcError, Stage, time::Time};

/// A side effect for the daemon to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// A record is final: append it to the history.
    Archive(Archived, Option<Arc<JobRecord>>),
    /// There is a new revision: publish it, coalesced.
    Revision(u64),
    /// Tell the subscribers.
    Event(Event),
    /// [`crate::State::due`] may have something new.
    Due,
}

/// An event, as every node makes it.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// `index` of the entry that made it, and its number within that entry.
    pub cursor: (u64, u32),
    pub body: EventBody,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum EventBody {
    /// A job reached a stage.
    Stage {
        /// The job's id.
        job: Arc<str>,
        /// Its name.
        name: Arc<str>,
        /// The user who started the job, and who may see the event.
        #[serde(skip)]
        user: Arc<str>,
        /// The stage.
        stage: Stage,
        /// The outcome, from the stage finished on.
        #[serde(skip_serializing_if = "Option::is_none")]
        outcome: Option<Outcome>,
        /// When.
        time: Time,
    },
    /// A command began or ended.
    Command {
        /// The job's id.
        job: Arc<str>,
        #[serde(skip)]
        user: Arc<str>,
        /// The command's key.
        command: Arc<str>,
        node: u32,
        /// `open`, or how it ended.
        result: Arc<str>,
    },
    /// A node joined, left, changed its role, or reported its status.
    Node {
        /// The node.
        node: u32,
        /// `added`, `joined`, `promoted`, `demoted` or `removed`; for a status notice,
        /// `clock_suspect`, `clock_trusted` or `report_hand_edit`.
        change: Arc<str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<Arc<str>>,
    },
    /// A cluster-wide switch, such as a new feature level.
    Cluster {
        /// `feature_level` or `cluster_key`.
        change: Arc<str>,
        /// The new level, or the number of the key.
        number: u64,
    },
    /// There is a new master, and it has been heard of by what it put into the log first.
    Master {
        /// The node.
        node: u32,
        /// Its term.
        term: u64,
    },
    /// The configuration changed.
    Config {
        /// The new revision.
        revision: u64,
        /// The job that did it.
        job: Arc<str>,
        #[serde(skip)]
        user: Arc<str>,
    },
}

impl EventBody {
    /// Something that happened to a node.
    pub fn node_event(node: u32, change: &str, detail: Option<String>) -> EventBody {
        EventBody::Node { node, change: change.into(), detail: detail.map(Arc::from) }
    }
}

impl Event {
    /// The event as a subscriber gets it.
    pub fn to_json(&self) -> Value {
        let mut value = json!(self.body);
        value["cursor"] = json!(format!("{}.{}", self.cursor.0, self.cursor.1));
        value
    }

    /// The user whom the event is about.
    pub fn user(&self) -> &str {
        match &self.body {
            EventBody::Stage { user, .. }
            | EventBody::Command { user, .. }
            | EventBody::Config { user, .. } => user,
            EventBody::Node { .. } | EventBody::Cluster { .. } | EventBody::Master { .. } => "",
        }
    }

    /// The id of the job that it is about; empty if it is about none.
    pub fn job(&self) -> &str {
        match &self.body {
            EventBody::Stage { job, .. }
            | EventBody::Command { job, .. }
            | EventBody::Config { job, .. } => job,
            EventBody::Node { .. } | EventBody::Cluster { .. } | EventBody::Master { .. } => "",
        }
    }
}

/// The result that an entry's proposer gets after apply.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyResult {
    /// The entry did what it says and there is nothing to tell.
    Done,
    /// The job has an id; `record` is there if it ended in this entry.
    Job {
        /// The id.
        id: String,
        /// The record, if the job ended.
        record: Option<Arc<JobRecord>>,
    },
    /// The plan's reads have changed: nothing was kept.
    Stale,
    /// The same call was made before.
    Existing {
        /// The first job's id.
        id: String,
    },
    /// Nothing was kept, and why.
    Refused(RpcError),
    /// Whether a job could be stopped: `cancelled`, `stopping` or `too_late`.
    Cancel(&'static str),
}
