//! Paths of the configuration as text. Their names are escaped as in a JSON pointer (RFC 6901).

use std::borrow::Cow;

/// Writes a name as one segment of a path.
pub fn escape(name: &str) -> Cow<'_, str> {
    if name.contains(['~', '/']) {
        name.replace('~', "~0").replace('/', "~1").into()
    } else {
        name.into()
    }
}

/// Reads one segment of a path.
pub fn unescape(segment: &str) -> Cow<'_, str> {
    if segment.contains('~') {
        segment.replace("~1", "/").replace("~0", "~").into()
    } else {
        segment.into()
    }
}

/// Whether `below` is `above`, or lies below it. The empty path is the root, and covers all.
#[inline]
pub fn covers(above: &str, below: &str) -> bool {
    above.is_empty()
        || below.strip_prefix(above).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether one of the two paths covers the other.
#[inline]
pub fn overlap(one: &str, other: &str) -> bool {
    covers(one, other) || covers(other, one)
}

/// The deepest path that covers all of these.
pub fn common_ancestor<'a>(paths: impl IntoIterator<Item = &'a str>) -> &'a str {
    let narrow = |mut common: &'a str, path| {
        while !covers(common, path) {
            common = common.rsplit_once('/').map_or("", |(parent, _)| parent);
        }
        common
    };
    paths.into_iter().reduce(narrow).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_common_ancestor_ends_at_a_whole_name() {
        for (paths, expected) in [
            (&[][..], ""),
            (&["app/a/x"], "app/a/x"),
            (&["app/a/x", "app/a"], "app/a"),
            (&["app/a/x", "app/a/y", "app/a2/x"], "app"),
            (&["app/a", "users/a"], ""),
        ] {
            assert_eq!(common_ancestor(paths.iter().copied()), expected, "{paths:?}");
        }
    }
}
