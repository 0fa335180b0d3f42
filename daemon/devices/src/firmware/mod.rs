//! Firmware: what a BMC lists in its [`inventory`], which [`image`] is the [`selection`] for each
//! item, and what the looks during an update [`mean`](write_outcome).
//!
//! A [`metadata`] tells of an image in a package, and a [`version`] gives images their order.
//! The files lie in the [`image_requests`] of members.

pub mod dell_catalog;
pub mod fits;
pub mod fwpkg;
pub mod image;
pub mod image_requests;
pub mod inventory;
pub mod makers;
pub mod metadata;
pub mod selection;
pub mod update_task;
pub mod version;
pub mod write_outcome;
