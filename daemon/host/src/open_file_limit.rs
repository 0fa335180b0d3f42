//! The limits on open files, for this process and for its commands.
//!
//! A daemon started from a shell or in a container often gets a limit of 1,024, which a few hundred
//! idle clients exhaust. The daemon therefore raises its soft limit to the hard limit. Commands get
//! the original limit, because some programs iterate over every descriptor below it.

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::sync::OnceLock;

/// The open-file limit that this process started with. Set only if the limit was raised.
static ORIGINAL_LIMIT: OnceLock<u64> = OnceLock::new();

/// Raises the soft limit to the hard limit, ignoring failure. Call once at startup.
pub fn raise_limit() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    if soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() {
        let _ = ORIGINAL_LIMIT.set(soft);
    }
}

/// The limit that this process had before [`raise_limit`], or `None` if it was not raised.
pub(super) fn original_limit() -> Option<u64> {
    ORIGINAL_LIMIT.get().copied()
}

/// Lowers this process's soft limit to `limit`. The program may raise it again.
pub(super) fn lower_limit(limit: u64) -> Result<(), Errno> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, limit.min(hard), hard)
}
