//! Pure rules for firmware: a BMC's [`bmc_inventory`], an [`image`], the [`image_selection`] of one for each
//! component, and the [`flash_outcome`] of an update.
//!
//! A package's [`image_metadata`] describes an image, and [`version_ordering`] orders images. [`image_store_protocol`]
//! are the requests to the nodes' image stores.

pub mod bmc_inventory;
pub mod bmc_task;
pub mod compatibility;
pub mod dell_catalog;
pub mod flash_outcome;
pub mod hpe_fwpkg;
pub mod image;
pub mod image_metadata;
pub mod image_selection;
pub mod image_store_protocol;
pub mod vendor_profiles;
pub mod version_ordering;
