//! Reloads the settings on SIGHUP, and names those that need a restart.
//!
//! This module only compares. The daemon reads the file, calls [`merge_reloaded_settings`], applies
//! the result and logs the changed keys.

use super::{NodeSettings, key_table::KEYS};

/// The outcome of reading the settings again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsReloadOutcome {
    /// The effective settings: the new values of reloadable keys, and the old values of all others.
    pub settings: NodeSettings,
    /// Changed keys that take effect at once.
    pub applied: Vec<&'static str>,
    /// Changed keys that take effect after a restart.
    pub restart: Vec<&'static str>,
}

/// Compares the settings in force with those that were just read.
pub fn merge_reloaded_settings(old: &NodeSettings, new: &NodeSettings) -> SettingsReloadOutcome {
    let mut applied = Vec::new();
    let mut restart = Vec::new();
    // Serializing `NodeSettings` to JSON cannot fail.
    let old_json = serde_json::to_value(old).unwrap_or_default();
    let mut json = serde_json::to_value(new).unwrap_or_default();
    for key in KEYS {
        let pointer = key.json_pointer();
        let before = old_json.pointer(&key.json_pointer());
        let (Some(before), Some(now)) = (before, json.pointer_mut(&pointer)) else { continue };
        if before == now {
            continue;
        }
        if key.reloadable {
            applied.push(key.path);
        } else {
            *now = before.clone();
            restart.push(key.path);
        }
    }
    let settings = serde_json::from_value(json).unwrap_or_else(|_| old.clone());
    SettingsReloadOutcome { settings, applied, restart }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{LogLevel, LoggingSettings},
        *,
    };

    #[test]
    fn live_keys_change_and_the_others_are_named() {
        let old = NodeSettings::default();
        let mut new = old.clone();
        new.log.level = LogLevel::Trace;
        new.exec.enabled = true;
        new.raft.tick_ms = 20;
        new.advertise = Some("n11:1".to_owned());
        let result = merge_reloaded_settings(&old, &new);
        assert_eq!(result.applied, ["exec.enabled", "log.level"]);
        assert_eq!(result.restart, ["advertise", "raft.tick_ms"]);
        let log = LoggingSettings { level: LogLevel::Trace, ..LoggingSettings::default() };
        let mut expected = NodeSettings { log, ..old.clone() };
        expected.exec.enabled = true;
        assert_eq!(result.settings, expected);
        let nothing = merge_reloaded_settings(&old, &old);
        assert_eq!((nothing.settings, nothing.applied.len() + nothing.restart.len()), (old, 0));
    }
}
