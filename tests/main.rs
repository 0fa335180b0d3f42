//! The one test binary of the suites, so that they link once and run side by side.
//!
//! Each module belongs to one tier of `tests/run`: `full` to the full tier, the others to the
//! default tier. `checks::tidy` fails if a file of tests is not a module here.

mod checks;
mod e2e;
mod full;
mod sim;
