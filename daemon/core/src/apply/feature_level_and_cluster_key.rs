//! Applies cluster-wide switches: a higher feature level, a new cluster key, or a new CA.
//!
//! The master proposes them, and apply validates them against State. An outdated proposal changes
//! nothing.

use super::ApplyContext;
use crate::apply_effects::{ApplyResult, ClusterEventBody};
use crate::ca_rotation;
use crate::raft_proposal::{ClusterKeyRotationStep, RaiseFeatureLevelProposal};
use crate::replicated_state::{State, UserPasswordCredential};

impl State {
    /// Raises the feature level, but only if every member supports the new one.
    pub(super) fn apply_raise_feature_level(
        &mut self,
        entry: &mut ApplyContext,
        raise: &RaiseFeatureLevelProposal,
    ) -> ApplyResult {
        if self.next_common_feature_level().is_some_and(|possible| raise.level <= possible)
            && raise.level > self.feature_level
        {
            self.raise_feature_level(raise.level);
            let others = self.supported.iter().filter(|(_, level)| **level != raise.level);
            self.supported = others.map(|(raft_id, level)| (*raft_id, *level)).collect();
            let change = "feature_level".into();
            entry.emit_event(ClusterEventBody::Cluster { change, number: u64::from(raise.level) });
            entry.wake_scheduler_and_agent();
        }
        ApplyResult::Done
    }

    pub(super) fn record_member_feature_level(&mut self, raft_id: u64, level: u32) -> ApplyResult {
        if self.member_by_raft_id(raft_id).is_some() {
            self.supported.insert(raft_id, level);
        }
        ApplyResult::Done
    }

    pub(super) fn drop_one_time_secrets(&mut self) {
        let without = |(user, UserPasswordCredential { hash, factor, .. })| {
            (user, UserPasswordCredential { hash, factor, ..UserPasswordCredential::default() })
        };
        self.credentials = self.credentials.clone().into_iter().map(without).collect();
    }

    pub(crate) fn drop_unused_join_tokens(&mut self) {
        let used = self.join_tokens.iter().filter(|(_, token)| token.used_by.is_some());
        self.join_tokens = used.map(|(id, token)| (id.clone(), token.clone())).collect();
    }

    pub(super) fn apply_ca_rotation(&mut self, proposal: &ca_rotation::Proposal) -> ApplyResult {
        let signer = self.ca.signer().cloned();
        std::sync::Arc::make_mut(&mut self.ca).apply(proposal, self.wall);
        // A join token pins the CA that signs.
        if signer.is_some() && signer.as_ref() != self.ca.signer() {
            self.drop_unused_join_tokens();
        }
        ApplyResult::Done
    }

    pub(super) fn apply_key_rotation(
        &mut self,
        entry: &mut ApplyContext,
        step: &ClusterKeyRotationStep,
    ) -> ApplyResult {
        let key = &mut self.shared_key;
        match step {
            ClusterKeyRotationStep::Due { after } => key.due |= key.number <= *after,
            ClusterKeyRotationStep::Made { number, print } => {
                // Accept the new cluster key if a rotation is due. Also accept it if the previous
                // rotation never activated its key, because the node that generated that key may
                // have failed before distributing it.
                if *number > key.number && (key.due || (key.number > 0 && !key.used)) {
                    (key.number, key.print) = (*number, print.clone());
                    (key.used, key.due) = (false, false);
                    entry.wake_scheduler_and_agent();
                }
            }
            ClusterKeyRotationStep::Used { number } => {
                if *number == key.number && !key.used {
                    key.used = true;
                    self.kept_secrets = Default::default();
                    if self.feature_level >= crate::feature_level::ROTATION {
                        self.drop_one_time_secrets();
                        self.drop_unused_join_tokens();
                    }
                    let change = "cluster_key".into();
                    entry.emit_event(ClusterEventBody::Cluster {
                        change,
                        number: u64::from(*number),
                    });
                    entry.wake_scheduler_and_agent();
                }
            }
        }
        ApplyResult::Done
    }
}

#[cfg(test)]
mod tests {
    use crate::fixture::{apply_next_entry, single_node_state};
    use crate::membership::{AutomaticMemberStatusChange, MemberChange};
    use crate::raft_proposal::{Body, ClusterKeyRotationStep, RaiseFeatureLevelProposal};
    use crate::replicated_state::{Member, State};

    fn with_member(node: u32) -> (State, u64) {
        let mut state = single_node_state();
        let raft_id = u64::from(node) << 16 | 1;
        let key_hash = "bb".into();
        let member = Member { raft_id, key_hash, voter: false, joining: false, since: 1 };
        state.members.insert(node, member);
        (state, raft_id)
    }

    #[test]
    fn the_level_rises_when_the_last_member_supports_it_and_never_falls() {
        let (mut state, other) = with_member(12);
        let own = state.members[&11].raft_id;
        let before = state.feature_level;
        let next = before + 1;
        let supports =
            |raft_id, level| Body::Member(AutomaticMemberStatusChange::Supports { raft_id, level });
        let raise = |level| Body::Raise(RaiseFeatureLevelProposal { level });
        apply_next_entry(&mut state, supports(own, next));
        assert_eq!(
            (state.next_common_feature_level(), state.member_feature_level(other)),
            (None, before)
        );
        apply_next_entry(&mut state, raise(next));
        assert_eq!(state.feature_level, before, "one member has not said that it supports it");
        apply_next_entry(&mut state, supports(99 << 16 | 1, next));
        apply_next_entry(&mut state, supports(other, next + 1));
        assert_eq!(state.next_common_feature_level(), Some(next));
        apply_next_entry(&mut state, raise(next + 1));
        assert_eq!(state.feature_level, before);
        apply_next_entry(&mut state, raise(next));
        assert_eq!(state.feature_level, next);
        assert_eq!(state.supported.iter().collect::<Vec<_>>(), [(&other, &(next + 1))]);
        apply_next_entry(&mut state, raise(before));
        apply_next_entry(&mut state, supports(other, before));
        assert_eq!((state.feature_level, state.next_common_feature_level()), (next, None));
    }

    #[test]
    fn one_key_at_a_time_is_made_after_a_removal_and_used_once() {
        let (mut state, raft_id) = with_member(12);
        let made = |number, print: &str| {
            Body::Key(ClusterKeyRotationStep::Made { number, print: print.into() })
        };
        let used = |number| Body::Key(ClusterKeyRotationStep::Used { number });
        apply_next_entry(&mut state, made(2, "a"));
        assert_eq!(state.shared_key.number, 0, "nobody was removed");
        state.apply_member_change(&MemberChange::Remove { node: 12, raft_id }, 9);
        assert!(state.shared_key.due);
        apply_next_entry(&mut state, made(2, "a"));
        apply_next_entry(&mut state, made(2, "b"));
        assert_eq!((state.shared_key.print.as_str(), state.shared_key.due), ("a", false));
        apply_next_entry(&mut state, made(3, "c"));
        apply_next_entry(&mut state, used(2));
        assert_eq!((state.shared_key.number, state.shared_key.used), (3, false));
        apply_next_entry(&mut state, used(3));
        apply_next_entry(&mut state, made(4, "d"));
        assert_eq!((state.shared_key.number, state.shared_key.used), (3, true));
    }
}
