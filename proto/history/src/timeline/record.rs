//! A record with the members that only an answer needs, and that a scan of [`Seen`] skips.

use crate::cause::Cause;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Deref;
use tiebeam_proto::record::{RequestFacts, written_path};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{Seen, narrow_change_to_path};
use tiebeam_proto::{Kind, Outcome};

/// The items of a changed list that are looked for in an error.
const ITEMS_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    pub seen: Seen,
    pub cause: Cause,
    pub parent: Option<String>,
    /// Whether the daemon has started the job.
    pub is_automatic: bool,
    /// When the job had its locks, and began its work.
    pub begun: Option<Time>,
    pub permit: Option<String>,
    pub approver: Option<String>,
    pub output: Value,
    pub warnings: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Members {
    request: RequestFacts,
    right: String,
    stages: StageMembers,
    result: ResultMembers,
    token: Option<String>,
    path: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResultMembers {
    result_output: Value,
    result_warnings: Vec<String>,
    result_plan: Option<PlanMembers>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StageMembers {
    scheduled: Option<Time>,
}

#[derive(Deserialize)]
struct PlanMembers {
    approved_by: Option<String>,
}

impl Deref for Record {
    type Target = Seen;

    fn deref(&self) -> &Seen {
        &self.seen
    }
}

impl Record {
    pub fn read(canonical: &[u8]) -> Record {
        Record::complete(Seen::read(canonical), canonical)
    }

    /// Adds an access record's path and token to its `object`, so that its row has them.
    pub fn complete(mut seen: Seen, canonical: &[u8]) -> Record {
        let Members { request, right, stages, result, token, path } =
            serde_json::from_slice(canonical).unwrap_or_default();
        if let Some(object) = &mut seen.object {
            object.extend(path.map(|path| format!(" {path}")));
            object.extend(token.as_ref().map(|name| format!(" (token {name})")));
        }
        // A sentence names only the first changes, and these say the least.
        seen.change.sort_by_key(|it| {
            ["/sha256", "/bytes", "/file"].iter().any(|end| it.path.ends_with(end))
        });
        let mut cause = Cause::read(&request.headers);
        cause.token = cause.token.or(token);
        Record {
            seen,
            cause,
            parent: request.part_of().map(|(job, _)| job.to_owned()),
            is_automatic: request.is_internal() && !request.peer.starts_with("offline:"),
            begun: stages.scheduled,
            permit: right.strip_prefix("permit ").map(str::to_owned),
            approver: result.result_plan.and_then(|plan| plan.approved_by),
            output: result.result_output,
            warnings: result.result_warnings,
        }
    }

    pub fn id(&self) -> &str {
        self.job.as_deref().unwrap_or_default()
    }

    pub fn param(&self, name: &str) -> Option<&str> {
        self.parameters.get(name)?.as_str()
    }

    /// The paths that the call has named.
    pub fn named_paths(&self) -> Vec<&str> {
        let mut paths = Vec::from_iter(self.param("path"));
        if ["config_change", "config_move", "config_promote"].contains(&&*self.name) {
            // Its parameters may be hidden as a secret.
            paths.extend(self.scheduling.locks.iter().filter_map(|it| written_path(it)));
        }
        paths
    }

    pub fn start(&self) -> Time {
        self.begun.unwrap_or(self.at())
    }

    /// A person's refused call has changed nothing, and that person has seen why.
    pub fn is_notable_failure(&self) -> bool {
        let has_acted = self.kind == Some(Kind::Act) && self.outcome != Some(Outcome::Declined);
        self.is_run()
            && self.has_failed()
            && (has_acted || self.mode == "scheduled" || !self.cause.uses.is_empty())
    }

    /// A backup has no effect on its database.
    pub fn is_action(&self) -> bool {
        self.had_effect() && !self.name.starts_with("db_backup_")
    }

    /// Whether the daemon has started the job, and not for a schedule.
    pub fn is_reaction(&self) -> bool {
        self.is_automatic && self.mode != "scheduled"
    }

    pub fn is_ok(&self) -> bool {
        self.outcome == Some(Outcome::Ok)
    }

    pub fn has_failed(&self) -> bool {
        self.outcome.is_some() && !self.is_ok()
    }

    /// Whether this is a job that did something, or tried to.
    pub fn is_run(&self) -> bool {
        let is_question = self.kind == Some(Kind::Read) && self.cause.uses.is_empty();
        self.job.is_some() && self.mode != "dry_run" && !is_question
    }

    /// Whether the job only notes a step of another job.
    pub fn is_bookkeeping(&self) -> bool {
        self.is_automatic
            && self.is_ok()
            && ["db_set", "device_return", "device_claim"].contains(&&*self.name)
    }

    /// Whether the job is a deletion of a file that was gone already.
    pub fn found_nothing(&self) -> bool {
        self.name == "file_delete" && self.output["deleted"] == false
    }

    /// The permits that an applied definition has `issued` or `revoked`, each with that word.
    pub fn applied_permits(&self) -> impl Iterator<Item = (&'static str, &Value)> {
        let verbs = ["issued", "revoked"].into_iter().filter(|_| self.name == super::kinds::APPLY);
        verbs.flat_map(|verb| {
            self.output[verb].as_array().into_iter().flatten().map(move |permit| (verb, permit))
        })
    }

    pub fn changes(&self, path: &str) -> bool {
        self.change.iter().any(|change| narrow_change_to_path(change, path).is_some())
    }

    pub fn is_same_failure(&self, other: &Seen) -> bool {
        self.has_failed()
            && (&self.name, self.outcome, &self.parameters)
                == (&other.name, other.outcome, &other.parameters)
            && if self.is_rollout() {
                error_words(self) == error_words(other)
            } else {
                self.result.result_desc == other.result.result_desc
                    && last_words(self) == last_words(other)
            }
    }

    /// Whether an error or a problem has the name or the value of something that this job changed.
    pub fn is_named_in(&self, error: &str) -> bool {
        self.change.iter().any(|change| {
            let name = change.path.rsplit('/').next().unwrap_or_default();
            let old = change.old.as_ref().and_then(Value::as_array);
            let mut words = vec![name.to_owned()];
            match &change.value {
                Some(Value::Array(items)) => {
                    let added = items
                        .iter()
                        .take(ITEMS_MAX)
                        .filter(|it| old.is_none_or(|old| !old.contains(it)));
                    words.extend(added.filter_map(name_in));
                }
                value => words.extend(value.as_ref().and_then(name_in)),
            }
            words.iter().any(|word| word.len() > 2 && has_word(error, word))
        })
    }

    pub fn is_rollout(&self) -> bool {
        self.name == "template_apply"
    }

    /// The nodes or devices in the job's output, each with its result.
    pub fn results(&self) -> impl Iterator<Item = (&str, &str)> {
        let rows = self.output.as_object().into_iter().flatten();
        rows.filter_map(|(target, row)| Some((target.as_str(), row["result"].as_str()?)))
    }

    pub fn nodes_with(&self, result: &str) -> impl Iterator<Item = u32> {
        self.results().filter(move |row| row.1 == result).filter_map(|row| row.0.parse().ok())
    }

    /// Whether this is an action that has found something to do.
    pub fn had_effect(&self) -> bool {
        let is_idle = |(target, result): (&str, &str)| {
            ["unchanged", "not_run"].contains(&result) || self.output[target]["sent"] == 0
        };
        let has_results = self.is_rollout() || self.results().next().is_some();
        self.is_run()
            && self.is_ok()
            && self.kind == Some(Kind::Act)
            && !self.is_bookkeeping()
            && self.name != "device_trust"
            && !(has_results && self.results().all(is_idle))
    }
}

/// The words of a rollout's error, which quotes a program's log, without times and process ids.
fn error_words(job: &Seen) -> BTreeSet<&str> {
    let is_stamp = |word: &str| {
        word.as_bytes().windows(3).any(|it| {
            let is_joint = it[0].is_ascii_digit() && b":#/".contains(&it[1]) || it[1] == b'[';
            is_joint && it[2].is_ascii_digit()
        })
    };
    let error = job.result.result_desc.as_deref().unwrap_or_default();
    // The same error may list other nodes.
    let parts = error.split("; node ").map(|it| it.split_once(": ").map_or(it, |(_, rest)| rest));
    parts.flat_map(str::split_whitespace).filter(|word| !is_stamp(word)).collect()
}

/// What the first failed command has printed last, without its times and process ids.
fn last_words(job: &Seen) -> Option<String> {
    let failed = job.commands.iter().filter(|it| it.has_failed()).min_by_key(|it| it.node)?;
    Some(failed.last_line.replace(char::is_numeric, ""))
}

/// Whether `text` has `name` as a whole word.
pub(super) fn has_word(text: &str, name: &str) -> bool {
    let is_in_name = |c: char| c.is_alphanumeric() || "_-".contains(c);
    text.match_indices(name).any(|(at, _)| {
        !text[..at].ends_with(is_in_name) && !text[at + name.len()..].starts_with(is_in_name)
    })
}

/// A name that a record holds as a text or a number.
pub(super) fn name_in(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned).or_else(|| value.as_u64().map(|id| id.to_string()))
}
