//! Firmware logic without I/O: a BMC's inventory ([`bmc_inventory`]), firmware images ([`image`]),
//! the choice of an image for each component ([`image_selection`]), and the outcome of an update
//! ([`flash_outcome`]).
//!
//! [`image_description_parser`] parses the image descriptions in a package, and
//! [`version_ordering`] orders versions. [`image_store_protocol`] defines the requests to the
//! nodes' image stores.

pub mod bmc_inventory;
pub mod bmc_task;
pub mod compatibility;
pub mod dell_catalog;
mod fas_description;
pub mod flash_outcome;
pub mod hpe_fwpkg;
pub mod image;
pub mod image_description_parser;
pub mod image_selection;
pub mod image_store_protocol;
pub mod vendor_profiles;
pub mod version_ordering;
