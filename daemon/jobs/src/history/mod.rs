//! Jobs about the history.

pub mod history_verify;
mod running;
pub mod what_happened;
