//! What the routes of Consul's API and the jobs behind them agree on.

use crate::{FailureCause, ResultObject};
use serde::{Deserialize, Serialize};

/// Marks an answer with lock keys, which no cache may keep.
pub const LOCK_KEY_HEADER: &str = "tiebeam-lock-key";
/// In a job's output: the key's present index, which the caller did not expect.
pub const INDEX_OUTPUT: &str = "index";
/// In a job's output: the value exceeds a size limit.
pub const TOO_LARGE_OUTPUT: &str = "too_large";
/// In a job's output: the name of the freeze that has declined it.
pub const FREEZE_OUTPUT: &str = "freeze";

/// The cause of a result that names none, because the cluster still has a node of 0.2.0. Such a
/// node reads the same outputs.
pub fn cause_in_output(result: &ResultObject) -> Option<FailureCause> {
    let output = result.result_output.as_ref()?;
    let all = [
        (INDEX_OUTPUT, FailureCause::IndexDiffers),
        (TOO_LARGE_OUTPUT, FailureCause::TooLarge),
        (FREEZE_OUTPUT, FailureCause::Frozen),
    ];
    let mut found = all.into_iter().filter(|(key, _)| !output[key].is_null());
    found.find(|(_, cause)| result.outcome() == Some(cause.outcome())).map(|(_, cause)| cause)
}

/// Which keys a path stands for. A key is a leaf below `app`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyMatch {
    /// The leaf at the path.
    Key,
    /// The leaves below the path.
    Below,
    /// The leaves whose path begins with its text.
    Prefix,
}

impl KeyMatch {
    /// The value of the parameter `match`.
    pub const fn name(self) -> &'static str {
        match self {
            KeyMatch::Key => "key",
            KeyMatch::Below => "below",
            KeyMatch::Prefix => "prefix",
        }
    }

    /// Reads the value of the parameter `match`.
    pub fn parse(name: &str) -> Option<KeyMatch> {
        [KeyMatch::Key, KeyMatch::Below, KeyMatch::Prefix].into_iter().find(|it| it.name() == name)
    }
}

/// The path by which permits know a key or a prefix.
pub fn path_of_key(key: &str) -> String {
    let names = key.split_terminator('/');
    names.fold("app".to_owned(), |path, name| path + "/" + &crate::path::escape(name))
}

/// The rule by which this text matches as a prefix.
pub fn rule_of_prefix(prefix: &str) -> KeyMatch {
    if prefix.is_empty() || prefix.ends_with('/') { KeyMatch::Below } else { KeyMatch::Prefix }
}

/// What an operation of a transaction does. The names are Consul's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "Consul's API defines the verbs")]
pub enum Verb {
    #[default]
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckNotExists,
    CheckSession,
    Set,
    Cas,
    Lock,
    Unlock,
    Delete,
    DeleteCas,
    DeleteTree,
}

impl Verb {
    /// Whether it stores a value.
    pub fn sets(self) -> bool {
        matches!(self, Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock)
    }

    /// Whether it can change a key.
    pub fn writes(self) -> bool {
        self.sets() || matches!(self, Verb::Delete | Verb::DeleteCas | Verb::DeleteTree)
    }

    /// Whether its results have values.
    pub fn shows_values(self) -> bool {
        matches!(self, Verb::Get | Verb::GetOrEmpty | Verb::GetTree)
    }
}

/// One step of a transaction. A single write of a lock key is a transaction of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Operation {
    /// What it does.
    pub verb: Verb,
    /// A key, or the prefix of a tree.
    pub key: String,
    /// Base64 in a call, and encrypted in the log.
    pub value: String,
    /// The length of the value in clear.
    pub bytes: usize,
    /// A number that only clients interpret.
    pub flags: u64,
    /// The index that its condition expects.
    pub index: u64,
    /// The session's id, for the verbs that need one.
    pub session: String,
}

impl Operation {
    /// Why the step's condition fails for a key with this index, which is 0 for an absent key.
    pub fn unmet_condition(&self, found: u64) -> Option<String> {
        let (key, expected) = (&self.key, self.index);
        match self.verb {
            Verb::Get | Verb::CheckIndex | Verb::CheckSession if found == 0 => {
                Some(format!("the key {key:?} does not exist"))
            }
            Verb::CheckNotExists if found != 0 => Some(format!("the key {key:?} exists")),
            Verb::DeleteCas if found == 0 => None,
            Verb::Cas | Verb::DeleteCas | Verb::CheckIndex if found != expected => {
                Some(format!("the index of {key:?} is {found}, not {expected}"))
            }
            _ => None,
        }
    }
}
