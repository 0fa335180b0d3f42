//! Paths in the configuration: RFC 6901 pointers without the first slash.
//!
//! `users/alice` is the child `alice` of the section `users`. A slash inside a name is written
//! `~1`, and a tilde `~0`. The empty path is the whole tree. The locks that jobs take are named by
//! such paths too, and the lock `*` covers everything.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use tiebeam_proto::path::{covers, escape, unescape};

/// The maximum length of a path in bytes. It allows for 32 segments of ordinary length.
pub const PATH_BYTES_MAX: usize = 1024;

/// A forbidden key. `serde_json` parses an object with this first key as embedded raw JSON, so a
/// log entry that contained it would decode to a different value or not at all.
pub const UNREADABLE: &str = "$serde_json::private::RawValue";

/// Whether a value survives serialization: it contains no key [`UNREADABLE`] and is nested at most
/// `levels` deep.
pub(crate) fn can_round_trip_json(value: &Value, levels: usize) -> bool {
    let below = |value: &Value| levels > 0 && can_round_trip_json(value, levels - 1);
    match value {
        Value::Array(items) => items.iter().all(below),
        Value::Object(members) => {
            members.iter().all(|(name, value)| name != UNREADABLE && below(value))
        }
        _ => true,
    }
}

/// A validated path in the configuration tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ConfigPath(String);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path is longer than [`PATH_BYTES_MAX`].
    #[error("the path has {0} bytes; at most {PATH_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// A path segment is empty.
    #[error("the path has an empty name; write `a/b`, without a slash at either end")]
    EmptyName,
    /// The path contains a control character.
    #[error("the path holds a control character")]
    Control,
    /// A `~` is not followed by `0` or `1`.
    #[error("a `~` in a path must be written `~0` (and a `/` in a name `~1`)")]
    Tilde,
    /// A path segment is [`UNREADABLE`].
    #[error("the path holds the reserved name {UNREADABLE}")]
    Reserved,
}

/// Checks that a path segment is not reserved and is escaped correctly.
fn validate_segment(name: &str) -> Result<(), PathError> {
    if name == UNREADABLE {
        return Err(PathError::Reserved);
    }
    let mut rest = name;
    while let Some(at) = rest.find('~') {
        rest = &rest[at + 1..];
        if !rest.starts_with(['0', '1']) {
            return Err(PathError::Tilde);
        }
    }
    Ok(())
}

impl ConfigPath {
    /// The whole tree.
    pub const fn root() -> ConfigPath {
        ConfigPath(String::new())
    }

    /// Parses a path from user input. A single leading slash is ignored.
    pub fn parse(text: &str) -> Result<ConfigPath, PathError> {
        let text = text.strip_prefix('/').unwrap_or(text);
        if text.len() > PATH_BYTES_MAX {
            return Err(PathError::TooLong(text.len()));
        }
        if text.is_empty() {
            return Ok(ConfigPath::root());
        }
        // Fast path for plain ASCII. Apply parses several paths per job, and nearly all are plain.
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'~' | b'$');
        let special = !text.bytes().all(is_plain);
        if special && text.chars().any(char::is_control) {
            return Err(PathError::Control);
        }
        for name in text.split('/') {
            if name.is_empty() {
                return Err(PathError::EmptyName);
            }
            if special {
                validate_segment(name)?;
            }
        }
        Ok(ConfigPath(text.to_owned()))
    }

    /// Wraps a path from a configuration diff without validation. Such a path is built from the
    /// tree's keys, so it may exceed the length limit for user input.
    pub fn from_unchecked(text: &str) -> ConfigPath {
        ConfigPath(text.to_owned())
    }

    /// The path's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the whole tree.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// The child `name` (unescaped) of this path.
    #[must_use]
    pub fn child(&self, name: &str) -> ConfigPath {
        let name = escape(name);
        if self.0.is_empty() {
            return ConfigPath(name.into_owned());
        }
        let mut below = String::with_capacity(self.0.len() + 1 + name.len());
        below.push_str(&self.0);
        below.push('/');
        below.push_str(&name);
        ConfigPath(below)
    }

    /// The unescaped path segments, starting at the root.
    pub fn segments(&self) -> impl Iterator<Item = Cow<'_, str>> {
        self.0.split('/').filter(|name| !name.is_empty()).map(unescape)
    }

    /// The number of path segments.
    pub fn depth(&self) -> usize {
        if self.0.is_empty() { 0 } else { self.0.split('/').count() }
    }

    /// The first path segment, which names the configuration section.
    pub fn section(&self) -> &str {
        self.0.split('/').next().unwrap_or("")
    }

    /// Whether `self` equals `other` or is an ancestor of `other`.
    pub fn covers(&self, other: &ConfigPath) -> bool {
        covers(&self.0, &other.0)
    }

    /// Whether one of `paths` covers this path.
    pub fn is_within(&self, paths: &BTreeSet<ConfigPath>) -> bool {
        paths.contains(self) || self.ancestors().any(|above| paths.contains(&above))
    }

    /// The entries of `map` at, above and below this path.
    pub fn overlaps_in<'a, T>(
        &'a self,
        map: &'a BTreeMap<ConfigPath, T>,
    ) -> impl Iterator<Item = &'a T> {
        let below = map.range(self.descendant_range()).map(|(_, entry)| entry);
        self.ancestors().filter_map(|at| map.get(&at)).chain(map.get(self)).chain(below)
    }

    /// The range of a sorted map that holds exactly the paths below this one.
    pub(super) fn descendant_range(&self) -> (Bound<ConfigPath>, Bound<ConfigPath>) {
        if self.is_root() {
            return (Bound::Excluded(self.clone()), Bound::Unbounded);
        }
        // In ASCII, `0` follows `/`.
        let [first, end] = ['/', '0'].map(|next| ConfigPath(format!("{self}{next}")));
        (Bound::Included(first), Bound::Excluded(end))
    }

    /// The paths above this one, from the root down.
    pub fn ancestors(&self) -> impl Iterator<Item = ConfigPath> {
        let ends = self.0.match_indices('/').map(|(end, _)| end);
        let root = (!self.is_root()).then_some(0);
        root.into_iter().chain(ends).map(|end| ConfigPath::from_unchecked(&self.0[..end]))
    }
}

/// The paths that have no ancestor among `paths`.
pub fn without_descendants(paths: &BTreeSet<ConfigPath>) -> BTreeSet<ConfigPath> {
    let has_ancestor =
        |path: &ConfigPath| paths.len() > 1 && path.ancestors().any(|it| paths.contains(&it));
    paths.iter().filter(|path| !has_ancestor(path)).cloned().collect()
}

impl fmt::Display for ConfigPath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// Builds a path from trusted segments. Panics on an empty segment, which is a programming error.
pub fn path(names: &[&str]) -> ConfigPath {
    names.iter().fold(ConfigPath::root(), |at, name| {
        assert!(!name.is_empty(), "a path of the program's own has no empty names");
        at.child(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn good_and_bad_paths() {
        assert_eq!(ConfigPath::parse("/users/alice").unwrap().as_str(), "users/alice");
        assert_eq!(ConfigPath::parse("").unwrap(), ConfigPath::root());
        assert_eq!(ConfigPath::parse("a//b"), Err(PathError::EmptyName));
        assert_eq!(ConfigPath::parse("a/b/"), Err(PathError::EmptyName));
        assert_eq!(ConfigPath::parse("a\nb"), Err(PathError::Control));
        assert_eq!(ConfigPath::parse("a~2"), Err(PathError::Tilde));
        assert_eq!(ConfigPath::parse(&format!("app/{UNREADABLE}/a")), Err(PathError::Reserved));
        let odd = path(&["app", "a/b~c"]);
        assert_eq!(odd.as_str(), "app/a~1b~0c");
        assert_eq!(odd.segments().collect::<Vec<_>>(), ["app", "a/b~c"]);
    }

    #[test]
    fn prefix_matches_only_entire_segments() {
        let p = |text: &str| ConfigPath::parse(text).unwrap();
        assert!(p("users").covers(&p("users/alice")));
        assert!(!p("users/al").covers(&p("users/alice")));
        assert!(ConfigPath::root().covers(&p("users")));
    }
}
