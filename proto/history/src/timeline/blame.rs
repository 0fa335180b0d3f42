//! Finds the last author of each field below a path, so that a change of one field hides no other.

use super::order::{Deed, Rank};
use super::query::TimelineQuery;
use super::record::Record;
use super::source::{TimelineError, TimelineScanFilter};
use super::subject::Subject;
use super::{kinds, wording};
use std::ops::ControlFlow::{self, Break, Continue};
use tiebeam_proto::Kind;
use tiebeam_proto::path::covers;
use tiebeam_proto::record::Change;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::narrow_changes_to_path;

const AUTHORS_MAX: usize = 5;
/// A field that changes every second must not make an answer read the whole history.
const CHANGES_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct Blame {
    /// Newest first, each with only the changes that still hold.
    pub jobs: Vec<Record>,
    read: usize,
    is_complete: bool,
}

impl Blame {
    /// Takes the next older change of `path`.
    pub fn add(&mut self, path: &str, read: impl FnOnce() -> Record) -> ControlFlow<()> {
        if !self.is_complete {
            let mut job = read();
            let is_by_cluster = job.is_automatic || job.kind == Some(Kind::Act);
            job.seen.change.retain(|change| {
                let mut newer = self.jobs.iter().flat_map(|job| &job.change).take(CHANGES_MAX);
                !(is_by_cluster && wording::is_internal(change)
                    || newer.any(|it| covers(&it.path, &change.path)))
            });
            let is_whole = job.change.iter().any(|change| change.path == path);
            self.jobs.extend(Some(job).filter(|job| !job.change.is_empty()));
            self.read += 1;
            self.is_complete =
                is_whole || self.jobs.len() == AUTHORS_MAX || self.read == CHANGES_MAX;
        }
        if self.is_complete { Break(()) } else { Continue(()) }
    }
}

impl TimelineQuery<'_> {
    pub(super) fn blame(
        &self,
        path: &str,
        since: Option<Time>,
    ) -> Result<Vec<Record>, TimelineError> {
        let mut blame = Blame::default();
        if self.sees_all && self.source.parse_path(path).is_some() {
            let filter = TimelineScanFilter { since, ..self.until_then() };
            self.source.scan_config_changes(path, &filter, &mut |found| {
                let mut job = Record::read(found.canonical);
                job.seen.change = narrow_changes_to_path(&job.change, path);
                if self.until.is_some_and(|until| job.at() > until) || Some(job.at()) < since {
                    return Continue(());
                }
                blame.add(path, || job)
            })?;
        }
        blame.jobs.into_iter().map(|job| self.credit_parent(job)).collect()
    }

    /// The last author of each field of a subject's entry.
    pub(super) fn authors(&self, subject: &Subject) -> Result<Vec<Deed>, TimelineError> {
        let Some(entry) = subject.entry() else { return Ok(Vec::new()) };
        let jobs = self.blame(&entry, None)?;
        let is_creation = |it: &Change| it.path == entry && it.old.is_none();
        let creator =
            jobs.last().filter(|job| job.change.iter().any(is_creation)).map(|job| job.job.clone());
        // The labels of a node decide which files it gets.
        let labels = format!("{entry}/labels");
        let is_label = |it: &Change| *subject.kind != kinds::NODE && covers(&labels, &it.path);
        let rank = |job: &Record| {
            if creator.as_ref() == Some(&job.job) || job.change.iter().all(is_label) {
                Rank::SetUp
            } else if !job.warnings.is_empty() && job.at() >= self.start_time() {
                Rank::Effect
            } else {
                Rank::Change
            }
        };
        Ok(jobs.into_iter().map(|job| Deed::new(rank(&job), job)).collect())
    }

    pub(super) fn action(&self, job: Record) -> Deed {
        Deed::new(if job.at() >= self.start_time() { Rank::Effect } else { Rank::Change }, job)
    }

    /// A step that only writes down a change is told as the job that a person has started.
    pub(super) fn credit_parent(&self, job: Record) -> Result<Record, TimelineError> {
        let parent = job.parent.as_deref().filter(|_| job.kind == Some(Kind::Modify));
        let parent = parent.map(|id| self.job(id)).transpose()?.flatten();
        let Some(mut parent) = parent.filter(Record::is_ok) else { return Ok(job) };
        parent.seen.change = job.seen.change;
        Ok(parent)
    }
}
