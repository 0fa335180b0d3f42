//! Sessions and lock keys: the locks of applications. They are outside the configuration, so no
//! freeze, approval or undo reaches them, and a change is one entry without a job.
//!
//! State has no deadlines. The master keeps them in memory, and proposes each end.

mod access;
mod keys;
mod prefixes;
mod sessions;
#[cfg(test)]
mod tests;

pub use access::{Access, RIGHT};
pub use prefixes::{PREFIXES_PATH, is_prefix};
pub use tiebeam_proto::locks::{Cause, Refusal, Terms};

use crate::access::credential_expiry::Now;
use crate::replicated_state::State;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_proto::keys::Operation;
use tiebeam_proto::record::AuditRecord;
use tiebeam_proto::time::Time;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leases {
    pub has_default_prefix: bool,
    /// It rises with each change, and gives all indexes and fences.
    pub counter: u64,
    pub sessions: OrdMap<Arc<str>, Arc<Session>>,
    pub keys: OrdMap<Arc<str>, Arc<LockKey>>,
    /// The keys that nobody may take yet, because a holder may not have noticed its loss.
    pub delays: OrdMap<Arc<str>, Delay>,
    /// The same for all keys, after a restore or a recovery.
    pub pause: Option<Delay>,
    pub total: Usage,
    by_user: OrdMap<Arc<str>, Usage>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub sessions: usize,
    pub bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delay {
    pub index: u64,
    pub ms: u64,
    /// The last holder, against whose limit it counts.
    pub user: Arc<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Session {
    pub terms: Terms,
    pub user: Arc<str>,
    pub address: String,
    pub index: u64,
    /// A session of Tiebeam's own clients has one key, and only its holder or its time ends it.
    pub is_native: bool,
    /// Why it can no longer be renewed.
    pub broken: Option<String>,
    pub keys: OrdSet<Arc<str>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockKey {
    /// Encrypted, because Terraform's state has passwords. Empty for an empty value.
    pub value: Arc<str>,
    pub bytes: usize,
    pub flags: u64,
    pub lock_index: u64,
    pub create_index: u64,
    pub modify_index: u64,
    /// The last writer, against whose limit it counts.
    pub user: Arc<str>,
    pub holders: Vec<Holder>,
    /// While native sessions hold it, how many may. Otherwise 0.
    pub slots: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Holder {
    pub session: Arc<str>,
    pub fence: u64,
    pub since: Time,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaseProposal {
    pub user: String,
    pub address: String,
    pub step: Step,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    Create {
        id: String,
        terms: Terms,
    },
    Destroy {
        id: String,
    },
    Transact(Vec<Operation>),
    /// Makes a native session together with its lock.
    Acquire {
        id: String,
        terms: Terms,
        key: String,
        slots: u32,
    },
    Release {
        id: String,
    },
    Expire(Expiry),
}

/// What has run out. Each has its index, because a name can be used again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The entry is void in another term, whose master has given everything its full time again.
    pub term: u64,
    pub sessions: Vec<(Arc<str>, u64)>,
    pub delays: Vec<(Arc<str>, u64)>,
    pub ends_pause: bool,
}

/// A key in a result.
#[derive(Clone, Debug, PartialEq)]
pub struct Shown {
    pub name: Arc<str>,
    pub key: Arc<LockKey>,
    pub has_value: bool,
}

pub type LeaseResult = Result<Vec<Shown>, Refusal>;

/// The leases while one entry changes them.
pub struct Draft {
    pub leases: Leases,
    pub records: Vec<AuditRecord>,
    /// The counter after this entry, if it changes anything.
    index: u64,
    time: Time,
    /// The service users of the caller's team, if it is one of them. They have one quota.
    peers: Vec<Arc<str>>,
}

impl Draft {
    fn of(state: &State) -> Draft {
        let (leases, time) = (state.leases.clone(), state.wall);
        Draft { index: leases.index() + 1, leases, records: Vec::new(), time, peers: Vec::new() }
    }

    fn usage_of(&self, user: &str) -> Usage {
        let others = self.peers.iter().map(|it| &**it).filter(|it| *it != user);
        let all = others.chain([user]).filter_map(|it| self.leases.by_user.get(it));
        all.fold(Usage::default(), |sum, it| Usage {
            sessions: sum.sessions + it.sessions,
            bytes: sum.bytes + it.bytes,
        })
    }

    fn count(&mut self, user: &Arc<str>, change: impl Fn(&mut Usage)) {
        self.leases.counter = self.index;
        change(&mut self.leases.total);
        let own = self.leases.by_user.entry(user.clone()).or_default();
        change(own);
        if *own == Usage::default() {
            self.leases.by_user.remove(user);
        }
    }
}

impl Leases {
    pub(crate) fn of_new_cluster() -> Leases {
        Leases { has_default_prefix: true, ..Leases::default() }
    }

    pub(crate) fn is_unused(&self) -> bool {
        !self.has_default_prefix && self.counter == 0
    }

    /// The index of a prefix or an absent key. Consul's clients take 0 for no index.
    pub fn index(&self) -> u64 {
        self.counter.max(1)
    }

    /// No cluster makes a change in each microsecond, so no lost fence repeats.
    pub(crate) fn continue_from(&mut self, time: Time) {
        self.counter = self.counter.max(u64::try_from(time.0).unwrap_or(0));
    }

    pub fn keys_below<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<LockKey>)> {
        let from = (std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded);
        self.keys.range::<_, str>(from).take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// The keys that differ in `newer`, or whose delays do.
    pub fn changed_keys<'a>(&'a self, newer: &'a Leases) -> impl Iterator<Item = &'a Arc<str>> {
        fn name<'a, V>(item: DiffItem<'a, 'a, Arc<str>, V>) -> &'a Arc<str> {
            match item {
                DiffItem::Add(name, _) | DiffItem::Remove(name, _) => name,
                DiffItem::Update { new: (name, _), .. } => name,
            }
        }
        self.keys.diff(&newer.keys).map(name).chain(self.delays.diff(&newer.delays).map(name))
    }
}

impl State {
    /// What this entry would make of the leases. A refusal leaves them as they are.
    pub fn draft_lease(&self, proposal: &LeaseProposal, now: Now) -> (Draft, LeaseResult) {
        let LeaseProposal { user, address, step } = proposal;
        let mut draft = Draft::of(self);
        if let Some(team) = self.service_team(user) {
            let users = self.leases.by_user.keys().filter(|it| self.service_team(it) == Some(team));
            draft.peers = users.cloned().collect();
        }
        let access = self.lease_access(user, now);
        let new = |terms: &Terms| Session {
            terms: terms.clone(),
            user: user.as_str().into(),
            address: address.clone(),
            ..Session::default()
        };
        let nothing = |()| Vec::new();
        let result = match step {
            Step::Create { id, terms } => draft.create(&access, id, new(terms)).map(nothing),
            Step::Destroy { id } => draft.destroy(&access, id).map(nothing),
            Step::Transact(operations) => draft.transact(&access, operations),
            Step::Acquire { id, terms, key, slots } => {
                draft.acquire(&access, (id, new(terms)), key, *slots).map(|key| vec![key])
            }
            Step::Release { id } => draft.release(&access, id).map(nothing),
            Step::Expire(expiry) => {
                if expiry.term == self.term {
                    draft.expire(expiry);
                }
                Ok(Vec::new())
            }
        };
        (if result.is_ok() { draft } else { Draft::of(self) }, result)
    }
}
