//! Firmware: what a BMC lists in its [`inventory`], which [`image`] is the [`choice`] for each
//! item, and what the looks during an update [`mean`](verdict).
//!
//! A [`description`] tells of an image in a package, and a [`version`] gives images their order.
//! The files lie in the [`depot`] of members.

pub mod choice;
pub mod dell_catalog;
pub mod depot;
pub mod description;
pub mod fits;
pub mod fwpkg;
pub mod image;
pub mod inventory;
pub mod makers;
pub mod update_task;
pub mod verdict;
pub mod version;
