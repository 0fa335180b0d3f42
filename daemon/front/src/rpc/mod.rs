//! The three protocols of a call, and its way to a method.

pub mod body;
pub mod confd_rest;
pub mod dispatch;
pub(crate) mod job_calls;
pub(crate) mod json;
pub mod method_table;
pub mod xml;
