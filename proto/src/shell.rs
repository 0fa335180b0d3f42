//! Writes the words of a hint so that they can be typed into a shell.

/// Whether this character needs no quotes.
pub fn is_shell_safe(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "_-./:@%=".contains(letter)
}

/// Quotes a word if it needs that.
pub fn shell_quote(word: &str) -> String {
    if word.chars().all(is_shell_safe) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
