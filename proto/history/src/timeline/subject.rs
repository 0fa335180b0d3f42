//! A named thing, the records that concern it, and the paths that it depends on.

use super::kinds::{self, Kind};
use super::query::TimelineQuery;
use super::record::{Record, has_word, name_in};
use super::source::TimelineError;
use crate::search_filter::SkippedValueJobs;
use serde_json::{Map, Value};
use std::fmt;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::path::{escape, unescape};
use tiebeam_proto::timeline::Names;

/// A job on thousands of devices must not make an answer look up each.
const LOOKUPS_MAX: usize = 50;

#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub struct Subject {
    pub kind: &'static Kind,
    /// A node has its id here.
    pub name: String,
    /// The node whose copy of a template's file was asked about.
    pub node: Option<u32>,
    /// The other things that have the bare name that was asked for.
    pub(super) namesakes: Vec<Subject>,
}

impl fmt::Display for Subject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.kind.name, self.name)
    }
}

impl Subject {
    pub(super) fn new(kind: &'static Kind, name: impl ToString) -> Subject {
        let name = name.to_string();
        let bucket = name.trim_end_matches('/');
        if *kind == kinds::FILE && !bucket.contains('/') {
            return Subject::new(&kinds::BUCKET, bucket);
        }
        Subject { kind, name, node: None, namesakes: Vec::new() }
    }

    /// The path of its entry in the configuration.
    pub fn entry(&self) -> Option<String> {
        let key = if *self.kind == kinds::SETTING {
            self.name.replace('.', "/")
        } else {
            escape(&self.name).into_owned()
        };
        let section = Some(self.kind.section).filter(|it| !it.is_empty() && !key.is_empty())?;
        Some(format!("{section}/{key}"))
    }

    /// The thing whose entry has this path, and the fields within that entry.
    pub(super) fn owner_of(path: &str) -> Option<(Subject, Vec<String>)> {
        let (kind, rest) = kinds::ALL
            .iter()
            .find_map(|kind| Some((*kind, path.strip_prefix(kind.section)?.strip_prefix('/')?)))?;
        if *kind == kinds::SETTING {
            return Some((Subject::new(kind, rest.replace('/', ".")), Vec::new()));
        }
        let mut names = rest.split('/').map(|it| unescape(it).into_owned());
        Some((Subject::new(kind, names.next()?), names.collect()))
    }

    /// Whether jobs act on the thing itself, and not only on its entry.
    pub(super) fn has_actions(&self) -> bool {
        [&kinds::DEVICE, &kinds::DATABASE].contains(&self.kind)
    }

    pub(super) fn unrelated_value_jobs(&self) -> SkippedValueJobs {
        match self.has_actions() {
            true => SkippedValueJobs::All,
            false if *self.kind == kinds::USER => SkippedValueJobs::OfOthersThan(self.name.clone()),
            false => SkippedValueJobs::None,
        }
    }

    pub(super) fn title(&self, names: &Names) -> String {
        let backup = self.name.strip_prefix(kinds::BACKUP_PREFIX).and_then(|it| it.split_once(':'));
        if let Some((database, name)) = backup.filter(|_| *self.kind == kinds::SCHEDULE) {
            return format!("the backup schedule {name} of {database}");
        }
        let node = self.name.parse().ok().filter(|_| *self.kind == kinds::NODE);
        let name = node.and_then(|id| names.get(&id)).unwrap_or(&self.name);
        format!("the {} {name}", self.kind.name.replace('_', " "))
    }

    /// A text that the JSON of every record about it contains. Other records need no parsing.
    pub(super) fn needle(&self) -> &str {
        let is_token = *self.kind == kinds::TOKEN;
        let name = self.name.split_once('/').filter(|_| is_token).map_or(&*self.name, |it| it.1);
        name.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c)).next().unwrap_or_default()
    }

    /// Whether the record with this canonical JSON concerns the subject.
    pub fn is_in(&self, canonical: &[u8]) -> bool {
        memchr::memmem::find(canonical, self.needle().as_bytes()).is_some()
            && self.is_concerned(&Record::read(canonical))
    }

    pub(super) fn is_concerned(&self, record: &Record) -> bool {
        (self.kind.concerns)(record, &self.name)
            || self
                .entry()
                .is_some_and(|it| record.changes(&it) || record.cause.uses.contains_key(&it))
            || named_by(record, self.kind).contains(&self.name)
            || record.problem_subject() == Some((self.kind.name, &self.name))
    }

    /// Whether the text of a problem names the subject. A plain word needs its kind before it.
    pub fn is_named_in(&self, problem: &str) -> bool {
        let name = &self.name;
        let is_distinct =
            name.contains(char::is_alphabetic) && !name.chars().all(char::is_alphabetic);
        has_word(problem, &format!("{} {name}", self.kind.name))
            || problem.starts_with(&format!("{name}:"))
            || is_distinct && has_word(problem, name)
    }
}

fn names_at(fields: &Map<String, Value>, keys: &[&str]) -> Vec<String> {
    let values = keys.iter().filter_map(|key| fields.get(*key));
    values.flat_map(one_or_many).filter_map(name_in).collect()
}

/// The things of one kind that a job's parameters name.
fn named_by(job: &Record, kind: &Kind) -> Vec<String> {
    let params = job.parameters.keys().map(String::as_str);
    names_at(&job.parameters, &Vec::from_iter(params.filter(|it| kind.is_named_by(&job.name, it))))
}

pub(super) fn subjects_of(job: &Record) -> Vec<Subject> {
    let of_kind = |kind: &&'static Kind| {
        Vec::from_iter(named_by(job, kind).into_iter().map(|name| Subject::new(kind, name)))
    };
    kinds::ALL.iter().flat_map(of_kind).collect()
}

fn add_references(entry: &Value, found: &mut Vec<Subject>) {
    let Some(fields) = entry.as_object() else { return };
    for kind in kinds::ALL {
        found.extend(names_at(fields, kind.keys).into_iter().map(|name| Subject::new(kind, name)));
    }
    // The keys of these fields are the user's own, and refer to nothing.
    let nested =
        fields.iter().filter(|(key, _)| !["labels", "files", "jobs"].contains(&key.as_str()));
    nested.for_each(|(_, value)| add_references(value, found));
}

/// The entries of these subjects, and all that they refer to today, directly or not.
pub(super) fn dependencies(
    question: &TimelineQuery<'_>,
    mut open: Vec<Subject>,
) -> Result<Vec<String>, TimelineError> {
    let mut paths = Vec::new();
    open.truncate(LOOKUPS_MAX);
    while let Some(subject) = open.pop() {
        let Some(path) = subject.entry().filter(|path| !paths.contains(path)) else { continue };
        if let Some(entry) = question.value(&path)? {
            add_references(&entry, &mut open);
            for used in (subject.kind.uses)(&entry) {
                let kind = kinds::ALL.iter().find_map(|kind| {
                    Some(Subject::new(kind, used.strip_prefix(kind.section)?.strip_prefix('/')?))
                });
                match kind {
                    Some(other) => open.push(other),
                    None => paths.push(used),
                }
            }
        }
        paths.push(path);
    }
    Ok(paths)
}
