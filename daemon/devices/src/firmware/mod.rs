//! Pure rules for firmware: a BMC's [`inventory`], an [`image`], the [`selection`] of one for each
//! component, and the [`write_outcome`] of an update.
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
