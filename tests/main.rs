//! The one test binary of the suites, so that they link once and run side by side.
//!
//! `checks::tidy` fails if a file of tests is not a module here.

mod checks;
mod e2e;
mod full;
mod parsers;
mod sim;

/// The simulations spend much of their time in the allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
