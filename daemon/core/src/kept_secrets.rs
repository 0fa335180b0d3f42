//! The secrets below `app` that recent revisions have replaced or deleted, for undos and rollbacks.
//!
//! The history has only a hash of each secret. So State keeps their ciphertexts for some weeks,
//! outside the configuration, where no read reaches them.

use crate::access::credential_expiry::Now;
use crate::config::path::ConfigPath;
use crate::config::tree::{ConfigTree, TreeNode, sealed_secret_digest};
use crate::replicated_state::State;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_proto::limits::{KEPT_SECRETS_BYTES_MAX, SMALL_CONFIG_BYTES};
use tiebeam_proto::record::{Change, is_hidden_secret};
use tiebeam_proto::time::Time;

const DAY_US: u64 = 86_400 * 1_000_000;
/// Friday's change may be undone on Monday, or after a holiday.
const KEPT_US: u64 = 30 * DAY_US;

/// Encrypted secrets, by their paths. A hash would not do, because anybody can store a copy of one.
pub type SealedByPath = BTreeMap<String, Value>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeptSecrets {
    by_revision: OrdMap<u64, Arc<Kept>>,
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Kept {
    expires_us: u64,
    until: Option<Time>,
    bytes: usize,
    secrets: SealedByPath,
}

impl KeptSecrets {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_revision.is_empty()
    }

    /// The secrets that this revision and the later ones have taken away, with their paths.
    pub fn since(&self, revision: u64, now: Now) -> impl Iterator<Item = (&String, &Value)> {
        let later = self.by_revision.range(revision..).map(|(_, kept)| kept);
        let valid = later.filter(move |kept| now.is_before_expiry(kept.expires_us, kept.until));
        valid.flat_map(|kept| &kept.secrets)
    }

    /// Drops the old secrets at and below a path, also at the paths from which they were moved.
    pub(crate) fn forget(&mut self, at: &str) {
        let all = self.by_revision.clone();
        let secrets = all.values().flat_map(|kept| &kept.secrets);
        let own = secrets.filter(|(path, _)| tiebeam_proto::path::covers(at, path));
        let digests = BTreeSet::from_iter(own.map(|(_, secret)| sealed_secret_digest(secret)));
        let is_forgotten = |secret: &Value| digests.contains(&sealed_secret_digest(secret));
        for (revision, kept) in all.iter().filter(|it| it.1.secrets.values().any(is_forgotten)) {
            let mut rest = Kept::clone(kept);
            rest.secrets.retain(|_, secret| !is_forgotten(secret));
            rest.bytes = size_of_secrets(&rest.secrets);
            self.bytes -= kept.bytes - rest.bytes;
            match rest.secrets.is_empty() {
                true => self.by_revision.remove(revision),
                false => self.by_revision.insert(*revision, Arc::new(rest)),
            };
        }
    }
}

fn size_of_secrets(secrets: &SealedByPath) -> usize {
    secrets.values().map(|sealed| sealed.to_string().len()).sum()
}

/// The paths at and below `at` that have a secret.
pub fn sealed_paths(config: &ConfigTree, at: &ConfigPath) -> Vec<ConfigPath> {
    let sealed = secret_nodes(config, at).into_iter().filter(|(_, node)| node.is_sealed());
    sealed.map(|(at, _)| at).collect()
}

/// The secrets at and below `at`, also those of which an old revision has only the hash.
pub fn secret_nodes<'a>(
    config: &'a ConfigTree,
    at: &ConfigPath,
) -> Vec<(ConfigPath, &'a TreeNode)> {
    fn collect<'a>(
        at: ConfigPath,
        node: &'a TreeNode,
        found: &mut Vec<(ConfigPath, &'a TreeNode)>,
    ) {
        if node.secret_digest().is_some() {
            return found.push((at, node));
        }
        let children = node.children().filter(|(_, it)| it.as_map().is_some() || it.is_sealed());
        children.for_each(|(name, child)| collect(at.child(name), child, found));
    }
    let mut found = Vec::new();
    config.get(at).into_iter().for_each(|node| collect(at.clone(), node, &mut found));
    found
}

/// Each secret of a redacted value, with its path and its hash.
pub fn hidden_secrets(at: ConfigPath, value: &Value) -> Vec<(ConfigPath, &str)> {
    match value.as_object() {
        Some(_) if is_hidden_secret(value) => {
            Vec::from_iter(value["secret"].as_str().map(|digest| (at, digest)))
        }
        Some(map) => map.iter().flat_map(|(key, it)| hidden_secrets(at.child(key), it)).collect(),
        None => Vec::new(),
    }
}

/// The ciphertexts that `config` has for the secrets of a redacted value at `at`.
pub fn sealed_secrets(config: &ConfigTree, at: ConfigPath, value: &Value) -> SealedByPath {
    let sealed = |(at, digest): (ConfigPath, &str)| {
        let stored = config.get(&at)?.to_sealed_value();
        (sealed_secret_digest(&stored) == Some(digest)).then(|| (at.as_str().to_owned(), stored))
    };
    hidden_secrets(at, value).into_iter().filter_map(sealed).collect()
}

impl State {
    /// All secrets that one change takes away fit.
    fn kept_bytes_max(&self) -> usize {
        match self.feature_level {
            crate::feature_level::LARGE_CONFIG.. => KEPT_SECRETS_BYTES_MAX,
            _ => SMALL_CONFIG_BYTES,
        }
    }

    pub(crate) fn evict_kept_secrets(&mut self) {
        let (bytes_max, kept) = (self.kept_bytes_max(), &mut self.kept_secrets);
        while let Some((revision, oldest)) = kept.by_revision.get_min().cloned() {
            if kept.bytes <= bytes_max && self.clock_us < oldest.expires_us {
                return;
            }
            kept.bytes -= oldest.bytes;
            kept.by_revision.remove(&revision);
        }
    }

    /// Call this when `changes` have made the newest revision of the configuration `before`.
    pub(crate) fn keep_replaced_secrets(&mut self, before: &ConfigTree, changes: &[Change]) {
        if self.feature_level < crate::feature_level::KEPT_SECRETS {
            return;
        }
        let mut secrets = SealedByPath::new();
        for change in changes {
            let at = ConfigPath::from_unchecked(&change.path);
            if let Some(old) = change.old.as_ref().filter(|_| at.section() == "app") {
                secrets.extend(sealed_secrets(before, at, old));
            }
        }
        let bytes = size_of_secrets(&secrets);
        if (1..=self.kept_bytes_max()).contains(&bytes) {
            let is_long = self.feature_level >= crate::feature_level::SECRET_ANSWERS;
            let kept_us = if is_long { KEPT_US } else { DAY_US };
            let expires_us = self.clock_us.saturating_add(kept_us);
            let kept = Kept { expires_us, until: self.wall_clock_expiry(kept_us), bytes, secrets };
            self.kept_secrets.by_revision.insert(self.revision, Arc::new(kept));
            self.kept_secrets.bytes += bytes;
        }
        self.evict_kept_secrets();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::diff::diff_trees;
    use crate::config::path::path;
    use crate::config::tree::encode_sealed_secret;
    use crate::fixture::{apply_next_entry, command_intent_entry, single_node_state};

    fn replace(state: &mut State, name: &str, bytes: usize) {
        let before = state.config.clone();
        state.revision += 1;
        let digest = format!("sha256:{:064x}", state.revision);
        let sealed = encode_sealed_secret(&"x".repeat(bytes), &digest);
        state.config = before.set(&path(&["app", name]), &sealed, state.revision).unwrap();
        let changes = diff_trees(&before, &state.config, &ConfigPath::root());
        state.keep_replaced_secrets(&before, &changes);
    }

    fn has(state: &State, revision: u64) -> bool {
        let now = Now { clock_us: state.clock_us, wall: state.wall };
        state.kept_secrets.by_revision.contains_key(&revision)
            && state.kept_secrets.since(revision, now).next().is_some()
    }

    #[test]
    fn at_level_23_secrets_are_kept_for_a_day_and_the_oldest_go_first() {
        let mut state = single_node_state();
        state.feature_level = crate::feature_level::KEPT_SECRETS - 1;
        (0..2).for_each(|_| replace(&mut state, "a", 60_000));
        assert!(state.kept_secrets.is_empty(), "an older node would not keep it");

        state.feature_level += 1;
        let first = state.revision + 1;
        (0..100).for_each(|_| replace(&mut state, "a", 60_000));
        assert!(state.kept_secrets.bytes <= state.kept_bytes_max());
        assert!(!has(&state, first) && has(&state, first + 40) && has(&state, state.revision));

        state.clock_us += DAY_US;
        assert!(!has(&state, state.revision));
        replace(&mut state, "new", 1);
        assert_eq!(state.kept_secrets, KeptSecrets::default());
    }

    #[test]
    fn an_entry_that_changes_no_value_drops_expired_secrets() {
        let mut state = single_node_state();
        (0..2).for_each(|_| replace(&mut state, "a", 1));

        // Each entry advances the clock by one microsecond.
        state.clock_us += KEPT_US - 2;
        apply_next_entry(&mut state, command_intent_entry(11));
        assert!(has(&state, state.revision));
        apply_next_entry(&mut state, command_intent_entry(11));
        assert_eq!(state.kept_secrets, KeptSecrets::default());
    }

    #[test]
    fn forgetting_a_path_keeps_the_secrets_of_the_others() {
        let mut state = single_node_state();
        ["a", "ab", "a", "ab", "a"].into_iter().for_each(|name| replace(&mut state, name, 10));
        state.kept_secrets.forget("app/a");
        let now = Now { clock_us: state.clock_us, wall: state.wall };
        let kept = Vec::from_iter(state.kept_secrets.since(0, now));
        assert_eq!(Vec::from_iter(kept.iter().map(|it| it.0)), ["app/ab"]);
        assert_eq!(state.kept_secrets.bytes, kept[0].1.to_string().len());
    }
}
