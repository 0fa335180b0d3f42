//! Refusals for size. Each names paths to go on with, and only such that the caller may read.

use crate::framework::error::list_some;
use crate::shared::config_path_permits::permitted_paths;
use crate::{JobError, Run};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::diff::{self, Difference};
use tiebeam_core::config::size_limit::largest_of;
use tiebeam_core::config::tree::{TreeError, TreeNode};
use tiebeam_proto::FailureCause;
use tiebeam_proto::limits::VALUES_BYTES_MAX;

const NAMED_MAX: usize = 3;

fn too_large(error: TreeError, advice: Option<String>) -> JobError {
    let text = JobError::from(error).to_string();
    JobError::caused(FailureCause::TooLarge, text + &advice.unwrap_or_default())
}

/// The largest keys of a map, as paths.
pub(crate) fn largest_keys(at: &ConfigPath, node: &TreeNode) -> Option<String> {
    let mut keys = Vec::from_iter(node.as_map()?.unordered());
    keys.sort_unstable_by_key(|(name, child)| (Reverse(child.size_bytes()), *name));
    let paths = keys.into_iter().take(NAMED_MAX).map(|(name, _)| at.child(name));
    Some(list_some(&Vec::from_iter(paths), NAMED_MAX))
}

impl Run {
    fn readable_paths(&self) -> Vec<ConfigPath> {
        Vec::from_iter(permitted_paths(self, "config_get").unwrap_or([ConfigPath::root()].into()))
    }

    /// The refusal of a change at `at` that is too large to be undone.
    pub(crate) fn refuse_change(&self, at: &ConfigPath, node: Option<&TreeNode>) -> JobError {
        let may_read = self.readable_paths().iter().any(|own| own.covers(at));
        let keys = node.filter(|_| may_read).and_then(|node| largest_keys(at, node));
        too_large(TreeError::ChangeTooLarge, keys.map(|keys| format!(", such as {keys}")))
    }

    /// Refuses to delete, replace or move all of `at`, before the job copies it.
    pub(crate) fn check_removable(&self, at: &ConfigPath) -> Result<(), JobError> {
        match self.config().get(at).filter(|node| node.size_bytes() > VALUES_BYTES_MAX) {
            Some(node) => Err(self.refuse_change(at, Some(node))),
            None => Ok(()),
        }
    }

    /// Refuses differences that are too large for one change.
    pub(crate) fn check_differences(&self, all: &[Difference]) -> Result<(), JobError> {
        diff::check_size(all).map_err(|error| match all.iter().max_by_key(|it| it.size_bytes()) {
            Some(largest) if largest.size_bytes() > VALUES_BYTES_MAX => {
                let sides = largest.old.iter().chain(&largest.new);
                self.refuse_change(
                    &largest.at,
                    sides.max_by_key(|it| it.size_bytes()).map(|it| &**it),
                )
            }
            _ => {
                let readable = BTreeSet::from_iter(self.readable_paths());
                let mut own = Vec::from_iter(all.iter().filter(|it| it.at.is_within(&readable)));
                own.sort_by_cached_key(|it| Reverse(it.size_bytes()));
                let paths = Vec::from_iter(own.iter().take(NAMED_MAX).map(|it| it.at.as_str()));
                too_large(
                    error,
                    (!own.is_empty()).then(|| format!(", such as {}", paths.join(", "))),
                )
            }
        })
    }

    /// Checks the writes of `draft`, which is this run or a fork of it.
    pub(crate) fn check_size_of(&self, draft: &Run) -> Result<(), JobError> {
        draft.size_verdict().map_err(|error| {
            let largest = largest_of(&self.state().config, self.readable_paths())
                .filter(|(path, _)| !path.is_root() && error != TreeError::ChangeTooLarge);
            let advice = largest.map(|(path, bytes)| {
                let kib = bytes.div_ceil(1024);
                format!(". The largest path that you may read is {path}, with {kib} KiB")
            });
            too_large(error, advice)
        })
    }

    pub(crate) fn check_size(&self) -> Result<(), JobError> {
        self.check_size_of(self)
    }
}
