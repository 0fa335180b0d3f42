//! The limits on open files, for this process and for its commands.
//!
//! A daemon that is started from a shell or in a container often gets 1,024, which a few hundred
//! idle clients use up. So the limit is raised as far as the system lets it. Programs get the one
//! that the daemon was started with: some of them go through every number below it.

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::sync::OnceLock;

/// The limit that this process was started with, if it was raised.
static ORIGINAL_LIMIT: OnceLock<u64> = OnceLock::new();

/// Raises the limit; to be called once, at the start. Where that fails it stays as it is.
pub fn raise_limit() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    if soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() {
        let _ = ORIGINAL_LIMIT.set(soft);
    }
}

/// The limit that this process had before [`raise_limit`]; `None` if it was not raised.
pub(super) fn original_limit() -> Option<u64> {
    ORIGINAL_LIMIT.get().copied()
}

/// Lowers the limit of this process to `most`; the program may raise it again.
pub(super) fn lower_limit(limit: u64) -> Result<(), Errno> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, limit.min(hard), hard)
}
