//! Stores and loads [`State::bases`], so that a running job costs only what has changed since it
//! began.
//!
//! From [`crate::feature_level::BASE_PATCHES`] on, each base is a patch of the next newer one, and
//! the newest is a patch of the configuration. The patches are a member of their own. An older
//! program skips that member, and so gets far enough to say that it needs a newer version.

use crate::config::tree::{ConfigTree, TreePatch};
use crate::replicated_state::State;
use imbl::OrdMap;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

type Bases = OrdMap<u64, (u32, ConfigTree)>;

/// The revision, the number of jobs and the patch of each base, newest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BasePatches(Vec<(u64, u32, TreePatch)>);

impl BasePatches {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of(state: &State) -> BasePatches {
        let mut newer = &state.config;
        let patches = state.bases.iter().rev().map(|(revision, (jobs, tree))| {
            (*revision, *jobs, tree.as_patch_of(std::mem::replace(&mut newer, tree)))
        });
        BasePatches(patches.collect())
    }

    pub(super) fn add_to(self, state: &mut State) -> serde_json::Result<()> {
        let mut tree = state.config.clone();
        for (revision, jobs, patch) in self.0 {
            tree = tree.patched(patch).ok_or_else(|| {
                serde_json::Error::custom(format!("the patch of revision {revision} does not fit"))
            })?;
            state.bases.insert(revision, (jobs, tree.clone()));
        }
        Ok(())
    }
}

/// Reads bases that are stored whole. Each shares its nodes with the previous one before the next
/// is read, so the peak of memory does not grow with their number.
pub(crate) fn deserialize_whole<'de, D: Deserializer<'de>>(input: D) -> Result<Bases, D::Error> {
    struct OneByOne;

    impl<'de> Visitor<'de> for OneByOne {
        type Value = Bases;

        fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("configurations by revision")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut stored: M) -> Result<Bases, M::Error> {
            let (mut bases, mut previous) = (Bases::new(), ConfigTree::new());
            while let Some((revision, (jobs, tree))) = stored.next_entry::<_, (_, ConfigTree)>()? {
                previous = tree.sharing_nodes_with(&previous);
                bases.insert(revision, (jobs, previous.clone()));
            }
            Ok(bases)
        }
    }

    input.deserialize_map(OneByOne)
}

#[cfg(test)]
mod tests;
