//! The part of a search that the history's indexes can answer without reading a record.

use crate::index_fields::{HistoryRecordIndexFields, HistoryRecordType, JobId};
use tiebeam_proto::locks;
use tiebeam_proto::time::Time;
use tiebeam_proto::{Outcome, Stage, checkpoint};

/// Which of the jobs that only write values a search leaves out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SkippedValueJobs {
    #[default]
    None,
    All,
    /// Those that made a revision, unless they are this user's.
    OfOthersThan(String),
}

impl SkippedValueJobs {
    fn contains(&self, facts: &HistoryRecordIndexFields) -> bool {
        let is_named = match self {
            SkippedValueJobs::None => false,
            SkippedValueJobs::All => true,
            SkippedValueJobs::OfOthersThan(user) => *user != facts.user && facts.revision.is_some(),
        };
        is_named && is_value_job(&facts.name)
    }
}

/// The types of records that a search selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HistoryRecordTypeFilter {
    /// All records except cluster events, such as a change of master.
    #[default]
    Listed,
    /// Everything except full configuration trees.
    Exported,
    /// Everything except full configuration trees, successful reads and checkpoints.
    Notable,
    /// The records of taken and freed locks.
    Locks,
    /// Jobs that created a config revision.
    Changes,
    /// Events with one of these names. Also matches events whose name is unknown, because an older
    /// daemon version indexed them without it.
    Events(&'static [&'static str]),
}

impl HistoryRecordTypeFilter {
    fn includes(self, facts: &HistoryRecordIndexFields) -> bool {
        match (self, facts.subject) {
            (HistoryRecordTypeFilter::Listed, subject) => subject != HistoryRecordType::Other,
            (HistoryRecordTypeFilter::Exported, HistoryRecordType::Other) => facts.may_be_event(),
            (HistoryRecordTypeFilter::Exported, subject) => subject != HistoryRecordType::Tree,
            (HistoryRecordTypeFilter::Notable, HistoryRecordType::Other) => {
                facts.may_be_event() && facts.event != checkpoint::EVENT
            }
            (HistoryRecordTypeFilter::Notable, HistoryRecordType::Tree) => false,
            (HistoryRecordTypeFilter::Notable, _) => {
                !(facts.is_read_job() && facts.outcome == Some(Outcome::Ok))
            }
            (HistoryRecordTypeFilter::Locks, subject) => {
                subject == HistoryRecordType::Audit
                    && [locks::TAKEN, locks::FREED].contains(&facts.name.as_str())
            }
            (HistoryRecordTypeFilter::Changes, _) => facts.revision.is_some(),
            (HistoryRecordTypeFilter::Events(words), _) => {
                facts.may_be_event() && may_match_event_name(words, facts.job_or_event_name())
            }
        }
    }
}

pub fn may_match_event_name(words: &[&str], word: &str) -> bool {
    word.is_empty() || words.contains(&word)
}

/// Whether a job of this name may run a device action or change a device's entry in the
/// configuration.
pub fn is_device_job(name: &str) -> bool {
    ["device_", "firmware_f", "vcenter_"].iter().any(|start| name.starts_with(start))
}

/// Whether a job of this name only writes values below `app`, and their marks.
pub fn is_value_job(name: &str) -> bool {
    let verbs = ["set", "merge", "delete", "change", "move", "promote"];
    name.strip_prefix("config_").is_some_and(|verb| verbs.contains(&verb))
}

fn is_about_job(facts: &HistoryRecordIndexFields, job: &str) -> bool {
    JobId::parse(job).is_some_and(|id| facts.job_or_addendum_id() == Some(id))
}

/// A search filter. An empty one matches everything that the caller may see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryFilter {
    /// The job's name.
    pub name: Option<String>,
    pub user: Option<String>,
    /// The master that accepted the job, or a node that ran one of its commands.
    pub node: Option<u32>,
    pub outcome: Option<Outcome>,
    /// The job's last stage.
    pub stage: Option<Stage>,
    /// The earliest end time, inclusive.
    pub since: Option<Time>,
    /// The latest end time, inclusive.
    pub until: Option<Time>,
    /// The config revision that the job created.
    pub revision: Option<u64>,
    /// The job's id. Records that were added to the job after it ended (addenda) match too.
    pub job: Option<String>,
    /// A device name. Device names are not indexed, so this field only narrows the search to jobs
    /// that change or act on some device. The caller must check each job's record for the name.
    pub device: Option<String>,
    /// The id of a parent job whose children are wanted. Parents are not indexed, so the caller
    /// must check the records.
    pub parent: Option<String>,
    /// Paths at, above or below one of which a job has changed something. This only skips blocks,
    /// so the caller must check the records.
    pub changed_paths: Vec<String>,
    pub skipped_value_jobs: SkippedValueJobs,
    /// The job kinds to match. An empty list matches all records.
    pub kinds: Vec<tiebeam_proto::Kind>,
    /// The types of records to match.
    pub subjects: HistoryRecordTypeFilter,
    /// The lowest record index to search.
    pub first_record: u64,
    /// If the caller may see only their own jobs, the lowest job sequence number that belongs to
    /// the caller's account. Earlier jobs with the same user name belong to a deleted account.
    pub first_own_job: u64,
    /// The ids of the viewer's teams, whose jobs count as their own.
    pub teams: Vec<String>,
}

impl HistoryFilter {
    pub fn matches(&self, facts: &HistoryRecordIndexFields, visible_to: Option<&str>) -> bool {
        let own = |user: &str| {
            facts.user == user && facts.job_id().is_some_and(|id| id.sequence >= self.first_own_job)
        };
        (visible_to.is_none_or(own) || self.teams.contains(&facts.team))
            && self.subjects.includes(facts)
            && self.name.as_ref().is_none_or(|name| *name == facts.name && facts.job_id().is_some())
            && self.job.as_deref().is_none_or(|job| is_about_job(facts, job))
            && self.user.as_ref().is_none_or(|user| *user == facts.user)
            && (self.device.is_none() || is_device_job(&facts.name) && !facts.is_read_job())
            && !self.skipped_value_jobs.contains(facts)
            && (self.kinds.is_empty()
                || facts.job_id().and(facts.kind).is_some_and(|kind| self.kinds.contains(&kind)))
            && self.node.is_none_or(|node| facts.nodes.contains(&node))
            && self.outcome.is_none_or(|outcome| facts.outcome == Some(outcome))
            && self.stage.is_none_or(|stage| facts.job_stage() == Some(stage))
            && self.since.is_none_or(|since| facts.end_time_by_master_clock() >= since.0)
            && self.until.is_none_or(|until| facts.end_time_by_master_clock() <= until.0)
            && self.revision.is_none_or(|revision| facts.revision == Some(revision))
    }

    pub fn overlaps_time_range(&self, (earliest, latest): (i64, i64)) -> bool {
        self.since.is_none_or(|since| latest >= since.0)
            && self.until.is_none_or(|until| earliest <= until.0)
    }
}
