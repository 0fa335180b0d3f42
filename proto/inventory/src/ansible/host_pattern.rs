//! Ansible's host patterns: `n[01:20]`, `db-[a:f]`, `n[1:9:2]`, with an optional `:port`.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use crate::hostlist::NAMES_MAX;

/// Expands an Ansible host pattern into its host names and its optional port.
pub fn expand_host_pattern<'a>(
    pattern: &'a str,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult<(Vec<String>, Option<&'a str>)> {
    let (mut rest, port) = match pattern.rsplit_once(':') {
        Some((names, port)) if port.parse::<u16>().is_ok() => (names, Some(port)),
        _ => (pattern, None),
    };
    let mut names = vec![String::new()];
    while let Some((before, open)) = rest.split_once('[') {
        let form = "a range is [01:20], [a:f] or [1:9:2]";
        let range_error = || builder.error_at_line(format!("`{pattern:.63}`: {form}"));
        let (range, after) = open.split_once(']').ok_or_else(range_error)?;
        let parts = expand_range(range).ok_or_else(range_error)?;
        builder.spend_parse_budget(names.len() * parts.len())?;
        builder
            .check_fits_in_config(names.len() * parts.len() * (names[0].len() + before.len()))?;
        let longer =
            names.iter().flat_map(|a| parts.iter().map(move |b| format!("{a}{before}{b}")));
        names = longer.collect();
        rest = after;
    }
    builder.check_fits_in_config(names.len() * rest.len())?;
    names.iter_mut().for_each(|name| name.push_str(rest));
    Ok((names, port))
}

/// Expands a range into at least one value. Returns `None` for a malformed range.
fn expand_range(range: &str) -> Option<Vec<String>> {
    let (first, last, step) = match Vec::from_iter(range.split(':'))[..] {
        [first, last] => (first, last, 1),
        [first, last, step] => (first, last, step.parse().ok().filter(|step| *step > 0)?),
        _ => return None,
    };
    let letters = || ('a'..='z').chain('A'..='Z').map(String::from);
    let letter = |text: &str| letters().position(|letter| letter == text);
    let parts: Vec<String> = match letter(first).zip(letter(last)) {
        Some((first, last)) => letters().take(last + 1).skip(first).step_by(step).collect(),
        None => {
            let width = if first.starts_with('0') { first.len() } else { 0 };
            let low: usize = if first.is_empty() { 0 } else { first.parse().ok()? };
            let high: usize = last.parse().ok()?;
            if high.checked_sub(low)? / step >= NAMES_MAX || width > 9 {
                return None;
            }
            (low..=high).step_by(step).map(|number| format!("{number:0width$}")).collect()
        }
    };
    (!parts.is_empty()).then_some(parts)
}
