//! The types and codecs of Tiebeam's wire protocols and file formats.
//!
//! This crate defines error codes, the result object, the job record, canonical JSON, the XML-RPC
//! codec and limits. It does no I/O, reads no clock and never panics on input. All other crates in
//! the workspace depend on it, and it depends on none of them.

#![warn(missing_docs)]

pub mod batch;
pub mod canonical;
pub mod chain;
pub mod checkpoint;
pub mod error;
mod failure_cause;
pub mod go_duration;
pub mod jobfile;
pub mod json;
pub mod jwt;
pub mod keys;
pub mod layers;
pub mod limits;
pub mod locks;
pub mod natural;
pub mod nearest;
pub mod outcome;
pub mod params;
pub mod path;
pub mod pem;
#[doc(hidden)]
pub mod phrases;
pub mod pieces;
pub mod placeholders;
pub mod plugin;
pub mod proof;
pub mod record;
pub mod report;
pub mod request_headers;
pub mod result;
pub mod rollout;
pub mod rows;
pub mod shell;
pub mod sign_on;
pub mod text;
pub mod time;
pub mod timeline;
pub mod whole_floats;
pub mod xml;
pub mod yaml;

pub use error::{ErrorCode, RpcError};
pub use failure_cause::FailureCause;
pub use outcome::{Kind, Outcome, Stage};
pub use params::Params;
pub use result::ResultObject;
