//! Finds the subject that the parameter `about` means.

use super::kinds;
use super::query::TimelineQuery;
use super::record::Record;
use super::source::{TimelineError, TimelineScanFilter};
use super::subject::Subject;
use super::{lock_timeline, user_timeline};
use crate::index_fields::JobId;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{Seen, narrow_changes_to_path};

/// The number of records in which deleted namesakes are looked for.
const LOOK_BACK: usize = 5_000;
/// The jobs that can delete an account.
const DELETING_JOBS: [&str; 3] = ["user_delete", "config_undo", "config_rollback"];

impl Subject {
    /// Reads `KIND:NAME` or a bare name.
    ///
    /// # Errors
    /// The name is unknown or ambiguous, or the records cannot be read.
    pub fn parse(question: &TimelineQuery<'_>, text: &str) -> Result<Subject, TimelineError> {
        if let Some((prefix, name)) = text.split_once(':')
            && let Some(kind) = kinds::ALL.iter().find(|kind| kind.name == prefix)
        {
            return match prefix {
                "path" => path_subject(question, name)
                    .ok_or_else(|| TimelineError(format!("there is no {text}"))),
                "node" => {
                    let node = node_id(question, name)?.map(|id| Subject::new(kind, id));
                    let node = node.map_or_else(|| former_node(question, name), |it| Ok(Some(it)));
                    let unknown = format!("{text} never was a member; node_list has the members");
                    node?.ok_or(TimelineError(unknown))
                }
                "template" if is_only_on_servers(question, name)? => {
                    Ok(Subject::new(&kinds::SERVER, name))
                }
                _ => Ok(Subject::new(kind, name)),
            };
        }
        let preferred = preferred(question, text)?;
        if let Some(subject) = &preferred
            && (*subject.kind == kinds::JOB || is_inner_path(subject))
        {
            let schema = Subject::new(&kinds::SCHEMA, text);
            let entry = schema.entry().unwrap_or_default();
            let is_gone = text.contains('/') && question.value(text)?.is_none();
            let has_schema = question.value(&entry)?.is_some()
                || is_gone
                    && question
                        .last_change(&entry, question.since.or(Some(question.default_since)))?
                        .is_some();
            let namesakes = Vec::from_iter(has_schema.then_some(schema));
            return Ok(Subject { namesakes, ..subject.clone() });
        }
        let mut namesakes = present(question, text)?;
        let subject = match preferred {
            Some(subject) if *subject.kind != kinds::PATH || !text.contains('/') => subject,
            outer_path => match namesakes.first() {
                Some(first) => first.clone(),
                None => match former(question, text)? {
                    None if lock_timeline::is_known(question, text)? => {
                        Subject::new(&kinds::LOCK, text)
                    }
                    former => former.or(outer_path).ok_or_else(|| unknown(text))?,
                },
            },
        };
        // A thing that exists needs no search of the whole history for deleted namesakes.
        let since = namesakes.contains(&subject).then(|| question.start_time());
        for other in recently_changed(question, text, since)? {
            if !namesakes.contains(&other) {
                namesakes.push(other);
            }
        }
        namesakes.retain(|other| *other != subject);
        Ok(Subject { namesakes, ..subject })
    }
}

fn unknown(text: &str) -> TimelineError {
    TimelineError(format!(
        "{text} is not a path, node, user, job or other name. Give a path from its top, such as \
         app/web/port. For something deleted long ago, write its kind first: user:{text}, \
         template:{text} or path:{text}"
    ))
}

/// The meaning of a bare name that wins over its namesakes of other kinds.
fn preferred(question: &TimelineQuery<'_>, text: &str) -> Result<Option<Subject>, TimelineError> {
    let of = |kind| Some(Subject::new(kind, text));
    if JobId::parse(text).is_some() {
        return Ok(of(&kinds::JOB));
    }
    let source = question.source;
    // Do not reveal whether another user exists to a caller who may see only their own jobs.
    let may_know = text == question.user || question.sees_all;
    let is_user = may_know && source.is_user(text)?;
    let node = node_id(question, text)?.filter(|node| question.names.contains_key(node));
    let path = match path_subject(question, text) {
        Some(path) if text.contains('/') || source.has_path(&path.name)? => Some(path),
        _ => None,
    };
    let is_entry_of = |section: &str| source.has_path(&format!("{section}/{text}"));
    Ok(match (is_user, node, path) {
        (true, None, None) => of(&kinds::USER),
        (false, Some(node), None) => Some(Subject::new(&kinds::NODE, node)),
        (false, None, Some(path)) => Some(path),
        (false, None, None) if may_know && is_entry_of("devices")? => of(&kinds::DEVICE),
        (false, None, None) if is_entry_of("databases")? => of(&kinds::DATABASE),
        (false, None, None) if may_know && is_former_user(question, text)? => of(&kinds::USER),
        (false, None, None) => None,
        _ => {
            return Err(TimelineError(format!(
                "{text} is several things: write user:{text}, node:{text} or path:{text}"
            )));
        }
    })
}

/// Resolves a node's name or id. The id of a former node is accepted too.
fn node_id(question: &TimelineQuery<'_>, name: &str) -> Result<Option<u32>, TimelineError> {
    if let Some((node, _)) = question.names.iter().find(|(_, own)| *own == name) {
        return Ok(Some(*node));
    }
    let Ok(node) = name.parse() else { return Ok(None) };
    let has_joined = question.names.contains_key(&node) || question.source.has_been_member(node)?;
    Ok(has_joined.then_some(node))
}

fn path_subject(question: &TimelineQuery<'_>, text: &str) -> Option<Subject> {
    let path = question.source.parse_path(text).filter(|path| !path.is_empty())?;
    Some(Subject::new(&kinds::PATH, path))
}

fn is_former_user(question: &TimelineQuery<'_>, name: &str) -> Result<bool, TimelineError> {
    for job in DELETING_JOBS {
        let query = TimelineScanFilter { name: Some(job.into()), ..TimelineScanFilter::default() };
        let changes_it = |record: &Seen| !user_timeline::account_changes(record, name).is_empty();
        if !question.newest_records(query, 1, changes_it)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Any text with a slash reads as a path. Only one within a section can ever have had a value.
fn is_inner_path(subject: &Subject) -> bool {
    *subject.kind == kinds::PATH && subject.name.contains('/') && is_in_section(&subject.name)
}

pub(super) fn is_in_section(path: &str) -> bool {
    let mut sections = kinds::ALL.iter().map(|kind| kind.section).chain(kinds::PLAIN_SECTIONS);
    sections.any(|section| section.split('/').next() == path.split('/').next())
}

fn candidates(name: &str) -> impl Iterator<Item = Subject> {
    kinds::ALL.iter().map(move |kind| Subject::new(kind, name))
}

fn is_only_on_servers(question: &TimelineQuery<'_>, name: &str) -> Result<bool, TimelineError> {
    let entry = Subject::new(&kinds::TEMPLATE, name).entry().unwrap_or_default();
    Ok(!question.paths_read_by_servers(name).is_empty() && question.value(&entry)?.is_none())
}

/// The things of this name whose entries the newest records have changed. They may be gone by now.
fn recently_changed(
    question: &TimelineQuery<'_>,
    name: &str,
    since: Option<Time>,
) -> Result<Vec<Subject>, TimelineError> {
    let mut found = Vec::new();
    let filter = TimelineScanFilter { since, ..question.until_then() };
    let any = Subject::new(&kinds::PATH, name);
    question.search_among(LOOK_BACK, filter, any.needle(), 1, |record| {
        found
            .extend(candidates(name).filter(|it| it.entry().is_some_and(|it| record.changes(&it))));
        false
    })?;
    Ok(found)
}

fn present(question: &TimelineQuery<'_>, name: &str) -> Result<Vec<Subject>, TimelineError> {
    let mut found = Vec::new();
    for subject in candidates(name) {
        let exists = match subject.entry() {
            Some(entry) => question.value(&entry)?.is_some(),
            None if *subject.kind == kinds::SERVER => {
                !question.paths_read_by_servers(name).is_empty()
            }
            None => question.last_lifecycle_job(&subject)?.is_some(),
        };
        if exists && !found.contains(&subject) {
            found.push(subject);
        }
    }
    for kind in kinds::ALL {
        let Some(field) = kind.aliases else { continue };
        let section = question.value(kind.section)?.unwrap_or_default();
        for (owner, entry) in section.as_object().into_iter().flatten() {
            let short = name.strip_prefix(&format!("{owner}_")).unwrap_or(name);
            let mut aliases = entry[field].as_object().into_iter().flat_map(|all| all.keys());
            found.extend(aliases.find_map(|alias| {
                let mut nodes = question.names.iter().filter(|_| alias.contains("{node}"));
                let node = nodes.find(|it| alias.replace("{node}", it.1) == name).map(|it| *it.0);
                let is_it = alias == name || alias == short || node.is_some();
                is_it.then(|| Subject { node, ..Subject::new(kind, owner) })
            }));
        }
    }
    Ok(found)
}

/// Finds a deleted thing by the newest record that changed it. Callers who may not see the whole
/// configuration find their own things in this way, too.
fn former(question: &TimelineQuery<'_>, name: &str) -> Result<Option<Subject>, TimelineError> {
    let changed = |record: &Record| {
        let is_known = |it: String| record.changes(&it) || record.cause.uses.contains_key(&it);
        candidates(name).find(|subject| subject.entry().is_some_and(is_known))
    };
    let any = Subject::new(&kinds::PATH, name);
    let found =
        question.search(question.until_then(), any.needle(), 1, |it| changed(it).is_some())?;
    found.first().and_then(changed).map_or_else(|| former_node(question, name), |it| Ok(Some(it)))
}

fn former_node(question: &TimelineQuery<'_>, name: &str) -> Result<Option<Subject>, TimelineError> {
    let removed = |record: &Record| {
        let changes = narrow_changes_to_path(&record.change, "nodes");
        let change =
            changes.iter().find(|it| it.old.as_ref().is_some_and(|old| old["name"] == name))?;
        Some(Subject::new(&kinds::NODE, change.path.strip_prefix("nodes/")?))
    };
    let found = question.search(question.until_then(), name, 1, |it| removed(it).is_some())?;
    Ok(found.first().and_then(removed))
}
