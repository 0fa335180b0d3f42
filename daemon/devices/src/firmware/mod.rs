//! Pure rules for firmware: a BMC's [`inventory`], an [`image`], the [`selection`] of one for each
//! component, and the [`write_outcome`] of an update.
//!
//! A package's [`metadata`] describes an image, and its [`version`] orders it. [`image_requests`]
//! reach the files on the nodes.

pub mod compatibility;
pub mod dell_catalog;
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
