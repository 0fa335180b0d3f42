//! The configuration: its tree, paths, sections, rules and transactions.

pub mod diff;
pub mod general_settings;
pub mod keys;
pub mod path;
pub mod schema_check;
pub mod schema_index;
pub mod sections;
pub mod size_limit;
pub mod transaction;
pub mod tree;
pub mod validation;
