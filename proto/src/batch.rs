//! The size of a batch: how many nodes, devices or servers take a change at once.

use serde_json::Value;

/// Parses a count (`3`) or a percentage of `total` (`20%`), which is rounded up.
pub fn parse_size(text: &str, total: usize) -> Option<usize> {
    let size = match text.strip_suffix('%') {
        None => text.parse().ok()?,
        Some(percent) => {
            let percent = percent.parse::<usize>().ok().filter(|p| (1..=100).contains(p))?;
            (total * percent).div_ceil(100).max(1)
        }
    };
    (size > 0).then_some(size)
}

/// The text of the key `batch` in a YAML file, if it is a valid size.
pub fn size_text(value: &Value) -> Option<String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    parse_size(&text, 1).map(|_| text)
}
