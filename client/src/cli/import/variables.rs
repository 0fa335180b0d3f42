//! The names that keys have as environment variables, in `config env` and in an export.

/// The variable's name for a key. The names of a folder and its key are joined by `_`.
pub fn in_capitals(key: &str) -> String {
    key.to_ascii_uppercase().replace(|it: char| !it.is_ascii_alphanumeric(), "_")
}

/// Whether the variable decides which code a program runs, or which cluster it trusts.
pub fn is_reserved(name: &str) -> bool {
    name == "PATH" || name.starts_with("LD_") || name.starts_with("TIEBEAM_")
}
