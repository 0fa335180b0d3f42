//! The additions to `tiebeam_inventory`.

use std::collections::BTreeSet;
use tiebeam_inventory::{ParsedDeviceInventory, xname};
use tiebeam_proto::error::RpcError;

fn xname_device_types() -> impl Iterator<Item = &'static str> {
    xname::device_types()
}

const _: fn(&str) -> Option<&'static str> = xname::device_type;
const _: fn(&str) -> Option<&str> = xname::bmc_of_node;
const _: fn(Option<&str>, &str) -> Result<(ParsedDeviceInventory, BTreeSet<String>), RpcError> =
    tiebeam_inventory::parse_with_groups;
