//! The setting `locks.prefixes`, which keeps lock keys and values apart.

use crate::config::keys::has_leaf;
use crate::config::path::ConfigPath;
use crate::config::tree::ConfigTree;
use crate::config::validation::Violation;
use crate::feature_level::LEASES;
use crate::replicated_state::State;
use tiebeam_proto::keys::path_of_key;
use tiebeam_proto::locks::PREFIX;

pub const PREFIXES_PATH: &str = "settings/locks/prefixes";

/// Whether the setting may have this text.
pub fn is_prefix(text: &str) -> bool {
    text.strip_suffix('/').is_some_and(|it| it.split('/').all(|name| !name.is_empty()))
        && ConfigPath::parse(&path_of_key(text)).is_ok()
}

impl State {
    pub fn lock_prefixes(&self) -> Vec<String> {
        self.lock_prefixes_in(&self.config)
    }

    fn lock_prefixes_in(&self, config: &ConfigTree) -> Vec<String> {
        match config.get_by_segments(&["settings", "locks", "prefixes"]) {
            _ if self.feature_level < LEASES => Vec::new(),
            Some(setting) => setting.parse().unwrap_or_default(),
            None => Vec::from_iter(self.leases.has_default_prefix.then(|| PREFIX.to_owned())),
        }
    }

    /// Whether this key, or all keys with this prefix, are lock keys.
    pub fn is_lock_key(&self, key: &str) -> bool {
        self.lock_prefixes().iter().any(|prefix| key.starts_with(prefix))
    }

    /// No value may lie below a prefix, and no lock key outside the prefixes.
    pub(crate) fn check_lock_prefixes(&self, config: &ConfigTree) -> Result<(), Violation> {
        let (old, new) = (self.lock_prefixes(), self.lock_prefixes_in(config));
        for prefix in &new {
            let at = path_of_key(prefix);
            let node = config.get(&ConfigPath::from_unchecked(&at));
            if node.is_some_and(|node| node.as_map().is_some() && has_leaf(node)) {
                let why = match old.contains(prefix) {
                    true => {
                        "the general setting locks.prefixes keeps it for locks: use another path"
                    }
                    false => "it has values, so it cannot be a lock prefix: move or delete them",
                };
                return Err(Violation { at, why: why.to_owned() });
            }
        }
        let is_kept = |key: &str| new.iter().any(|prefix| key.starts_with(prefix));
        for prefix in old.iter().filter(|prefix| !is_kept(prefix)) {
            if let Some((key, _)) = self.leases.keys_below(prefix).find(|(key, _)| !is_kept(key)) {
                let why = format!("{prefix} still has the key {key}: keep it, or delete its keys");
                return Err(Violation { at: PREFIXES_PATH.to_owned(), why });
            }
        }
        Ok(())
    }
}
