//! Natural sort order for names, in which `n9` comes before `n10`.

/// The width to which numbers are zero-padded. It fits any 64-bit number.
const DIGITS: usize = 20;

/// The sort key of a name.
pub fn key(name: &str) -> Vec<u8> {
    let mut key = Vec::new();
    for run in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            key.resize(key.len() + DIGITS.saturating_sub(run.len()), b'0');
        }
        key.extend(run);
    }
    key
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_sort_by_value() {
        assert!(["n", "n9", "n10", "n10a", "n011", "o1"].is_sorted_by_key(|name| super::key(name)));
    }
}
