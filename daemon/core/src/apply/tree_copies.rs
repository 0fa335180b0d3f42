//! Archives copies of the whole configuration, so that an old revision is rebuilt from few diffs.
//!
//! A copy is a record of its own. It directly follows the record of the job that made its revision,
//! so it is found without an index. A large one is cut into pieces, and each of the next revisions
//! brings one, so that no step of apply handles the whole tree. Until then it is a base.

use super::ApplyContext;
use super::cluster_recovery::GAP;
use crate::ConfigPath;
use crate::config::tree::{ConfigTree, Redacted};
use crate::feature_level::LARGE_CONFIG;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use tiebeam_proto::limits::SMALL_CONFIG_BYTES;
use tiebeam_proto::pieces::{PIECE_BYTES, last_path};
use tiebeam_proto::record::{FORMAT, FullTree, JobRecord, TreePiece, TreeRecord};
use tiebeam_proto::time::Time;
use tiebeam_proto::{chain, whole_floats};

/// Only a multiple of this revision has a copy.
pub const TREE_EVERY: u64 = 1_000;
/// A copy is due once the revisions since the last one have this many times its bytes. Copies then
/// take at most a fifth of the history.
const RECORDS_PER_COPY: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TreeCopies {
    /// The bytes of the records of the revisions since the last copy began.
    pub(super) record_bytes: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unfinished: Option<UnfinishedCopy>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct UnfinishedCopy {
    revision: u64,
    pieces: u32,
    /// The path at which the last piece has ended.
    after: String,
}

impl TreeCopies {
    pub(crate) fn is_unused(&self) -> bool {
        *self == TreeCopies::default()
    }
}

#[derive(Serialize)]
struct TypedTreeRecord<C> {
    #[serde(flatten)]
    record: TreeRecord<C>,
    #[serde(skip_serializing_if = "Option::is_none")]
    whole_floats: Option<String>,
}

impl State {
    /// Holds the present configuration if its `revision` may get a copy.
    pub(super) fn retain_config_for_archive(&mut self, revision: u64) {
        if revision.is_multiple_of(TREE_EVERY) {
            self.retain_base_config(revision);
        }
    }

    /// Archives the copy or piece that is due. Call this right after archiving `job`.
    pub(super) fn archive_full_config(
        &mut self,
        entry: &mut ApplyContext,
        job: &JobRecord,
        time: Time,
    ) {
        let Some(revision) = job.result.result_revision else { return };
        if revision.is_multiple_of(TREE_EVERY) {
            self.abandon_tree_copy();
            self.begin_copy(entry, revision, time);
        }
        if let Some(copy) = self.tree_copies.unfinished.take_if(|it| it.revision <= revision) {
            self.archive_piece(entry, copy, time);
        }
    }

    /// A restore skips the revisions that would have brought the remaining pieces.
    fn abandon_tree_copy(&mut self) {
        if let Some(copy) = self.tree_copies.unfinished.take() {
            self.release_base_config(copy.revision);
        }
    }

    fn held_tree(&self, revision: u64) -> ConfigTree {
        self.bases.get(&revision).expect("it is held since it was made").1.clone()
    }

    fn begin_copy(&mut self, entry: &mut ApplyContext, revision: u64, time: Time) {
        let (tree, is_early) = (self.held_tree(revision), self.feature_level < LARGE_CONFIG);
        let has_paid = self.tree_copies.record_bytes >= RECORDS_PER_COPY * tree.size_bytes();
        if is_early || has_paid || revision.is_multiple_of(GAP) {
            self.tree_copies.record_bytes = 0;
            if !is_early && tree.size_bytes() > SMALL_CONFIG_BYTES {
                let copy = UnfinishedCopy { revision, pieces: 0, after: String::new() };
                self.tree_copies.unfinished = Some(copy);
                return;
            }
            let has_floats = self.has_number_types_at(revision) && tree.root().float_digest() != 0;
            let whole_floats =
                has_floats.then(|| whole_floats::places([&tree.root().to_redacted_value()]));
            let root = chain::to_text(&tree.hash());
            let tree = FullTree { revision, root, config: Redacted(tree.root()), piece: None };
            let record = TreeRecord { format: FORMAT, tree, time };
            self.archive_record(entry, &TypedTreeRecord { record, whole_floats }, None);
        }
        self.release_base_config(revision);
    }

    fn archive_piece(&mut self, entry: &mut ApplyContext, copy: UnfinishedCopy, time: Time) {
        let UnfinishedCopy { revision, pieces, after } = copy;
        let tree = self.held_tree(revision);
        let piece_after = |path: &str, bytes| {
            let (path, root) = (ConfigPath::from_unchecked(path), tree.root().as_map());
            root.expect("the root is a map").piece(&Vec::from_iter(path.segments()), bytes)
        };
        let config = piece_after(&after, PIECE_BYTES);
        let after = last_path("", &config);
        let is_last = piece_after(&after, 1) == serde_json::json!({});
        let whole_floats = Some(whole_floats::places([&config])).filter(|it| !it.is_empty());
        let (root, piece) = (chain::to_text(&tree.hash()), TreePiece { is_last, number: pieces });
        let tree = FullTree { revision, root, config, piece: Some(piece) };
        let record = TreeRecord { format: FORMAT, tree, time };
        self.archive_record(entry, &TypedTreeRecord { record, whole_floats }, None);
        match is_last {
            true => self.release_base_config(revision),
            false => {
                let rest = UnfinishedCopy { revision, pieces: pieces + 1, after };
                self.tree_copies.unfinished = Some(rest);
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
