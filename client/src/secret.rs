//! Text that must not be printed: passwords and tokens.
//!
//! `Secret` is the only type in this crate that holds them. It must not offer a way to print or
//! serialize its content, and it is wiped on drop. The builder and the login command use it.

use std::path::Path;
use zeroize::Zeroizing;

/// A password or token. `Debug` prints `withheld`; the memory is wiped on drop.
#[derive(Clone)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Wraps a string as a secret.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(Zeroizing::new(text.into()))
    }

    /// Reads a file that contains only the secret. Trailing newlines are removed.
    ///
    /// # Errors
    /// The file cannot be read, or is neither UTF-8 nor UTF-16.
    pub fn read(path: &Path) -> std::io::Result<Secret> {
        let bytes = Zeroizing::new(std::fs::read(path)?);
        let text = tiebeam_proto::text::decode(&bytes).map_err(std::io::Error::other)?;
        let text = Zeroizing::new(text);
        Ok(Secret::new(text.trim_end_matches(['\r', '\n'])))
    }

    /// The plain value. Use it only to send or store the secret.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("withheld")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_hides_the_secret() {
        assert_eq!(format!("{:?}", Secret::new("hunter2")), "withheld");
    }

    #[test]
    fn read_strips_trailing_newlines() {
        let path = std::env::temp_dir().join(format!("tiebeam-secret-{}", std::process::id()));
        for text in ["pw\n", "pw\r\n", "pw", "pw\n\n", "\u{feff}pw\r\n\r\n"] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(Secret::read(&path).unwrap().expose(), "pw");
        }
        std::fs::write(&path, b"\xff\xfep\0w\0\r\0\n\0").unwrap();
        assert_eq!(Secret::read(&path).unwrap().expose(), "pw");
        std::fs::remove_file(&path).unwrap();
    }
}
