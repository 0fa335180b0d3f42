//! Replication of commands' outputs. `replicate` copies an output to other nodes, and `blob_repair`
//! replaces lost copies and deletes unused ones. [`tiebeamd_store::blobs`] stores them.

pub mod blob_repair;
pub mod replicate;
