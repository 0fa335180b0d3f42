//! Searches, counts, exports, explains and verifies the records of a history.
//!
//! The daemon runs this code on its own history, and the command line on a support bundle, so both
//! give the same answers. The crate opens no file and reads no clock.

pub mod bundle;
pub mod cause;
pub mod checkpoint_verification;
pub mod config_value_replay;
pub mod content_filter;
pub mod export_line;
pub mod export_request;
pub mod index_fields;
pub mod job_counts;
pub mod search_filter;
pub mod search_request;
pub mod timeline;
