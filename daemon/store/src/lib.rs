//! A node's files beside the replicated log: the history, job files, outputs of commands, and small
//! files that must survive a power cut.
//!
//! This crate writes, finds and verifies; it decides nothing. What is archived, given up or named
//! is State's to say, and State is not known here.

pub mod blobs;
pub mod crash_point;
pub mod durable;
pub mod history;
pub mod images;
pub mod jobfile;
