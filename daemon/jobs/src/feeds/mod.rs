//! The jobs of the group `feeds`. The master's own loop does the sending.

pub mod feed_config;
pub mod feed_list;
pub mod feed_remove;
pub mod feed_set;
pub mod feed_test;
