//! The one test binary of the suites, so that they link once and run side by side.
//!
//! `checks::tidy` fails if a file of tests is not a module here.

mod checks;
mod e2e;
mod parsers;

/// The parsers use as much memory here as in the daemon, which has this allocator too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
