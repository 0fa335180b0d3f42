//! The released subjects. A bare name that they resolve keeps its meaning for [`Subject`].

use super::kinds::{self, is_job_on_file};
use super::query::TimelineQuery;
use super::source::{TimelineError, TimelineScanFilter};
use super::subject::Subject;
use super::user_timeline;
use crate::index_fields::JobId;
use tiebeam_proto::timeline::Seen;

/// The jobs that can delete an account.
const DELETING_JOBS: [&str; 3] = ["user_delete", "config_undo", "config_rollback"];

pub enum HistoryTimelineSubject {
    Everything,
    Path(String),
    Node(u32),
    Device(String),
    Database(String),
    File(String),
    User(String),
    Job(String),
}

/// Marks the error for a name with several meanings. The released `TimelineError` has only a text.
pub(super) const IS_AMBIGUOUS: &str = "is several things";

impl HistoryTimelineSubject {
    /// Reads the parameter `about`.
    ///
    /// # Errors
    /// The name is unknown or ambiguous, or the records cannot be read.
    pub fn parse(
        question: &TimelineQuery<'_>,
        about: Option<&str>,
    ) -> Result<HistoryTimelineSubject, TimelineError> {
        let Some(text) = about else {
            return Ok(HistoryTimelineSubject::Everything);
        };
        let unknown = || TimelineError(format!("there is no {text}"));
        match text.split_once(':') {
            Some(("user", name)) => Ok(HistoryTimelineSubject::User(name.to_owned())),
            Some(("device", name)) => Ok(HistoryTimelineSubject::Device(name.to_owned())),
            Some(("database", name)) => Ok(HistoryTimelineSubject::Database(name.to_owned())),
            Some(("file", path)) => Ok(HistoryTimelineSubject::File(path.to_owned())),
            Some(("job", id)) => Ok(HistoryTimelineSubject::Job(id.to_owned())),
            Some(("node", name)) => {
                resolve_node(question, name)?.map(HistoryTimelineSubject::Node).ok_or_else(|| {
                    TimelineError(format!("{text} never was a member; node_list has the members"))
                })
            }
            Some(("path", at)) => parse_non_root_path(question, at)
                .map(HistoryTimelineSubject::Path)
                .ok_or_else(unknown),
            _ if JobId::parse(text).is_some() => Ok(HistoryTimelineSubject::Job(text.to_owned())),
            _ => HistoryTimelineSubject::infer_from_name(question, text),
        }
    }

    fn infer_from_name(
        question: &TimelineQuery<'_>,
        text: &str,
    ) -> Result<HistoryTimelineSubject, TimelineError> {
        let source = question.source;
        // Do not reveal whether another user exists to a caller who may see only their own jobs.
        let may_know = text == question.user || question.sees_all;
        let is_user = may_know && source.is_user(text)?;
        let known_node =
            resolve_node(question, text)?.filter(|node| question.names.contains_key(node));
        let known_path = match parse_non_root_path(question, text) {
            Some(path) if text.contains('/') || source.has_path(&path)? => Some(path),
            _ => None,
        };
        let is_in_section = |section: &str| source.has_path(&format!("{section}/{text}"));
        match (is_user, known_node, known_path) {
            (true, None, None) => Ok(HistoryTimelineSubject::User(text.to_owned())),
            (false, Some(node), None) => Ok(HistoryTimelineSubject::Node(node)),
            (false, None, Some(path)) => Ok(HistoryTimelineSubject::Path(path)),
            (false, None, None) if may_know && is_in_section("devices")? => {
                Ok(HistoryTimelineSubject::Device(text.to_owned()))
            }
            (false, None, None) if is_in_section("databases")? => {
                Ok(HistoryTimelineSubject::Database(text.to_owned()))
            }
            (false, None, None) if may_know && is_former_user(question, text)? => {
                Ok(HistoryTimelineSubject::User(text.to_owned()))
            }
            (false, None, None) => Err(TimelineError(format!(
                "{text} is not a path, node, user, job or other name. Give a path from its top, \
                 such as app/web/port. For something deleted long ago, write its kind first: \
                 user:{text}, template:{text} or path:{text}"
            ))),
            _ => Err(TimelineError(format!(
                "{text} {IS_AMBIGUOUS}: write user:{text}, node:{text} or path:{text}"
            ))),
        }
    }

    pub(super) fn to_subject(&self) -> Option<Subject> {
        Some(match self {
            Self::Everything => return None,
            Self::Path(path) => Subject::new(&kinds::PATH, path),
            Self::Node(id) => Subject::new(&kinds::NODE, id),
            Self::Device(name) => Subject::new(&kinds::DEVICE, name),
            Self::Database(name) => Subject::new(&kinds::DATABASE, name),
            Self::File(path) => Subject::new(&kinds::FILE, path),
            Self::User(name) => Subject::new(&kinds::USER, name),
            Self::Job(id) => Subject::new(&kinds::JOB, id),
        })
    }

    /// Returns `None` for a kind that this type does not have.
    pub fn from_subject(subject: Option<&Subject>) -> Option<Self> {
        let Some(subject) = subject else { return Some(Self::Everything) };
        let name = subject.name.clone();
        Some(match subject.kind.name {
            "path" => Self::Path(name),
            "node" => Self::Node(name.parse().ok()?),
            "device" => Self::Device(name),
            "database" => Self::Database(name),
            "file" | "bucket" => Self::File(name),
            "user" => Self::User(name),
            "job" => Self::Job(name),
            _ => return None,
        })
    }

    /// Whether a job is about this device, database or file. It is false for other subjects.
    pub fn is_target_of(&self, job: &Seen) -> bool {
        match self {
            HistoryTimelineSubject::Device(device) => job.is_about_device(device),
            HistoryTimelineSubject::Database(database) => {
                job.name != "db_set"
                    && job.parameters.get("db_name").is_some_and(|own| own == database)
            }
            HistoryTimelineSubject::File(path) => is_job_on_file(job, path),
            _ => false,
        }
    }
}

/// Resolves a node's name or id. The id of a former node is accepted too.
fn resolve_node(question: &TimelineQuery<'_>, name: &str) -> Result<Option<u32>, TimelineError> {
    if let Some((node, _)) = question.names.iter().find(|(_, own)| *own == name) {
        return Ok(Some(*node));
    }
    let Ok(node) = name.parse() else { return Ok(None) };
    let has_joined = question.names.contains_key(&node) || question.source.has_been_member(node)?;
    Ok(has_joined.then_some(node))
}

fn parse_non_root_path(question: &TimelineQuery<'_>, text: &str) -> Option<String> {
    question.source.parse_path(text).filter(|path| !path.is_empty())
}

fn is_former_user(question: &TimelineQuery<'_>, name: &str) -> Result<bool, TimelineError> {
    for job in DELETING_JOBS {
        let query = TimelineScanFilter { name: Some(job), ..TimelineScanFilter::default() };
        let changes_it = |record: &Seen| !user_timeline::account_changes(record, name).is_empty();
        if !question.newest_records(query, 1, changes_it)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}
