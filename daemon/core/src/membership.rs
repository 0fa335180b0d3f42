//! Membership changes, roles and join tokens.
//!
//! The proposal of a membership change is stored as the context of raft's conf change entry, so
//! both take effect atomically. The job that proposes a change checks whether the change is
//! advisable. The state machine checks only whether it is valid for the current members.

use crate::replicated_state::{Member, State};
use serde::{Deserialize, Serialize};

/// A member's role in the raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    Voter,
    /// Receives the log but does not vote.
    Learner,
    /// Removed from the group.
    Removed,
}

/// A membership change that affects one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum MemberChange {
    /// A new member, a learner at first.
    Add {
        /// The new member's node id.
        node: u32,
        /// The new member's raft id: node id × 2^16 + incarnation.
        raft_id: u64,
        /// SHA-256 of the new member's public key, in hex.
        key_hash: String,
    },
    /// A learner becomes a voter.
    Promote {
        /// The learner's node id.
        node: u32,
        /// The learner's raft id.
        raft_id: u64,
    },
    /// A voter becomes a learner.
    Demote {
        /// The voter's node id.
        node: u32,
        /// The voter's raft id.
        raft_id: u64,
    },
    /// A member is removed.
    Remove {
        /// The removed member's node id.
        node: u32,
        /// The removed member's raft id.
        raft_id: u64,
    },
}

/// A change of a member's status that the master proposes without a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum AutomaticMemberStatusChange {
    /// A joining member has received a snapshot, so later configuration changes wait for this
    /// member to apply them.
    Joined {
        /// The joining member's node id.
        node: u32,
        /// The joining member's raft id.
        raft_id: u64,
    },
    /// A member reported a supported feature level that differs from the stored one.
    Supports {
        /// The reporting member's raft id.
        raft_id: u64,
        /// The newest feature level that the member's version supports.
        level: u32,
    },
    /// Promotes a learner that is configured with `role: voter` and has caught up with the log.
    /// This step is valid only in the context field of a raft conf change entry.
    Seated { change: MemberChange },
}

/// A token that lets one node join. The token string is derived from the cluster key, and is never
/// stored.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JoinToken {
    /// Hex SHA-256 of the token's secret.
    pub hash: String,
    /// The user who issued the token. The join runs as this user's job.
    pub issuer: String,
    /// The role that the joining node gets. With `None`, the role depends on the cluster's size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The node id that may use the token; `None` for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    /// The expiry time in cluster time.
    pub expires_us: u64,
    /// The expiry time by the wall clock. The state machine sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<tiebeam_proto::time::Time>,
    /// SHA-256 of the public key of the node that joined with this token. If the join response is
    /// lost, only that node may request it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_by: Option<String>,
}

impl JoinToken {
    /// Whether the token has not expired.
    pub fn is_valid(&self, now: crate::access::credential_expiry::Now) -> bool {
        now.is_before_expiry(self.expires_us, self.until)
    }
}

impl MemberChange {
    /// The member's raft id, and its role after the change.
    pub fn raft_id_and_role(&self) -> (u64, MemberRole) {
        match self {
            MemberChange::Add { raft_id, .. } | MemberChange::Demote { raft_id, .. } => {
                (*raft_id, MemberRole::Learner)
            }
            MemberChange::Promote { raft_id, .. } => (*raft_id, MemberRole::Voter),
            MemberChange::Remove { raft_id, .. } => (*raft_id, MemberRole::Removed),
        }
    }

    /// The node id and the change's name in events, such as `added`.
    pub fn node_and_event_name(&self) -> (u32, &'static str) {
        match self {
            MemberChange::Add { node, .. } => (*node, "added"),
            MemberChange::Promote { node, .. } => (*node, "promoted"),
            MemberChange::Demote { node, .. } => (*node, "demoted"),
            MemberChange::Remove { node, .. } => (*node, "removed"),
        }
    }
}

/// A member's id in raft, which combines its node id and its incarnation.
///
/// Raft requires that a node never forgets what it acknowledged. So a node that lost its log
/// returns with the next incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RaftId(pub u64);

impl RaftId {
    /// Combines a node id and an incarnation.
    pub fn new(node: u32, incarnation: u16) -> RaftId {
        RaftId(u64::from(node) << 16 | u64::from(incarnation))
    }

    /// The node id. An out-of-range raft id yields `u32::MAX`, which no node has.
    pub fn node(self) -> u32 {
        u32::try_from(self.0 >> 16).unwrap_or(u32::MAX)
    }

    /// The incarnation: a counter that rises each time a node with this node id joins the cluster.
    pub fn incarnation(self) -> u16 {
        (self.0 & 0xFFFF) as u16
    }
}

impl State {
    /// The member with this raft id, and its node id.
    pub fn member_by_raft_id(&self, raft_id: u64) -> Option<(u32, &Member)> {
        let node = RaftId(raft_id).node();
        self.members.get(&node).filter(|member| member.raft_id == raft_id).map(|m| (node, m))
    }

    /// The raft id that a node with this id gets when it joins next.
    pub fn next_raft_id(&self, node: u32) -> u64 {
        let last = self.incarnations.get(&node).copied().unwrap_or_default();
        let current = self.members.get(&node).map(|member| RaftId(member.raft_id).incarnation());
        let next = last.max(current.unwrap_or_default()).saturating_add(1);
        RaftId::new(node, next).0
    }

    /// The names of the members, by node id.
    pub fn node_names(&self) -> tiebeam_proto::timeline::Names {
        let nodes = self.config.children(&["nodes"]);
        nodes
            .filter_map(|(id, node)| Some((id.parse().ok()?, node.string_field("name")?.into())))
            .collect()
    }

    /// The wall-clock time at which a member joined.
    pub fn node_joined_at(&self, node: u32) -> Option<tiebeam_proto::time::Time> {
        let entry = self.config.get_by_segments(&["nodes", &node.to_string()])?;
        tiebeam_proto::time::Time::parse(entry.string_field("added")?)
    }

    /// Members that vote.
    pub fn voters(&self) -> impl Iterator<Item = (u32, &Member)> {
        self.members.iter().filter(|(_, member)| member.voter).map(|(node, m)| (*node, m))
    }

    /// The raft ids of the voters that joined before the member `raft_id`. If that member is master
    /// and a voter refuses its connections, it transfers leadership to one of these. The refusing
    /// voter may have been offline since before the master joined, and then accepts only the older
    /// members that it knows.
    pub fn voters_joined_before(&self, raft_id: u64) -> impl Iterator<Item = u64> {
        let since = self.member_by_raft_id(raft_id).map_or(0, |(_, member)| member.since);
        self.voters().filter(move |(_, voter)| voter.since < since).map(|(_, voter)| voter.raft_id)
    }

    /// Whether the membership change is valid for the current members.
    pub fn is_member_change_valid(&self, change: &MemberChange) -> bool {
        let find_member = |node: &u32, raft_id: &u64| {
            self.members.get(node).filter(|member| member.raft_id == *raft_id)
        };
        let has_other_voter = |node: &u32| self.voters().any(|(other, _)| other != *node);
        match change {
            MemberChange::Add { node, raft_id, .. } => {
                !self.members.contains_key(node) && *raft_id == self.next_raft_id(*node)
            }
            MemberChange::Promote { node, raft_id } => {
                find_member(node, raft_id).is_some_and(|member| !member.voter)
            }
            MemberChange::Demote { node, raft_id } => {
                find_member(node, raft_id).is_some_and(|member| member.voter)
                    && has_other_voter(node)
            }
            MemberChange::Remove { node, raft_id } => {
                find_member(node, raft_id).is_some() && has_other_voter(node)
            }
        }
    }

    /// Applies a membership change. The caller has checked that it is possible.
    pub(crate) fn apply_member_change(&mut self, change: &MemberChange, index: u64) {
        match change {
            MemberChange::Add { node, raft_id, key_hash } => {
                self.incarnations.insert(*node, RaftId(*raft_id).incarnation());
                let member = Member {
                    raft_id: *raft_id,
                    key_hash: key_hash.clone(),
                    voter: false,
                    joining: true,
                    since: index,
                };
                self.members.insert(*node, member);
            }
            MemberChange::Promote { node, .. } => {
                if let Some(member) = self.members.get_mut(node) {
                    (member.voter, member.joining) = (true, false);
                }
            }
            MemberChange::Demote { node, .. } => {
                if let Some(member) = self.members.get_mut(node) {
                    member.voter = false;
                }
            }
            MemberChange::Remove { node, raft_id } => {
                self.incarnations.insert(*node, RaftId(*raft_id).incarnation());
                self.members.remove(node);
                self.told.remove(node);
                self.supported.remove(raft_id);
                self.clocks.remove(node);
                // The removed node still has the cluster key, from which join tokens are derived.
                // The key must therefore be rotated.
                self.shared_key.due = true;
                self.drop_unused_join_tokens();
            }
        }
    }
}

/// A member's liveness as one node sees it. Whether a node is suspended is stored in the
/// configuration instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberLiveness {
    /// A message from the node arrived within the last election timeout, and messages reach it.
    Online,
    /// No message arrived within the last election timeout, or the node is not a member.
    Offline,
    /// The node runs, but messages pass in one direction only, as behind a closed port.
    Unreachable,
    /// The node has joined and is still catching up.
    Joining,
}

impl MemberLiveness {
    /// Whether the node gets no log entries, and so runs no commands.
    pub const fn is_offline(self) -> bool {
        matches!(self, MemberLiveness::Offline | MemberLiveness::Unreachable)
    }

    /// The state's name in job output. Scripts know only these three names.
    pub const fn as_str(self) -> &'static str {
        match self {
            MemberLiveness::Online => "online",
            MemberLiveness::Offline | MemberLiveness::Unreachable => "offline",
            MemberLiveness::Joining => "joining",
        }
    }
}
