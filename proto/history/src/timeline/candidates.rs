//! The one rule for the changes that an answer names. The records cannot show which change has
//! hurt a service, so the list names the newest ones, and counts the rest.

use super::order::{Deed, Facts, Rank};
use super::query::TimelineQuery;
use super::record::Record;
use super::source::{TimelineError, TimelineScanFilter};
use super::subject::Subject;
use super::{kinds, wording};
use std::collections::BTreeSet;
use std::ops::ControlFlow::Continue;
use tiebeam_proto::Kind;
use tiebeam_proto::path::{common_ancestor, covers};
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::timeline::{Seen, narrow_changes_to_path};

const NAMED_MAX: usize = 5;
/// A server may read hundreds of paths, and the last change of each takes a search.
const SEARCHES_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Candidates {
    /// Newest first, each with whether it repeats a newer one.
    named: Vec<(Record, bool)>,
    /// The ids of the other jobs.
    pub unnamed: Vec<String>,
}

impl Candidates {
    /// Takes the next older job. In a full list, it gets the place of a repeat.
    pub fn add(&mut self, job: &Seen, canonical: &[u8]) {
        let is_repeat = self.named.iter().any(|(newer, _)| repeats(job, newer));
        if self.named.len() == NAMED_MAX {
            let Some(folded) = self.named.iter().rposition(|it| it.1).filter(|_| !is_repeat) else {
                return self.unnamed.extend(job.job.clone());
            };
            self.unnamed.extend(self.named.remove(folded).0.seen.job);
        }
        self.named.push((Record::complete(job.clone(), canonical), is_repeat));
    }

    /// The jobs to name, newest first. If the period has none, that is the last one before it.
    pub fn take_jobs(
        &mut self,
        question: &TimelineQuery<'_>,
        paths: &[String],
    ) -> Result<Vec<Record>, TimelineError> {
        if !self.named.is_empty() {
            return self.named.drain(..).map(|(job, _)| question.credit_parent(job)).collect();
        }
        let mut older = Vec::new();
        for path in paths.iter().take(SEARCHES_MAX) {
            older.extend(question.last_change(path, None)?);
        }
        Ok(Vec::from_iter(older.into_iter().max_by_key(|job| job.log.last())))
    }
}

/// Whether one user or schedule has done the same again. A deletion is never a repeat, because the
/// newer job does not show that a value was missing.
fn repeats(older: &Seen, newer: &Seen) -> bool {
    let schedule = |job: &Seen| job.reason.clone().filter(|_| job.mode == "scheduled");
    let paths = |job: &Seen| BTreeSet::from_iter(job.change.iter().map(|it| it.path.clone()));
    (&older.user, older.change.len()) == (&newer.user, newer.change.len())
        && schedule(older) == schedule(newer)
        && match older.change.is_empty() {
            true => (&older.name, &older.parameters) == (&newer.name, &newer.parameters),
            false => paths(older) == paths(newer),
        }
        && older.change.iter().all(|it| it.op != ChangeOp::Remove)
}

/// Whether the job has only written fields that the cluster keeps for itself.
fn is_note(job: &Seen, canonical: &[u8]) -> bool {
    job.change.iter().all(wording::is_internal)
        && (job.kind == Some(Kind::Act) || Record::read(canonical).is_automatic)
}

pub(super) fn creates(job: &Seen, entry: &str) -> bool {
    job.change.iter().any(|it| it.path == entry && it.old.is_none())
}

impl TimelineQuery<'_> {
    /// Adds the changes of what the subject `reads`, and of the entry of `owner`. That is the
    /// subject, or the thing that holds it.
    pub(super) fn add_candidates(
        &self,
        facts: &mut Facts,
        [subject, owner]: [&Subject; 2],
        reads: &[String],
    ) -> Result<(), TimelineError> {
        let entry = owner.entry();
        let mut paths = Vec::new();
        for path in entry.iter().chain(reads) {
            if !paths.contains(path) && !reads.iter().any(|it| it != path && covers(it, path)) {
                paths.push(path.clone());
            }
        }
        let parent = common_ancestor(paths.iter().map(String::as_str));
        if !self.sees_all || paths.is_empty() || self.source.parse_path(parent).is_none() {
            return Ok(());
        }
        let is_creation = |job: &Seen| entry.as_ref().is_some_and(|entry| creates(job, entry));
        let (mut candidates, mut read) = (Candidates::default(), &paths[..]);
        let changed_parts = if paths.len() <= SEARCHES_MAX { paths.clone() } else { Vec::new() };
        let filter = TimelineScanFilter {
            since: Some(self.start_time()),
            changed_parts,
            ..self.until_then()
        };
        self.source.scan_config_changes(parent, &filter, &mut |found| {
            let mut job = Seen::read(found.canonical);
            job.change =
                read.iter().flat_map(|it| narrow_changes_to_path(&job.change, it)).collect();
            let is_in_period =
                job.at() >= self.start_time() && self.until.is_none_or(|until| job.at() <= until);
            if is_in_period && !job.change.is_empty() && !is_note(&job, found.canonical) {
                candidates.add(&job, found.canonical);
            }
            // A thing reads nothing before it exists.
            if is_creation(&job) {
                read = entry.as_slice();
            }
            Continue(())
        })?;
        // The labels of a node decide which files it gets.
        let labels = entry.as_ref().filter(|_| *owner.kind != kinds::NODE);
        let labels = labels.map(|entry| format!("{entry}/labels"));
        let is_label = |it: &Change| labels.as_ref().is_some_and(|labels| covers(labels, &it.path));
        let lead = format!("Something that {} uses has changed:", subject.name);
        for job in candidates.take_jobs(self, &paths)? {
            facts.deeds.push(if is_creation(&job) || job.change.iter().all(is_label) {
                Deed::new(Rank::SetUp, job)
            } else if entry.as_ref().is_some_and(|it| subject != owner || !job.changes(it)) {
                Deed::new(Rank::Change, job).after(&lead)
            } else {
                Deed::new(Rank::Change, job)
            });
        }
        facts.unnamed = candidates.unnamed;
        Ok(())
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
