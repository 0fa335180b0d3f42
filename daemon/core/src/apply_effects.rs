//! The side effects that the state machine asks the daemon to perform after a log entry is applied.
//!
//! Losing an effect in a crash is harmless. After a restart, the daemon finds pending work in the
//! replicated state, and replaying the raft log writes the history records again.

use serde::Serialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_proto::record::{Archived, JobRecord};
use tiebeam_proto::{Outcome, RpcError, Stage, time::Time};

/// A side effect for the daemon to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum RaftApplyEffect {
    /// A record is final: append it to the history.
    Archive(Archived, Option<Arc<JobRecord>>),
    /// Publish a new revision. Several revisions may be coalesced.
    Revision(u64),
    /// Send the event to the subscribers.
    Event(ClusterEvent),
    /// Wake the job scheduler and the command agent, because [`crate::State::due_jobs`] may return
    /// new work.
    Due,
}

/// An event for subscribers. Every node derives the same events from the log.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterEvent {
    /// The log index of the entry that caused the event, and the event's number within that entry.
    pub cursor: (u64, u32),
    pub body: ClusterEventBody,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum ClusterEventBody {
    /// A job reached a stage.
    Stage {
        /// The job's id.
        job: Arc<str>,
        /// The job's name.
        name: Arc<str>,
        /// The user who started the job, and who may see the event.
        #[serde(skip)]
        user: Arc<str>,
        stage: Stage,
        /// The outcome, once the job has reached the stage `finished`.
        #[serde(skip_serializing_if = "Option::is_none")]
        outcome: Option<Outcome>,
        /// The time at which the stage was reached.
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
        /// The command's result, or `open` if the command has not ended yet.
        result: Arc<str>,
    },
    /// A node joined, left, changed its role, or reported its status.
    Node {
        node: u32,
        /// `added`, `joined`, `promoted`, `demoted` or `removed`; for a status notice,
        /// `clock_suspect`, `clock_trusted` or `hand_edit`.
        change: Arc<str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<Arc<str>>,
    },
    /// A cluster-wide change: a new feature level or a new cluster key.
    Cluster {
        /// The kind of change: `feature_level` or `cluster_key`.
        change: Arc<str>,
        /// The new feature level, or the number of the new cluster key.
        number: u64,
    },
    /// A new master was elected, and its first log entry has been applied.
    Master {
        /// The new master's node id.
        node: u32,
        /// The new master's term.
        term: u64,
    },
    /// The configuration changed.
    Config {
        /// The new revision.
        revision: u64,
        /// The deepest path that covers all changes of the revision.
        #[serde(skip)]
        scope: Arc<str>,
        /// The id of the job that made the change.
        job: Arc<str>,
        #[serde(skip)]
        user: Arc<str>,
    },
}

impl ClusterEventBody {
    /// Creates an event about a node.
    pub fn node_event(node: u32, change: &str, detail: Option<String>) -> ClusterEventBody {
        ClusterEventBody::Node { node, change: change.into(), detail: detail.map(Arc::from) }
    }
}

impl ClusterEvent {
    /// The event as a subscriber gets it.
    pub fn to_json(&self) -> Value {
        let mut value = json!(self.body);
        value["cursor"] = json!(format!("{}.{}", self.cursor.0, self.cursor.1));
        value
    }

    /// The user who started the event's job, or an empty string if the event has no job.
    pub fn user(&self) -> &str {
        match &self.body {
            ClusterEventBody::Stage { user, .. }
            | ClusterEventBody::Command { user, .. }
            | ClusterEventBody::Config { user, .. } => user,
            ClusterEventBody::Node { .. }
            | ClusterEventBody::Cluster { .. }
            | ClusterEventBody::Master { .. } => "",
        }
    }

    /// The id of the event's job, or an empty string if there is none.
    pub fn job_id(&self) -> &str {
        match &self.body {
            ClusterEventBody::Stage { job, .. }
            | ClusterEventBody::Command { job, .. }
            | ClusterEventBody::Config { job, .. } => job,
            ClusterEventBody::Node { .. }
            | ClusterEventBody::Cluster { .. }
            | ClusterEventBody::Master { .. } => "",
        }
    }
}

/// The result that an entry's proposer gets after apply.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyResult {
    /// The entry was applied and has no result to report.
    Done,
    /// The job was assigned an id. `record` is set if the job also ended in this entry.
    Job {
        id: String,
        /// The record, if the job ended.
        record: Option<Arc<JobRecord>>,
    },
    /// The entry was based on outdated state, such as a configuration path that changed after the
    /// job read it. Its change was not made.
    Stale,
    /// A call with the same request id has already created a job.
    Existing {
        /// The id of the job that the earlier call created.
        id: String,
    },
    /// The entry was refused with this error, and nothing was stored.
    Refused(RpcError),
    /// The result of a cancellation: `cancelled`, `stopping` or `too_late`.
    Cancel(&'static str),
    /// The keys that the steps of a lease's entry give, or why it has changed nothing.
    Lease(crate::leases::LeaseResult),
}
