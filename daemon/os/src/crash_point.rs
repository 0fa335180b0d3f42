//! Named crash points, at which a test can kill the process.
//!
//! They do nothing unless the crate is built with the feature `crash-points`, so an environment
//! variable cannot stop a released daemon. They are placed wherever the order of a write and an
//! effect matters.

/// The environment variable that names the crash point, and optionally which hit of that point
/// crashes: `log.sync.before@17`.
#[cfg(feature = "crash-points")]
const CRASH_AT: &str = "TIEBEAM_CRASH_AT";
/// If this environment variable is `panic`, the crash point panics instead of killing the process.
/// With `overflow`, it overflows the stack.
#[cfg(feature = "crash-points")]
const CRASH_BY: &str = "TIEBEAM_CRASH_BY";
/// The environment variable that names a file to create when the crash point is hit. A test cannot
/// otherwise observe that a detached command helper (shim) crashed.
#[cfg(feature = "crash-points")]
const CRASH_MARK: &str = "TIEBEAM_CRASH_MARK";

/// The environment variables to pass to a child process, so that its crash points work too.
#[cfg(feature = "crash-points")]
pub const VARIABLES: [&str; 3] = [CRASH_AT, CRASH_BY, CRASH_MARK];

/// Kills the process with SIGKILL if the environment names this point and hit count.
#[cfg(feature = "crash-points")]
pub fn crash_point(name: &str) {
    use nix::sys::signal::{Signal, kill};
    use std::sync::atomic::{AtomicU64, Ordering};
    static PASSES: AtomicU64 = AtomicU64::new(0);
    let Some(at) = std::env::var_os(CRASH_AT) else { return };
    let at = at.to_string_lossy();
    let (point, pass) = at.split_once('@').unwrap_or((&at, "1"));
    // A single hit counter suffices, because only hits of the crash point that the environment
    // names are counted.
    if point != name || pass.parse() != Ok(PASSES.fetch_add(1, Ordering::Relaxed) + 1) {
        return;
    }
    if let Some(mark) = std::env::var_os(CRASH_MARK) {
        let _ = std::fs::File::create(mark);
    }
    if std::env::var_os(CRASH_BY).is_some_and(|by| by == "panic") {
        panic!("planted at {name}");
    }
    if std::env::var_os(CRASH_BY).is_some_and(|by| by == "overflow") {
        fn recurse(depth: u64) -> u64 {
            depth.checked_add(1).map_or(0, |deeper| std::hint::black_box(recurse(deeper)))
        }
        recurse(0);
    }
    let _ = kill(nix::unistd::getpid(), Signal::SIGKILL);
    std::process::abort();
}

/// Does nothing: this build has no crash points.
#[cfg(not(feature = "crash-points"))]
pub fn crash_point(_name: &str) {}
