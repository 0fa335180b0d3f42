//! Replication of commands' outputs. `replicate` copies an output to other nodes, and `repair`
//! replaces lost copies and deletes unused ones. [`tiebeamd_store::blobs`] stores them.

pub mod repair;
pub mod replicate;
