//! Pure rules for firmware: a BMC's [`inventory`], an [`image`], the [`selection`] of one for each
//! component, and the [`write_outcome`] of an update.
//!
//! A package's [`metadata`] describes an image, and [`version`] orders images. [`image_requests`]
//! are the requests to the nodes' image stores.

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
