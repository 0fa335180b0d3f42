//! A wrapper for secret values such as passwords, keys and tokens.
//!
//! [`Secret`] implements neither `Debug`, `Display` nor `Serialize`, so a secret cannot reach a
//! log, an error or a file by accident. Access requires `expose()`, which is easy to search for.
//! The memory is zeroized on drop. The daemon uses this type for every secret that it holds.

use zeroize::Zeroize;

/// A secret value, zeroized when dropped.
pub struct Secret<T: Zeroize>(T);

impl<T: Zeroize> Secret<T> {
    /// Wraps a value. The caller must wipe any earlier copies.
    pub fn new(value: T) -> Secret<T> {
        Secret(value)
    }

    /// Returns the secret value.
    pub fn expose(&self) -> &T {
        &self.0
    }

    /// Returns the secret value mutably, for filling it in place.
    pub fn expose_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl Secret<String> {
    /// Reads a file that a person has saved.
    pub fn read(path: &std::path::Path) -> std::io::Result<Secret<String>> {
        let bytes = Secret::new(std::fs::read(path)?);
        tiebeam_proto::text::decode(bytes.expose()).map(Secret).map_err(std::io::Error::other)
    }
}

impl<T: Zeroize> From<T> for Secret<T> {
    fn from(value: T) -> Secret<T> {
        Secret::new(value)
    }
}

impl<T: Zeroize> Drop for Secret<T> {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    /// Fails to compile if `$type` implements `$bound`: the call would then be ambiguous.
    macro_rules! assert_lacks {
        ($type:ty, $($bound:path),+) => {$({
            trait AmbiguousIf<A> {
                fn holds() {}
            }
            struct Implements;
            impl<T: ?Sized> AmbiguousIf<()> for T {}
            impl<T: ?Sized + $bound> AmbiguousIf<Implements> for T {}
            <$type as AmbiguousIf<_>>::holds();
        })+};
    }

    #[test]
    fn a_secret_can_be_neither_printed_nor_written_nor_copied() {
        assert_lacks!(Secret<String>, std::fmt::Debug, std::fmt::Display, serde::Serialize, Clone);
    }

    #[test]
    fn a_dropped_secret_is_wiped() {
        struct Witness(Arc<AtomicBool>);
        impl Zeroize for Witness {
            fn zeroize(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let wiped = Arc::new(AtomicBool::new(false));
        let secret = Secret::new(Witness(Arc::clone(&wiped)));
        assert!(!secret.expose().0.load(Ordering::Relaxed));
        drop(secret);
        assert!(wiped.load(Ordering::Relaxed));
    }
}
