//! The replicated state: everything that must be the same on all nodes.
//!
//! State is changed by [`State::apply`](crate::apply) only. Its large maps share structure, so
//! cloning it is a handful of pointer copies: readers, planners and snapshots each hold a clone.

use crate::expiry::Now;
use crate::job::Job;
use crate::lock::{Lock, LockSet};
use crate::path::{Path, path};
use crate::permit::Permits;
use crate::proposal::RequiredRights;
use crate::request_ids::RequestIds;
use crate::tree::{Hash, Tree};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;
use tiebeam_proto::time::Time;

/// The snapshot format that this version writes.
pub const FORMAT: u32 = 1;

/// The newest feature level that this version supports.
pub const FEATURE_LEVEL: u32 = crate::level::SUPPORTED;

/// The cluster's identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Made at `init`, for ever.
    pub id: String,
    /// The operators' name for it.
    pub name: String,
    /// Raised by restore and recover.
    pub incarnation: u32,
}

/// A member of the raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Node id × 2^16 + incarnation.
    pub raft_id: u64,
    /// SHA-256 of its public key, hex.
    pub key_hash: String,
    /// Whether it votes.
    pub voter: bool,
    /// Whether the member has no snapshot yet. Commits do not wait for such a member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// Log index at which it became a member; 0 for the first one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub since: u64,
}

pub(crate) fn is_zero(index: &u64) -> bool {
    *index == 0
}

/// The newest cluster key: its number and who it is, never the key itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedKey {
    /// Its number; 0 while nothing was rotated in this incarnation of the cluster.
    pub number: u32,
    /// Its fingerprint: two masters that made one each give both the same number.
    pub print: String,
    /// Whether it is in use: every member that was online had it.
    pub used: bool,
    /// Whether a member was removed since it was made: the next one is due.
    pub due: bool,
}

impl SharedKey {
    fn is_first(&self) -> bool {
        *self == SharedKey::default()
    }
}

/// A user's password hash and one-time secret. Never part of the configuration tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// A PHC string, or a `$5$`/`$6$` hash of a migration.
    pub hash: Option<String>,
    /// Hash of a one-time secret and the cluster time at which it ends.
    pub one_time: Option<(String, u64)>,
    /// The end of the one-time secret by the wall clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_time_until: Option<Time>,
}

impl Credential {
    /// The hash of the one-time secret, unless that has expired.
    pub fn one_time_hash(&self, now: Now) -> Option<&str> {
        let (hash, expires_us) = self.one_time.as_ref()?;
        now.is_before(*expires_us, self.one_time_until).then_some(hash)
    }
}

/// The head and the floor of the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryChain {
    /// Index of the newest record; 0 before the first.
    pub index: u64,
    /// Its hash; zero before the first.
    pub head: Hash,
    /// The lowest index that is kept.
    pub floor_index: u64,
    /// The hash before the floor.
    pub floor_previous: Hash,
    /// Records of reads below this index are pruned: of each, only its hash is kept.
    #[serde(default)]
    pub reads_below: u64,
    /// Records of reads that entered the chain, pruned ones included.
    #[serde(default)]
    pub reads: u64,
    /// The second chain.
    #[serde(default, skip_serializing_if = "ProofChain::is_none")]
    pub proof: ProofChain,
}

/// The head of the second chain, whose every link can be recomputed ([`tiebeam_proto::proof`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProofChain {
    /// The first record whose link can be computed; 0 while there is no second chain.
    pub first: u64,
    /// The hash that the first link follows.
    pub begin: Hash,
    /// The link of the newest record.
    pub head: Hash,
}

impl ProofChain {
    fn is_none(&self) -> bool {
        self.first == 0
    }
}

/// A checkpoint of time and count, from which State derives the age and number of the later records
/// of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadCheckpoint {
    /// Cluster time of that moment.
    pub clock_us: u64,
    /// [`HistoryChain::reads`] at that moment.
    pub reads: u64,
}

/// Locks that a job left in doubt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InDoubtLocks {
    /// The job's id.
    pub job: String,
    /// The locks that are still held. If there are none, only the late result is awaited.
    pub locks: Vec<Lock>,
    /// Keys of the commands whose end is not known.
    pub commands: Vec<(String, u32)>,
    /// Since when.
    pub since: Time,
    /// Nodes of these commands that were removed since: with their disks went what they could
    /// tell, and a node that joins under the same id knows nothing of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<u32>,
    /// The lowest chain index that the job's record can have; 0 if it is not known.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub record_from: u64,
}

/// Everything replicated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// [`FORMAT`] of the writer.
    pub format: u32,
    /// The level whose rules apply uses. Only an entry raises it.
    pub feature_level: u32,
    pub cluster: Cluster,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Its term.
    pub term: u64,
    /// Cluster time in microseconds.
    pub clock_us: u64,
    /// The proposer's wall clock in the last entry.
    pub wall: Time,
    /// The configuration.
    pub config: Tree,
    /// Its revision.
    pub revision: u64,
    /// The configurations that live jobs were planned against, with the number of such jobs.
    pub bases: OrdMap<u64, (u32, Tree)>,
    /// The members.
    pub members: OrdMap<u32, Member>,
    /// The last incarnation of every node id that ever joined.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub incarnations: OrdMap<u32, u16>,
    /// The newest feature level that members reported, by raft id, where it is not
    /// [`State::feature_level`].
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub supported: OrdMap<u64, u32>,
    /// Identifies the newest cluster key, and never holds the key.
    #[serde(default, skip_serializing_if = "SharedKey::is_first")]
    pub shared_key: SharedKey,
    /// Suspect and accepted wall clocks, by node.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub clocks: OrdMap<u32, crate::node_notice::ClockOffsets>,
    /// Each node's last observation that was applied.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub told: OrdMap<u32, crate::observation::ObservationCursor>,
    /// Tokens with which nodes may join, by id.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub join_tokens: OrdMap<Arc<str>, crate::member::JoinToken>,
    /// Rights to act on devices.
    #[serde(default, skip_serializing_if = "Permits::never_had_any")]
    pub permits: Permits,
    /// The last acts, by device.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub acts: OrdMap<Arc<str>, Vec<crate::act::PastAct>>,
    /// Password hashes by user.
    pub credentials: OrdMap<Arc<str>, Credential>,
    /// The first job of each account that began at feature level 9 or later.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub first_jobs: OrdMap<Arc<str>, u64>,
    /// Tokens that ended early, with the cluster time at which they would have ended. Their ids
    /// begin with that time, so those that can be forgotten are the first.
    pub revoked: OrdMap<Arc<str>, u64>,
    /// Live jobs by sequence number.
    pub jobs: OrdMap<u64, Arc<Job>>,
    /// Jobs in stage submitted.
    pub waiting: OrdSet<u64>,
    /// Jobs whose `not_before` has not come. They block nobody.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    pub deferred: OrdSet<u64>,
    /// The cursor of each feed.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub fed: OrdMap<String, u64>,
    /// Jobs in stages scheduled and executed.
    pub running: OrdSet<u64>,
    /// Jobs that made a revision and have no committed stamp.
    pub uncommitted: OrdSet<u64>,
    /// The number of the last job.
    pub last_job: u64,
    /// The locks of waiting and running jobs.
    pub locks_waiting: LockSet,
    /// The locks of running jobs, and those in doubt.
    pub locks_held: LockSet,
    /// Locks in doubt by sequence number.
    pub doubts: OrdMap<u64, InDoubtLocks>,
    /// Idempotency keys.
    pub requests: RequestIds,
    /// Secrets in results that may be derived again, until that cluster time.
    pub derived: OrdMap<u64, (u64, Vec<crate::proposal::DerivedSecretRef>)>,
    pub chain: HistoryChain,
    /// By the newest record's index of their moment; those below `chain.reads_below` are gone.
    #[serde(default)]
    pub read_marks: OrdMap<u64, ReadCheckpoint>,
}

/// The rule that allows a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRule<'a> {
    /// The job is open to every user.
    Everyone,
    /// The declaration names this user.
    User(&'a str),
    /// It is about the caller.
    Caller,
    /// The declaration names one of the caller's groups.
    Group(&'a str),
    /// The permit with this number covers the call.
    Permit(u64),
}

impl AccessRule<'_> {
    /// The right in the form that a record has.
    pub fn to_record_text(&self) -> String {
        match self {
            AccessRule::Everyone => "everyone".to_owned(),
            AccessRule::User(user) => format!("user {user}"),
            AccessRule::Caller => "self".to_owned(),
            AccessRule::Group(group) => format!("group {group}"),
            AccessRule::Permit(id) => format!("permit {id}"),
        }
    }
}

impl fmt::Display for AccessRule<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AccessRule::Everyone => out.write_str("every user may"),
            AccessRule::User(user) => write!(out, "user {user} is allowed"),
            AccessRule::Caller => out.write_str("it is about the caller"),
            AccessRule::Group(group) => write!(out, "group {group} is allowed"),
            AccessRule::Permit(id) => write!(out, "permit {id} allows it"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    /// The user is gone.
    #[error("the user {0} does not exist")]
    NoSuchUser(String),
    /// The user may not log in.
    #[error("the user {0} is disabled")]
    Disabled(String),
    /// The user's entry changed since the call was admitted.
    #[error("the rights of {0} changed while the call was on its way")]
    Changed(String),
    /// No rule allows it.
    #[error("{user} may not do this: allowed are {allowed}")]
    NotAllowed {
        user: String,
        /// The users and groups that are allowed.
        allowed: String,
    },
}

impl State {
    /// A member's configuration path.
    pub fn node_path(node: u32) -> Path {
        path(&["nodes", &node.to_string()])
    }

    /// A user's configuration path; `None` if the text cannot be a user's name.
    pub fn user_path(user: &str) -> Option<Path> {
        crate::schema::is_name(user).then(|| path(&["users", user]))
    }

    /// The revision of a user's entry: any change of it ends the user's tokens.
    pub fn credential_revision(&self, user: &str) -> Option<u64> {
        self.config.at(&["users", user]).map(|node| node.revision())
    }

    /// A value of a user's entry.
    fn user_field(&self, user: &str, field: &str) -> Option<&Value> {
        self.config.at(&["users", user])?.field(field)
    }

    /// Whether the user exists and may log in.
    pub fn is_user_enabled(&self, user: &str) -> bool {
        self.user_field(user, "login_enabled").and_then(Value::as_bool).unwrap_or(false)
    }

    /// The groups of a user, the first one first; none if there is no such user.
    pub fn groups_of(&self, user: &str) -> impl Iterator<Item = &str> {
        let first = self.user_field(user, "group").and_then(Value::as_str);
        let more = self.user_field(user, "additional_groups").and_then(Value::as_array);
        first.into_iter().chain(more.into_iter().flatten().filter_map(Value::as_str))
    }

    /// Whether the user is in one of the groups.
    pub fn is_in_any_group(&self, user: &str, groups: &[&str]) -> bool {
        self.groups_of(user).any(|group| groups.contains(&group))
    }

    /// Whether the user sees every job: root, members of exaadm and auditor.
    pub fn can_see_all_jobs(&self, user: &str) -> bool {
        user == "root" || self.is_in_any_group(user, &["exaadm", "auditor"])
    }

    /// Checks a caller against what a job needs; says which rule allowed it.
    pub fn authorize<'a>(
        &self,
        user: &'a str,
        needs: &'a RequiredRights,
    ) -> Result<AccessRule<'a>, AccessDenied> {
        if self.credential_revision(user).is_none() {
            return Err(AccessDenied::NoSuchUser(user.to_owned()));
        }
        if !self.is_user_enabled(user) {
            return Err(AccessDenied::Disabled(user.to_owned()));
        }
        if needs.everyone {
            return Ok(AccessRule::Everyone);
        }
        if needs.users.iter().any(|allowed| allowed == user) {
            return Ok(AccessRule::User(user));
        }
        if needs.self_user.as_deref() == Some(user) {
            return Ok(AccessRule::Caller);
        }
        let is_in = |allowed: &&String| self.groups_of(user).any(|group| group == **allowed);
        let permit = || self.permit_for(user, needs.scope.as_ref()?).map(AccessRule::Permit);
        match needs.groups.iter().find(is_in).map(|group| AccessRule::Group(group)).or_else(permit)
        {
            Some(rule) => Ok(rule),
            None => Err(AccessDenied::NotAllowed {
                user: user.to_owned(),
                allowed: allowed_text(needs),
            }),
        }
    }

    /// Whether a user may cancel the jobs of others.
    pub fn may_cancel_any(&self, user: &str) -> bool {
        user == "root" || self.is_in_any_group(user, &["exaadm"])
    }

    /// The live job with this id. The node part of the id must be the one the job was given.
    pub fn live_job(&self, id: &str) -> Option<&Arc<Job>> {
        let (_, sequence) = crate::job::parse_job_id(id)?;
        self.jobs.get(&sequence).filter(|job| *job.record.job == *id)
    }

    /// The doubts that hold locks. One of a job without locks only waits for its late evidence.
    pub fn locks_in_doubt(&self) -> impl Iterator<Item = (&u64, &InDoubtLocks)> {
        self.doubts.iter().filter(|(_, doubt)| !doubt.locks.is_empty())
    }

    /// SHA-256 over the whole State: equal on two nodes at the same index, or there is a bug.
    pub fn digest(&self) -> Hash {
        Sha256::digest(crate::snapshot::encode(self)).into()
    }
}

fn allowed_text(needs: &RequiredRights) -> String {
    let mut allowed: Vec<String> = needs.users.iter().map(|user| format!("user {user}")).collect();
    allowed.extend(needs.groups.iter().map(|group| format!("group {group}")));
    if needs.self_user.is_some() {
        allowed.push("the user it is about".to_owned());
    }
    if needs.scope.is_some() {
        allowed.push("holders of a valid permit that covers the whole call".to_owned());
    }
    allowed.join(", ")
}
