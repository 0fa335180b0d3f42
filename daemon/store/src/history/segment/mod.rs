//! The history's files: each has blocks of records, and an index once it is sealed.

pub(in crate::history) mod index;
pub(in crate::history) mod index_writer;
pub(in crate::history) mod reader;
pub(in crate::history) mod scan;
pub(in crate::history) mod set;
pub(in crate::history) mod writer;
