//! The jobs of the group `feeds`. A separate loop on the master delivers the messages.

pub mod feed_config;
pub mod feed_list;
pub mod feed_remove;
pub mod feed_set;
pub mod feed_test;
