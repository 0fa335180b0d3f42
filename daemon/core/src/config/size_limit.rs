//! The size limit of the configuration, and the reserve above it.
//!
//! Device holds (reservations), cluster members, databases and login fields may use a reserve above
//! the limit, because they must still be writable when the configuration is full. An undo, a new
//! value of a secret and the cluster's own sections may use the first part of that reserve. However
//! often they do, the rest stays free.

use super::diff::diff_trees;
use super::path::{ConfigPath, without_descendants};
use super::tree::{ConfigTree, LeafLimit, TreeError, TreeNode, sealed_secret_digest};
use crate::feature_level;
use crate::raft_proposal::PlannedStateWrite;
use crate::replicated_state::State;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_proto::limits::{
    APP_VALUE_BYTES_MAX, CONFIG_LIMITS, CONFIG_RESERVE_BYTES, CONFIG_UNDO_RESERVE_BYTES,
    CONFIG_VALUES_MAX, SMALL_CONFIG_BYTES, VALUES_BYTES_MAX,
};

/// A reserve has room for one value for each of so many bytes.
const RESERVE_BYTES_PER_VALUE: usize = 64;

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
        ["databases" | "freezes" | "volumes" | "remote_volumes", _, ..] => true,
        // A full configuration must not keep a directory from taking rights away.
        ["users", _, "group" | "additional_groups" | "left" | "locked" | "stopped"] => true,
        ["schedules", _, "paused" | "user" | "account"] => true,
        // Only the schedule of a database's backup has a colon in its name.
        ["schedules", name, ..] => name.contains(':'),
        _ => false,
    }
}

/// What a configuration may have without a reserve.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SizeLimit {
    pub bytes: usize,
    /// Up to this size, `values` does not apply.
    small_bytes: usize,
    pub values: usize,
}

impl SizeLimit {
    pub fn of_level(level: u32) -> SizeLimit {
        let is_large = level >= feature_level::LARGE_CONFIG;
        let bytes = if is_large { CONFIG_LIMITS.1 } else { SMALL_CONFIG_BYTES };
        SizeLimit { bytes, small_bytes: SMALL_CONFIG_BYTES, values: CONFIG_VALUES_MAX }
    }

    fn check(self, config: &ConfigTree, reserve: usize) -> Result<(), TreeError> {
        let (bytes, values) = (config.size_bytes(), config.root().value_count());
        if bytes > self.bytes + reserve {
            return Err(TreeError::TreeTooLarge { bytes, bytes_max: self.bytes });
        }
        if bytes > self.small_bytes + reserve
            && values > self.values + reserve / RESERVE_BYTES_PER_VALUE
        {
            return Err(TreeError::TooManyValues { values, values_max: self.values });
        }
        Ok(())
    }

    /// How full the configuration is, and of what: `64 MiB` or `300000 values`.
    pub fn percent_used(self, config: &ConfigTree) -> (usize, String) {
        let of_bytes = |limit: usize| config.size_bytes() * 100 / limit;
        let of_values = config.root().value_count() * 100 / self.values;
        match of_values.min(of_bytes(self.small_bytes)) {
            percent if percent > of_bytes(self.bytes) => {
                (percent, format!("{} values", self.values))
            }
            _ => (of_bytes(self.bytes), format!("{} MiB", self.bytes >> 20)),
        }
    }

    /// Below [`feature_level::LARGE_CONFIG`] the number of values decides nothing.
    fn has_grown(self, old: Option<&Arc<TreeNode>>, new: Option<&Arc<TreeNode>>) -> bool {
        let [old, new] = [old, new].map(|it| it.map(|it| (it.size_bytes(), it.value_count())));
        let (bytes, values) = (old.unzip().0 < new.unzip().0, old.unzip().1 < new.unzip().1);
        bytes || values && self.bytes > self.small_bytes
    }
}

/// The largest of these paths. If most of it lies in one of its keys, that key instead.
pub fn largest_of(
    config: &ConfigTree,
    paths: impl IntoIterator<Item = ConfigPath>,
) -> Option<(ConfigPath, usize)> {
    let nodes = paths.into_iter().filter_map(|at| Some((config.get(&at)?, at)));
    let (node, at) = nodes.max_by_key(|(node, _)| node.size_bytes())?;
    let mut children = node.as_map().into_iter().flat_map(|map| map.unordered());
    match children.find(|(_, child)| 2 * child.size_bytes() > node.size_bytes()) {
        Some((name, _)) => largest_of(config, [at.child(name)]),
        None => Some((at, node.size_bytes())),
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

/// The bytes above the limit that the change at `at` may use, or `None` if it has not grown.
fn reserve_for(
    limit: SizeLimit,
    old: &ConfigTree,
    new: &ConfigTree,
    at: &ConfigPath,
) -> Option<usize> {
    let is_secret = |tree: &ConfigTree| match tree.get(at).map(AsRef::as_ref) {
        Some(TreeNode::Leaf(leaf)) => sealed_secret_digest(&leaf.value).is_some(),
        _ => false,
    };
    let is_bulk = ["app", "devices", "firmware", "schemas", "templates"].contains(&at.section());
    let is_ordinary = is_bulk && !(is_secret(old) && is_secret(new));
    let reserve = if is_ordinary { 0 } else { CONFIG_UNDO_RESERVE_BYTES };
    limit.has_grown(old.get(at), new.get(at)).then_some(reserve)
}

impl State {
    pub fn size_limit(&self) -> SizeLimit {
        SizeLimit::of_level(self.feature_level)
    }

    /// Checks the size of `config`, which `writes` have made of the present configuration. Of the
    /// values that grow, the one with the smallest reserve decides.
    pub(crate) fn check_net_size(
        &self,
        config: &ConfigTree,
        writes: &[PlannedStateWrite],
    ) -> Result<(), TreeError> {
        let limit = self.size_limit();
        if self.feature_level < feature_level::NET_SIZE
            || limit.check(config, 0).is_ok()
            || !limit.has_grown(Some(self.config.root()), Some(config.root()))
        {
            return Ok(());
        }
        let written = writes.iter().filter_map(|write| match write {
            PlannedStateWrite::Set { path, .. } => Some(ConfigPath::from_unchecked(path)),
            _ => None,
        });
        let limited = written.filter(|at| !is_allowed_over_size_limit(at, self.feature_level));
        let limited = without_descendants(&BTreeSet::from_iter(limited));
        let changes = limited.iter().flat_map(|at| diff_trees(&self.config, config, at));
        let reserves = changes.filter_map(|change| {
            reserve_for(limit, &self.config, config, &ConfigPath::from_unchecked(&change.path))
        });
        let mut reserve = reserves.min().unwrap_or(CONFIG_RESERVE_BYTES);
        if writes.iter().any(|write| matches!(write, PlannedStateWrite::UseUndoReserve)) {
            reserve = reserve.max(CONFIG_UNDO_RESERVE_BYTES);
        }
        limit.check(config, reserve)
    }

    /// Returns `config` with `value` set at `path` under the next revision, unless that exceeds a
    /// size limit. From [`feature_level::NET_SIZE`] on, [`State::check_net_size`] must follow a
    /// job's last write.
    pub(crate) fn with_value_within_size_limit(
        &self,
        config: &ConfigTree,
        path: &ConfigPath,
        value: &Value,
    ) -> Result<ConfigTree, TreeError> {
        let is_net = self.feature_level >= feature_level::NET_SIZE;
        let is_large = is_net && path.section() == "app";
        let limit = LeafLimit {
            bytes_max: if is_large { APP_VALUE_BYTES_MAX } else { CONFIG_LIMITS.0 },
            counts_text: is_large && self.feature_level >= feature_level::TEXT_SIZE,
        };
        let changed = config.set_within(path, value, self.revision + 1, limit)?;
        let bytes = changed.size_bytes();
        let too_large = TreeError::TreeTooLarge { bytes, bytes_max: SMALL_CONFIG_BYTES };
        if is_net {
            // This bounds the work of a job that a later check will refuse anyway.
            return match bytes > self.config.size_bytes() + VALUES_BYTES_MAX {
                false => Ok(changed),
                true if self.feature_level < feature_level::LARGE_CONFIG => Err(too_large),
                true => Err(TreeError::ChangeTooLarge),
            };
        }
        if bytes <= SMALL_CONFIG_BYTES || changed.hash() == config.hash() {
            return Ok(changed);
        }
        let fits_reserve = is_allowed_over_size_limit(path, self.feature_level)
            && bytes <= SMALL_CONFIG_BYTES + CONFIG_RESERVE_BYTES;
        if self.feature_level >= feature_level::ACCOUNTS
            && (bytes <= config.size_bytes() || fits_reserve)
        {
            return Ok(changed);
        }
        Err(too_large)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use serde_json::json;

    #[test]
    fn a_text_counts_its_own_bytes_from_its_level_on() {
        let at = ConfigPath::parse("app/text").unwrap();
        for (text, fits_before, fits) in [
            ("x".repeat(APP_VALUE_BYTES_MAX - 2), true, true),
            ("x".repeat(APP_VALUE_BYTES_MAX), false, true),
            ("\"\n".repeat(200_000), false, true),
            ("x".repeat(APP_VALUE_BYTES_MAX + 1), false, false),
        ] {
            let verdicts = [feature_level::TEXT_SIZE - 1, feature_level::TEXT_SIZE].map(|level| {
                let state = State { feature_level: level, ..fixture::single_node_state() };
                state.with_value_within_size_limit(&state.config, &at, &json!(text)).is_ok()
            });
            assert_eq!(verdicts, [fits_before, fits], "{} bytes", text.len());
        }
    }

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

    fn set(path: &str, value: Value) -> PlannedStateWrite {
        PlannedStateWrite::Set { path: path.to_owned(), value }
    }

    fn text(bytes: usize) -> Value {
        json!("y".repeat(bytes))
    }

    fn secret(bytes: usize) -> Value {
        crate::config::tree::encode_sealed_secret(&"z".repeat(bytes), "sha256:00")
    }

    fn stage(state: &State, writes: &[PlannedStateWrite]) -> Result<ConfigTree, String> {
        let staged =
            state.stage_and_validate_writes(writes, crate::config::validation::Phase::Apply);
        staged.map(|it| it.config).map_err(|violation| violation.why)
    }

    /// A full configuration with a secret, which holds have taken `held` bytes into the reserve.
    fn overfull_state(level: u32, held: usize) -> State {
        let mut state = State { feature_level: level, ..full_state(feature_level::QUEUES) };
        for (path, value) in [("app/db/password", secret(100)), ("devices/n1/held", text(held))] {
            state.config = state.config.set(&ConfigPath::from_unchecked(path), &value, 1).unwrap();
        }
        state
    }

    #[test]
    fn from_level_23_on_a_jobs_net_growth_decides() {
        let remove = |path: &str| PlannedStateWrite::Remove { path: path.to_owned() };
        let password = |bytes| {
            vec![set("app/db/password", Value::Null), set("app/db/password", secret(bytes))]
        };
        let cases = [
            ("a secret of the same length", password(100), true),
            ("a longer secret", password(200), true),
            ("a new secret", vec![set("app/db/token", secret(1))], false),
            ("a new value", vec![set("app/more", text(1))], false),
            ("a move", vec![set("app/to", text(60_000)), remove("app/k0")], true),
            ("an undo", vec![set("app/more", text(9)), PlannedStateWrite::UseUndoReserve], true),
            ("a setting", vec![set("ssl/cert_verify", text(4))], true),
            ("a template", vec![set("templates/motd", json!({}))], false),
            ("a device", vec![set("devices/n2", json!({}))], false),
            (
                "a value beside a hold",
                vec![set("app/a", text(1)), set("devices/n1/pins", text(1))],
                false,
            ),
        ];
        let [old, new] =
            [feature_level::QUEUES, feature_level::NET_SIZE].map(|it| overfull_state(it, 1000));
        for (name, writes, fits) in cases {
            assert_eq!(stage(&new, &writes).is_ok(), fits, "{name}");
            assert!(stage(&old, &writes).is_err(), "{name} keeps its verdict at level 22");
        }
    }

    #[test]
    fn undos_leave_the_room_of_holds_and_lock_outs() {
        let mut state = overfull_state(feature_level::NET_SIZE, 1);
        for round in 0..100 {
            let undo =
                [set(&format!("app/u{round}"), text(50_000)), PlannedStateWrite::UseUndoReserve];
            state.config = stage(&state, &undo).unwrap_or(state.config.clone());
        }
        let over = state.config.size_bytes() - SMALL_CONFIG_BYTES;
        assert!((CONFIG_UNDO_RESERVE_BYTES - 50_100..=CONFIG_UNDO_RESERVE_BYTES).contains(&over));
        assert!(stage(&state, &[set("devices/n1/held", text(60_000))]).is_ok());
        assert!(stage(&state, &[set("ssl/cert", text(60_000))]).is_err());
    }

    #[test]
    fn only_app_takes_larger_values_and_only_from_level_23_on() {
        for (level, path, bytes_max) in [
            (feature_level::QUEUES, "app/a", 65_536),
            (feature_level::NET_SIZE, "app/a", 524_288),
            (feature_level::NET_SIZE, "ssl/a", 65_536),
        ] {
            let state = State { feature_level: level, ..fixture::single_node_state() };
            assert!(stage(&state, &[set(path, text(bytes_max - 2))]).is_ok());
            let bytes = bytes_max + 1;
            assert_eq!(
                stage(&state, &[set(path, text(bytes_max - 1))]).unwrap_err(),
                format!("the value at {path} has {bytes} bytes; at most {bytes_max} are allowed")
            );
        }
    }

    /// All services share one node, so the tree takes little memory.
    fn state_with(service: &Value, count: usize) -> State {
        let mut state = fixture::single_node_state();
        let one = ConfigTree::new().set(&ConfigPath::from_unchecked("it"), service, 1).unwrap();
        let node = one.get_by_segments(&["it"]).unwrap();
        for number in 0..count {
            let at = ConfigPath::from_unchecked(&format!("app/s{number}"));
            state.config = state.config.with_node(&at, node.clone()).unwrap();
        }
        state
    }

    #[test]
    fn from_level_25_on_bytes_and_values_have_their_limits() {
        let keys = |count, value: Value| {
            Value::from_iter((0..count).map(|n| (format!("{n:03}"), value.clone())))
        };
        let (few, many) = (text(100), keys(500, json!(1)));
        let hold = set("devices/n1/held", keys(500, json!(1)));
        let undo = || vec![set("app/new", many.clone()), PlannedStateWrite::UseUndoReserve];
        let of_bytes = state_with(&text(65_500), 1024);
        let of_values = state_with(&keys(100, text(20)), 2999);
        let dense = state_with(&many, 700);
        assert!(dense.config.root().value_count() > CONFIG_VALUES_MAX);
        for (name, state, writes, refusal) in [
            ("a few bytes", &of_bytes, vec![set("app/new", few.clone())], ""),
            ("more bytes", &of_bytes, vec![set("app/new", text(60_000))], "bytes of 67108864"),
            ("one value", &of_values, vec![set("app/new", few)], ""),
            ("more values", &of_values, vec![set("app/new", many.clone())], "values of 300000"),
            ("empty maps", &of_values, vec![set("app/new", keys(500, json!({})))], "values of"),
            (
                "maps in a list",
                &of_values,
                vec![set("app/new", json!(vec![json!({}); 500]))],
                "values of",
            ),
            ("in fewer bytes", &of_values, vec![set("app/s0", keys(280, json!(1)))], "values of"),
            ("an undo", &of_values, undo(), ""),
            ("a hold", &of_values, vec![hold], ""),
            ("below 4 MiB", &dense, vec![set("app/new", many.clone())], ""),
        ] {
            let mut config = state.config.clone();
            for write in &writes {
                let PlannedStateWrite::Set { path, value } = write else { continue };
                config = config.set(&ConfigPath::from_unchecked(path), value, 2).unwrap();
            }
            let why = state.check_net_size(&config, &writes).err().map(|it| it.to_string());
            assert!(
                why.as_ref()
                    .map_or(refusal.is_empty(), |it| !refusal.is_empty() && it.contains(refusal)),
                "{name}: {why:?}"
            );
        }
        let used = |state: &State| state.size_limit().percent_used(&state.config);
        assert_eq!(used(&of_bytes), (99, "64 MiB".to_owned()));
        assert_eq!(used(&of_values), (99, "300000 values".to_owned()));
        let old = State { feature_level: 24, ..state_with(&text(65_500), 64) };
        let why = stage(&old, &[set("app/new", text(60_000))]).unwrap_err();
        assert!(why.ends_with("bytes of 4194304 allowed"), "{why}");
    }
}
