//! The rules for signed history checkpoints: when one is due, what it contains, and who must sign
//! it.
//!
//! A checkpoint makes later changes to the history detectable. It holds a record's index and its
//! `link`, which is the hash at that record in the hash chain over record digests. The master
//! drafts a checkpoint from the replicated state, and each voter compares the draft with its own
//! state. This module does no I/O. The daemon recomputes the `link` from the history on disk, and
//! signs the draft.

use crate::config::tree::Hash;
use crate::feature_level;
use crate::membership::MemberChange;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use tiebeam_proto::checkpoint::{Checkpoint, PublicKeys, is_majority};
use tiebeam_proto::time::Time;
use tiebeam_proto::{canonical, chain};

/// The longest time for which a record stays unsigned.
const INTERVAL_US: u64 = 3_600_000_000;
/// The shortest time between a checkpoint and the next automatic one.
const INTERVAL_MIN_US: u64 = 60_000_000;
/// The number of unsigned records that makes a checkpoint due early.
const UNSIGNED_RECORDS_MAX: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LastSignedHistoryCheckpoint {
    pub checkpoint: Checkpoint,
    /// The cluster time at which the checkpoint's log entry was applied.
    pub clock_us: u64,
}

impl State {
    /// The newest record that a checkpoint covers, or 0.
    pub fn signed_to(&self) -> u64 {
        self.last_checkpoint.as_ref().map_or(0, |last| last.checkpoint.index)
    }

    /// The number of history records that no checkpoint covers. The event record that announces the
    /// last checkpoint is not counted.
    pub fn unsigned_records(&self) -> u64 {
        let own_event = u64::from(self.last_checkpoint.is_some());
        self.chain.index.saturating_sub(self.signed_to() + own_event)
    }

    /// Whether the cluster's feature level and its history allow a checkpoint.
    pub fn can_make_checkpoint(&self) -> bool {
        self.feature_level >= feature_level::CHECKPOINTS && self.chain.proof.first > 0
    }

    /// Whether an automatic checkpoint is due at the cluster time `clock_us`.
    pub fn is_checkpoint_due(&self, clock_us: u64) -> bool {
        let last = self.last_checkpoint.as_deref();
        let elapsed_us = clock_us.saturating_sub(last.map_or(0, |last| last.clock_us));
        let unsigned = self.unsigned_records();
        // A new checkpoint is urgent if records of read-only jobs were pruned since the last one.
        // Verification accepts the absence of such a record only below the pruning index
        // (`reads_from`) that a checkpoint has signed. Until a new checkpoint is signed, it would
        // report the newly pruned records as missing.
        let has_pruned = last.is_some_and(|last| last.checkpoint.reads_from < self.reads_from());
        let is_urgent = unsigned >= UNSIGNED_RECORDS_MAX || has_pruned;
        let is_due =
            elapsed_us >= INTERVAL_US && unsigned > 0 || elapsed_us >= INTERVAL_MIN_US && is_urgent;
        is_due && self.can_make_checkpoint()
    }

    fn reads_from(&self) -> u64 {
        self.chain.reads_below.max(1)
    }

    /// The node ids of the voters, after `change` if there is one.
    pub fn voters_after(&self, change: Option<&MemberChange>) -> BTreeSet<u32> {
        let mut voters: BTreeSet<u32> = self.voters().map(|(node, _)| node).collect();
        match change {
            Some(MemberChange::Promote { node, .. }) => drop(voters.insert(*node)),
            Some(MemberChange::Demote { node, .. } | MemberChange::Remove { node, .. }) => {
                voters.remove(node);
            }
            Some(MemberChange::Add { .. }) | None => {}
        }
        voters
    }

    /// Whether this is the public key with which the member joined.
    pub fn is_key_of_member(&self, node: u32, public_key: &str) -> bool {
        let member = self.members.get(&node);
        member.zip(canonical::parse_hex(public_key)).is_some_and(|(member, der)| {
            let stored = member.key_hash.strip_prefix("sha256:").unwrap_or(&member.key_hash);
            stored.eq_ignore_ascii_case(&canonical::hex(&Sha256::digest(der)))
        })
    }

    /// The voters' public keys that are listed in the last signed checkpoint. Keys that no longer
    /// belong to a cluster member are left out.
    pub fn stored_public_keys(&self) -> PublicKeys {
        let named = self.last_checkpoint.iter().flat_map(|last| last.checkpoint.voters.clone());
        named.filter(|(node, key)| self.is_key_of_member(*node, key)).collect()
    }

    /// Drafts a checkpoint that covers the newest history record. The draft lists only the voters
    /// whose public key is in `keys`.
    pub fn draft_checkpoint(
        &self,
        change: Option<&MemberChange>,
        mut keys: PublicKeys,
        time: Time,
    ) -> Checkpoint {
        let voters = self.voters_after(change);
        keys.retain(|node, _| voters.contains(node));
        Checkpoint {
            cluster: self.cluster.id.clone(),
            incarnation: self.cluster.incarnation,
            index: self.chain.index,
            link: chain::to_text(&self.chain.proof.head),
            computed_from: self.chain.proof.first,
            floor: self.chain.floor_index.max(1),
            reads_from: self.reads_from(),
            time,
            voters: keys,
            later_members: serde_json::Map::new(),
        }
    }

    /// The name of the first field of a draft checkpoint that contradicts this State, if any. The
    /// caller must check the field `link` itself. This State may be newer than the draft and may
    /// have pruned more records, so the draft's retention bounds may be lower than this State's.
    pub fn disputed_checkpoint_member(
        &self,
        draft: &Checkpoint,
        change: Option<&MemberChange>,
    ) -> Option<&'static str> {
        let voters = self.voters_after(change);
        let stored = self.stored_public_keys();
        let is_right = |(node, key): (&u32, &String)| {
            voters.contains(node) && self.is_key_of_member(*node, key)
        };
        let is_dropped = |node: &u32| stored.contains_key(node) && !draft.voters.contains_key(node);
        let has_right_voters = draft.voters.iter().all(is_right)
            && !voters.iter().any(is_dropped)
            && is_majority(draft.voters.len(), voters.len());
        let checks = [
            ("cluster", draft.cluster == self.cluster.id),
            ("incarnation", draft.incarnation == self.cluster.incarnation),
            ("index", (self.signed_to() + 1..=self.chain.index).contains(&draft.index)),
            ("computed_from", (1..=self.chain.proof.first).contains(&draft.computed_from)),
            ("floor", draft.floor <= self.chain.floor_index.max(1)),
            ("reads_from", draft.reads_from <= self.reads_from()),
            ("voters", has_right_voters),
            ("a further member", draft.later_members.is_empty()),
        ];
        checks.into_iter().find(|(_, agrees)| !agrees).map(|(member, _)| member)
    }

    /// The record index and hash from which a voter recomputes the hash chain over record digests,
    /// to check a proposed checkpoint before signing it. They are those of the last signed
    /// checkpoint. If there is none, or it is older than the chain's first record, they are those
    /// of the chain's start.
    pub fn last_agreed_link(&self) -> (u64, Hash) {
        let proof = &self.chain.proof;
        let last = self.last_checkpoint.as_ref().map(|last| &last.checkpoint);
        let last = last.filter(|last| last.index >= proof.first);
        let signed = last.and_then(|last| Some((last.index, chain::from_text(&last.link)?)));
        signed.unwrap_or((proof.first.saturating_sub(1), proof.begin))
    }

    /// Whether enough nodes have signed a new checkpoint. The signers must be a majority of the
    /// current voters. They must also be a majority of the voters that the previous checkpoint
    /// lists, because `tiebeam verify` checks each checkpoint against the keys in the previous one.
    /// The second rule is waived if too few of those voters are left in the cluster, as after a
    /// recovery.
    pub fn has_enough_signers(&self, signers: &BTreeSet<u32>) -> bool {
        let voters = self.voters_after(None);
        let named = self.last_checkpoint.as_ref().map_or(0, |last| last.checkpoint.voters.len());
        let stored = self.stored_public_keys();
        let named_signers = stored.keys().filter(|node| signers.contains(node)).count();
        is_majority(voters.intersection(signers).count(), voters.len())
            && (is_majority(named_signers, named) || !is_majority(stored.len(), named))
    }
}

#[cfg(test)]
mod tests;
