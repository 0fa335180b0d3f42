//! The size limit of the configuration, and the reserve above it.
//!
//! The limit for ordinary changes is 4 MiB. Device holds (reservations), cluster members, databases
//! and login fields may use a reserve above the limit, because they must still be writable when the
//! configuration is full.

use super::path::ConfigPath;
use super::tree::{ConfigTree, TreeError};
use crate::feature_level;
use crate::replicated_state::State;
use serde_json::Value;
use tiebeam_proto::limits::{CONFIG_LIMITS, CONFIG_RESERVE_BYTES};

/// The hint that tells users how to shrink a full configuration.
pub const FULL_CONFIG_HINT: &str =
    "delete values, or put the fields that devices share into a profile";

/// The percentage of the size limit from which the configuration's size is reported as a problem.
pub const WARN_PERCENT: usize = 80;

fn is_allowed_over_size_limit(path: &ConfigPath, level: u32) -> bool {
    let names: Vec<_> = path.segments().collect();
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    match names[..] {
        ["nodes", _, "labels", ..] => false,
        ["nodes", _, ..] => true,
        ["devices", _, "held" | "pins", ..] => true,
        ["users", _, "login_enabled" | "credential"] => true,
        _ if level < feature_level::SITE_SAFETY => false,
        ["databases" | "volumes" | "remote_volumes", _, ..] => true,
        // A full configuration must not keep a directory from taking rights away.
        ["users", _, "group" | "additional_groups" | "left" | "locked" | "stopped"] => true,
        ["schedules", _, "paused" | "user" | "account"] => true,
        // Only the schedule of a database's backup has a colon in its name.
        ["schedules", name, ..] => name.contains(':'),
        _ => false,
    }
}

/// The largest section, or the largest entry of `app`, with its size. Every user can read a
/// problem, so no deeper name is given.
pub fn largest_path(config: &ConfigTree) -> Option<(ConfigPath, usize)> {
    let largest_below = |at: &ConfigPath| {
        let children = config.get(at)?.as_map()?.iter();
        let (name, node) = children.max_by_key(|(_, node)| node.size_bytes())?;
        Some((at.child(name), node.size_bytes()))
    };
    let (section, bytes) = largest_below(&ConfigPath::root())?;
    if section.as_str() == "app" { largest_below(&section) } else { Some((section, bytes)) }
}

impl State {
    /// Returns `config` with `value` set at `path` under the next revision, unless that exceeds the
    /// size limit.
    pub(crate) fn with_value_within_size_limit(
        &self,
        config: &ConfigTree,
        path: &ConfigPath,
        value: &Value,
    ) -> Result<ConfigTree, TreeError> {
        let changed = config.set(path, value, self.revision + 1)?;
        let bytes = changed.size_bytes();
        if bytes <= CONFIG_LIMITS.1 || changed.hash() == config.hash() {
            return Ok(changed);
        }
        let fits_reserve = is_allowed_over_size_limit(path, self.feature_level)
            && bytes <= CONFIG_LIMITS.1 + CONFIG_RESERVE_BYTES;
        if self.feature_level >= feature_level::ACCOUNTS
            && (bytes <= config.size_bytes() || fits_reserve)
        {
            return Ok(changed);
        }
        Err(TreeError::TreeTooLarge(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use serde_json::json;

    fn full_state(level: u32) -> State {
        let mut state = State { feature_level: level, ..fixture::single_node_state() };
        let mut count = 0;
        for size in [60_000, 600, 1] {
            let value = json!("x".repeat(size));
            loop {
                let at = ConfigPath::parse(&format!("app/k{count}")).unwrap();
                let Ok(config) = state.with_value_within_size_limit(&state.config, &at, &value)
                else {
                    break;
                };
                state.config = config;
                count += 1;
            }
        }
        state
    }

    #[test]
    fn a_full_configuration_takes_holds_members_and_lock_outs_from_level_9_on() {
        let long = json!("y".repeat(100));
        for (level, has_reserve) in
            [(feature_level::MAKERS, false), (feature_level::ACCOUNTS, true)]
        {
            let state = full_state(level);
            let fits = |path: &str| {
                state
                    .with_value_within_size_limit(
                        &state.config,
                        &ConfigPath::parse(path).unwrap(),
                        &long,
                    )
                    .is_ok()
            };
            for path in ["devices/n1/held", "nodes/12", "nodes/11/suspended", "users/a/credential"]
            {
                assert_eq!(fits(path), has_reserve, "{path} at level {level}");
            }
            for path in ["app/more", "devices/n1", "nodes/11/labels/rack", "users/eve"] {
                assert!(!fits(path), "{path} at level {level}");
            }
        }
    }

    #[test]
    fn a_leaver_fits_the_reserve_from_level_20_on() {
        for field in ["group", "additional_groups", "left", "locked", "stopped"] {
            let at = ConfigPath::parse(&format!("users/jane/{field}")).unwrap();
            assert!(is_allowed_over_size_limit(&at, feature_level::SITE_SAFETY), "{field}");
            assert!(!is_allowed_over_size_limit(&at, feature_level::CHECKPOINTS), "{field}");
        }
    }

    #[test]
    fn above_the_limit_a_value_may_still_shrink() {
        let mut state = full_state(feature_level::ACCOUNTS);
        let held = ConfigPath::parse("devices/n1/held").unwrap();
        let hold = json!("y".repeat(60_000));
        state.config = state.with_value_within_size_limit(&state.config, &held, &hold).unwrap();
        let set = |bytes: usize| {
            let at = ConfigPath::parse("app/k0").unwrap();
            state.with_value_within_size_limit(&state.config, &at, &json!("z".repeat(bytes)))
        };
        assert!(set(60_000).is_ok());
        assert!(set(60_001).is_err());
    }
}
