//! The rule for names of devices, groups, labels, profiles, programs and credentials.

/// Whether a string has 1 to `bytes_max` letters, digits, `-`, `_` and `.`, and starts with neither
/// `-` nor `.`.
pub fn is_valid_identifier(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len())
        && !text.starts_with(['-', '.'])
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Validates the name of a device, group, label, profile, program or credential.
///
/// # Errors
/// The rule that the name breaks.
pub fn validate_name(name: &str) -> Result<(), &'static str> {
    if ["all", "sinfo"].iter().any(|word| word.eq_ignore_ascii_case(name)) {
        return Err("`all` and `sinfo` are reserved; take another name");
    }
    if !is_valid_identifier(name, 63) {
        return Err(
            "a name has 1 to 63 letters, digits, `-`, `_` and `.`, and begins with no `-` or `.`",
        );
    }
    Ok(())
}
