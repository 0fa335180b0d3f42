//! The filter of a search, and its match against index fields and block summaries.

use super::block_summary::BlockSummary;
use super::index_fields::{IndexFields, Subject};
use super::seal::term;
use super::search::PAGE_RECORDS_MAX;
use serde_json::Value;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, Outcome, RpcError, Stage};

/// Records of a page whose caller names no limit.
const PAGE_RECORDS: usize = 50;

/// The sorts of records that a search is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Subjects {
    /// Everything but events.
    #[default]
    Listed,
    /// Everything but full trees and reads that went well.
    Notable,
    /// Jobs that made a revision.
    Changes,
    /// Events with one of these words, and those whose word the index does not know.
    Events(&'static [&'static str]),
}

impl Subjects {
    fn admit(self, facts: &IndexFields) -> bool {
        match (self, facts.subject) {
            (Subjects::Listed, subject) => subject != Subject::Other,
            (Subjects::Notable, Subject::Other) => facts.may_be_event(),
            (Subjects::Notable, Subject::Tree) => false,
            (Subjects::Notable, _) => !(facts.is_read() && facts.outcome == Some(Outcome::Ok)),
            (Subjects::Changes, _) => facts.revision.is_some(),
            (Subjects::Events(words), _) => {
                facts.may_be_event() && may_be_one_of(words, facts.word())
            }
        }
    }
}

fn may_be_one_of(words: &[&str], word: &str) -> bool {
    word.is_empty() || words.contains(&word)
}

/// Whether a job of this name may act on a device or change its entry.
fn is_device_job(name: &str) -> bool {
    ["device_", "firmware_f", "vcenter_"].iter().any(|start| name.starts_with(start))
}

/// A search filter. An empty one matches everything that the caller may see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The job's name.
    pub name: Option<String>,
    pub user: Option<String>,
    /// The master that took it, or a node that one of its commands ran on.
    pub node: Option<u32>,
    pub outcome: Option<Outcome>,
    /// Its last stage.
    pub stage: Option<Stage>,
    /// It ended then or later.
    pub since: Option<Time>,
    /// It ended then or before.
    pub until: Option<Time>,
    /// The revision it made.
    pub revision: Option<u64>,
    /// Its id; finds its addenda too.
    pub job: Option<String>,
    /// A device. The indexes know none, so this only keeps the jobs that change or act on any
    /// device; the caller reads their records.
    pub device: Option<String>,
    /// The id of a job whose child jobs are wanted. The indexes know none; the caller reads the
    /// records.
    pub whole: Option<String>,
    /// The kinds of jobs that are wanted; all records if there is none.
    pub kinds: Vec<tiebeam_proto::Kind>,
    /// A word in it: refused, it comes with a later version.
    pub text: Option<String>,
    /// The sorts of records.
    pub subjects: Subjects,
    /// The lowest record that is looked at.
    pub first_record: u64,
    /// The first job of the caller's account, if the caller sees only own jobs.
    pub first_own_job: u64,
}

/// A filter with the place and size of the page, as `job_history` takes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    pub filter: Filter,
    /// The cursor from the previous page.
    pub cursor: Option<String>,
    /// Records of the page, 1 to [`PAGE_RECORDS_MAX`].
    pub limit: usize,
}

impl Request {
    /// Reads the argument of `job_history`: an object, or nothing.
    ///
    /// # Errors
    /// `invalid_arguments` that names the key; for `text`, that it is not in this version.
    pub fn read(argument: &Value) -> Result<Request, RpcError> {
        let mut request = Request { limit: PAGE_RECORDS, ..Request::default() };
        let filter = match argument {
            Value::Null => return Ok(request),
            Value::Object(filter) => filter,
            _ => return Err(wrong("filter", "an object")),
        };
        for (key, value) in filter {
            if !value.is_null() {
                request.set(key, value)?;
            }
        }
        Ok(request)
    }

    fn set(&mut self, key: &str, value: &Value) -> Result<(), RpcError> {
        let filter = &mut self.filter;
        let text = || value.as_str().map(str::to_owned).ok_or_else(|| wrong(key, "a string"));
        let time = || value.as_str().and_then(Time::parse).ok_or_else(|| wrong(key, "RFC 3339"));
        let number = || {
            let digits = value.as_str().and_then(|digits| digits.parse().ok());
            value.as_u64().or(digits).ok_or_else(|| wrong(key, "an integer"))
        };
        match key {
            "name" => filter.name = Some(text()?),
            "user" => filter.user = Some(text()?),
            "job" => filter.job = Some(text()?),
            "device" => filter.device = Some(text()?),
            "whole" => filter.whole = Some(text()?),
            "kind" => {
                let list = if value.is_array() {
                    value.clone()
                } else {
                    Value::Array(vec![value.clone()])
                };
                filter.kinds =
                    serde_json::from_value(list).map_err(|_| wrong(key, "read, modify or act"))?;
            }
            "node" => {
                let node = u32::try_from(number()?).map_err(|_| wrong(key, "a node id"))?;
                filter.node = Some(node);
            }
            "outcome" => {
                let word = Outcome::ALL.into_iter().find(|word| value == word.name());
                filter.outcome = Some(word.ok_or_else(|| wrong(key, "an outcome"))?);
            }
            "stage" => {
                let stage = serde_json::from_value(value.clone());
                filter.stage = Some(stage.map_err(|_| wrong(key, "a stage"))?);
            }
            "since" => filter.since = Some(time()?),
            "until" => filter.until = Some(time()?),
            "revision" => filter.revision = Some(number()?),
            "text" => return Err(RpcError::not_in_this_version("text")),
            "cursor" => self.cursor = Some(text()?),
            "limit" => {
                let limit = usize::try_from(number()?).unwrap_or(usize::MAX);
                if limit == 0 || limit > PAGE_RECORDS_MAX {
                    return Err(wrong(key, "1 to 1000"));
                }
                self.limit = limit;
            }
            _ => {
                let shown: String = key.chars().filter(|c| !c.is_control()).take(64).collect();
                let error = format!("`{shown}` is not a key of the filter");
                return Err(RpcError::new(ErrorCode::InvalidArguments, error).field(shown).hint(
                    "name, user, node, device, outcome, stage, since, until, revision, job, \
                     kind, whole, cursor, limit",
                ));
            }
        }
        Ok(())
    }
}

fn wrong(key: &str, form: &str) -> RpcError {
    let message = format!("`{key}` has not the right form");
    RpcError::new(ErrorCode::InvalidArguments, message).field(key).hint(format!("expected: {form}"))
}

impl Filter {
    pub(super) fn admits(&self, facts: &IndexFields, visible_to: Option<&str>) -> bool {
        let own = |user: &str| {
            facts.user == user && facts.job().is_some_and(|id| id.sequence >= self.first_own_job)
        };
        visible_to.is_none_or(own)
            && self.subjects.admit(facts)
            && self.name.as_ref().is_none_or(|name| *name == facts.name && facts.job().is_some())
            && self.user.as_ref().is_none_or(|user| *user == facts.user)
            && (self.device.is_none() || is_device_job(&facts.name) && !facts.is_read())
            && (self.kinds.is_empty()
                || facts.job().and(facts.kind).is_some_and(|kind| self.kinds.contains(&kind)))
            && self.node.is_none_or(|node| facts.nodes.contains(&node))
            && self.outcome.is_none_or(|outcome| facts.outcome == Some(outcome))
            && self.stage.is_none_or(|stage| facts.stage() == Some(stage))
            && self.since.is_none_or(|since| facts.ended_by_master() >= since.0)
            && self.until.is_none_or(|until| facts.ended_by_master() <= until.0)
            && self.revision.is_none_or(|revision| facts.revision == Some(revision))
    }

    pub(super) fn may_hold(&self, (earliest, latest): (i64, i64)) -> bool {
        self.since.is_none_or(|since| latest >= since.0)
            && self.until.is_none_or(|until| earliest <= until.0)
    }

    pub(super) fn may_be_in(&self, outline: &BlockSummary<'_>, visible_to: Option<&str>) -> bool {
        let user = |user: &str| outline.users.contains(&user);
        let has_events = match self.subjects {
            Subjects::Events(words) => outline.names.iter().any(|word| may_be_one_of(words, word)),
            _ => true,
        };
        self.may_hold(outline.times)
            && has_events
            && self.name.as_ref().is_none_or(|name| outline.names.contains(&name.as_str()))
            && self.user.as_ref().is_none_or(|name| user(name))
            && (self.device.is_none() || outline.names.iter().any(|n| is_device_job(n)))
            && visible_to.is_none_or(user)
            && self.node.is_none_or(|node| outline.nodes.iter().any(|set| set.contains(&node)))
    }

    pub(super) fn terms(&self, visible_to: Option<&str>) -> Vec<Vec<u8>> {
        let text = |field: u8, text: Option<&str>| text.map(|text| term(field, text.as_bytes()));
        let node = self.node.map(|node| term(b'd', &node.to_be_bytes()));
        let outcome = text(b'o', self.outcome.map(Outcome::name));
        let name = text(b'n', self.name.as_deref());
        let user = text(b'u', self.user.as_deref());
        [node, name, user, text(b'u', visible_to), outcome].into_iter().flatten().collect()
    }
}
