//! The parameter `about` of `what_happened`: a path, a node, a device, a database, a user or a job.

use super::database_timeline::is_job_on_database;
use super::file_timeline::is_job_on_file;
use super::reader::TimelineScanFilter;
use super::user_timeline;
use super::what_happened_context::TimelineQuery;
use crate::JobError;
use tiebeam_core::live_job::parse_job_id;
use tiebeam_core::path_lock::JobPathLock;
use tiebeam_core::{ConfigPath, Job};
use tiebeam_proto::canonical;
use tiebeam_proto::timeline::Seen;

/// The jobs that can delete an account.
const DELETING_JOBS: [&str; 3] = ["user_delete", "config_undo", "config_rollback"];

pub(super) enum HistoryTimelineSubject {
    Everything,
    Path(ConfigPath),
    Node(u32),
    Device(String),
    Database(String),
    File(String),
    User(String),
    Job(String),
}

impl HistoryTimelineSubject {
    pub fn from_params(question: &TimelineQuery<'_>) -> Result<HistoryTimelineSubject, JobError> {
        let Some(text) = question.run.str_param("about") else {
            return Ok(HistoryTimelineSubject::Everything);
        };
        let unknown = || JobError::failed(format!("there is no {text}"));
        match text.split_once(':') {
            Some(("user", name)) => Ok(HistoryTimelineSubject::User(name.to_owned())),
            Some(("device", name)) => Ok(HistoryTimelineSubject::Device(name.to_owned())),
            Some(("database", name)) => Ok(HistoryTimelineSubject::Database(name.to_owned())),
            Some(("file", path)) => Ok(HistoryTimelineSubject::File(path.to_owned())),
            Some(("job", id)) => Ok(HistoryTimelineSubject::Job(id.to_owned())),
            Some(("node", name)) => {
                resolve_node(question, name).map(HistoryTimelineSubject::Node).ok_or_else(|| {
                    JobError::failed(format!(
                        "{text} never was a member; node_list has the members"
                    ))
                })
            }
            Some(("path", at)) => {
                parse_non_root_path(at).map(HistoryTimelineSubject::Path).ok_or_else(unknown)
            }
            _ if parse_job_id(text).is_some() => Ok(HistoryTimelineSubject::Job(text.to_owned())),
            _ => HistoryTimelineSubject::infer_from_name(question, text),
        }
    }

    fn infer_from_name(
        question: &TimelineQuery<'_>,
        text: &str,
    ) -> Result<HistoryTimelineSubject, JobError> {
        let state = &question.state;
        // Do not reveal whether another user exists to a caller who may see only their own jobs.
        let may_know = text == question.viewer.user || question.viewer.sees_all;
        let is_user = may_know && state.user_entry_revision(text).is_some();
        let known_node =
            resolve_node(question, text).filter(|node| question.names.contains_key(node));
        let known_path = parse_non_root_path(text)
            .filter(|at| text.contains('/') || state.config.get(at).is_some());
        match (is_user, known_node, known_path) {
            (true, None, None) => Ok(HistoryTimelineSubject::User(text.to_owned())),
            (false, Some(node), None) => Ok(HistoryTimelineSubject::Node(node)),
            (false, None, Some(path)) => Ok(HistoryTimelineSubject::Path(path)),
            (false, None, None)
                if may_know && state.config.get_by_segments(&["devices", text]).is_some() =>
            {
                Ok(HistoryTimelineSubject::Device(text.to_owned()))
            }
            (false, None, None) if state.config.get_by_segments(&["databases", text]).is_some() => {
                Ok(HistoryTimelineSubject::Database(text.to_owned()))
            }
            (false, None, None) if may_know && is_former_user(question, text)? => {
                Ok(HistoryTimelineSubject::User(text.to_owned()))
            }
            (false, None, None) => Err(JobError::failed(format!(
                "{text} is no path, node, user or job. Give a path from its top, such as \
                 app/web/port. For something deleted, write user:{text}, node:{text} or path:{text}"
            ))),
            _ => Err(JobError::failed(format!(
                "{text} is several things: write user:{text}, node:{text} or path:{text}"
            ))),
        }
    }

    /// Whether an unfinished job is relevant to this subject. For most subjects, child jobs are
    /// left out and only their parent job matches.
    pub fn matches_job(&self, job: &Job) -> bool {
        let record = &job.record;
        let aim = job.direct_device_action();
        match self {
            HistoryTimelineSubject::Everything => record.part_of().is_none(),
            HistoryTimelineSubject::User(user) => {
                *record.user == **user && record.part_of().is_none()
            }
            HistoryTimelineSubject::Device(device) => {
                Seen::read(&canonical::of_sorted(record)).is_about_device(device)
            }
            HistoryTimelineSubject::Database(database) => {
                is_job_on_database(&Seen::read(&canonical::of_sorted(record)), database)
            }
            HistoryTimelineSubject::File(path) => {
                is_job_on_file(&Seen::read(&canonical::of_sorted(record)), path)
            }
            HistoryTimelineSubject::Node(node) => {
                aim.is_some_and(|aim| aim.member == Some(*node))
                    || aim.is_none() && record.commands.iter().any(|one| one.node == *node)
            }
            HistoryTimelineSubject::Path(path) => {
                let reader = JobPathLock::read(path.as_str());
                job.locks.iter().any(|lock| lock.conflicts_with(&reader))
            }
            HistoryTimelineSubject::Job(_) => false,
        }
    }
}

/// Resolves a node's name or id. The id of a former node is accepted too.
fn resolve_node(question: &TimelineQuery<'_>, name: &str) -> Option<u32> {
    let named = question.names.iter().find(|(_, own)| *own == name).map(|(node, _)| *node);
    let has_joined = |node: &u32| {
        question.names.contains_key(node) || question.state.incarnations.contains_key(node)
    };
    named.or_else(|| name.parse().ok().filter(has_joined))
}

fn parse_non_root_path(text: &str) -> Option<ConfigPath> {
    ConfigPath::parse(text).ok().filter(|path| !path.is_root())
}

fn is_former_user(question: &TimelineQuery<'_>, name: &str) -> Result<bool, JobError> {
    for job in DELETING_JOBS {
        let query = TimelineScanFilter { name: Some(job), ..TimelineScanFilter::default() };
        let changes_it = |record: &Seen| !user_timeline::account_changes(record, name).is_empty();
        if !question.newest_records(query, 1, changes_it)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}
