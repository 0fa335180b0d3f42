//! Tiebeam's daemon: the I/O layer around the pure crates. Everything that touches the outside is
//! here.
//!
//! `docs/architecture.md` beside this crate is the map: one request, file by file.

pub mod auth;
pub mod background;
pub mod cluster;
pub mod controllers;
pub mod engine;
pub mod local;
pub mod pipeline;
pub mod program;
pub mod service;
pub mod state;
