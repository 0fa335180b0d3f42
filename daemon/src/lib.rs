//! Tiebeam's daemon: the I/O layer around the pure crates. Everything that touches the outside is
//! here.
//!
//! For an overview, `docs/architecture.md` follows one request through the code, file by file.

pub mod auth;
pub mod background;
pub mod cluster;
pub mod controllers;
pub mod engine;
pub mod features;
pub mod local;
pub mod pipeline;
pub mod program;
pub mod service;
pub mod state;
