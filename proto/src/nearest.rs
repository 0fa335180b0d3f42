//! Suggests the nearest name for a mistyped one, in the client and in the daemon.

/// Maximum number of characters that are compared. No valid name is longer.
const CHARS_MAX: usize = 64;

/// The candidate that `word` most likely means. The word may differ by one or two letters, lack
/// underscores, or be an abbreviation (`grp` for `group`).
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let typed = normalize_name(word);
    let distance_max = (typed.len() / 3).min(2);
    let rated = candidates.into_iter().filter_map(|candidate| {
        let name = normalize_name(candidate);
        let edits = strsim::generic_levenshtein(&typed, &name);
        let is_short_for =
            typed.len() > 2 && typed.first() == name.first() && is_subsequence(&typed, &name);
        (edits <= distance_max || is_short_for).then_some((edits, candidate))
    });
    rated.min_by_key(|(edits, _)| *edits).map(|(_, candidate)| candidate)
}

fn normalize_name(name: &str) -> Vec<char> {
    let plain = name.chars().filter(|c| !matches!(c, '_' | '-' | ' '));
    plain.take(CHARS_MAX).map(|c| c.to_ascii_lowercase()).collect()
}

/// Whether `short` is `long` with letters left out.
fn is_subsequence(short: &[char], long: &[char]) -> bool {
    let mut rest = long.iter();
    short.iter().all(|c| rest.any(|other| other == c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_match_and_unrelated_words_do_not() {
        let names = ["node_list", "node_state", "user_create", "group", "nid", "username"];
        for (word, meant) in [
            ("nodelist", Some("node_list")),
            ("node-list", Some("node_list")),
            ("usr_create", Some("user_create")),
            ("grp", Some("group")),
            ("nids", Some("nid")),
            ("user", Some("username")),
            ("password", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, names), meant, "{word}");
        }
    }
}
