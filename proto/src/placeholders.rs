//! Placeholders such as `{site}` in a program's arguments.

/// Replaces each `{KEY}` for which `value_of` returns a value. Other braces are left unchanged,
/// because arguments such as awk scripts contain them. Substituted values are not expanded again.
///
/// # Errors
/// The first error that `value_of` returns.
pub fn expand<E>(
    template: &str,
    mut value_of: impl FnMut(&str) -> Option<Result<String, E>>,
) -> Result<String, E> {
    let mut pieces = template.split('{');
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once('}').and_then(|(key, rest)| Some((value_of(key)?, rest))) {
            Some((value, rest)) => text.extend([value?.as_str(), rest]),
            None => text.extend(["{", piece]),
        }
    }
    Ok(text)
}

/// Whether the template has a placeholder for `key`.
pub fn mentions(template: &str, key: &str) -> bool {
    template.contains(&format!("{{{key}}}"))
}

/// Whether a substituted value makes the argument start with `-`, so that the program would take
/// the argument for an option.
pub fn causes_option_injection(template: &str, expanded: &str) -> bool {
    expanded.starts_with('-') && template.starts_with('{')
}
