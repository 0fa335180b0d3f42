//! `tiebeam_inventory`.

use super::value;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use tiebeam_inventory::{
    DeviceLineNumbers, InventoryFormat, ParsedDeviceInventory, device_fields, hostlist,
    name_validation,
};
use tiebeam_proto::error::RpcError;

const _: [&str; 24] = device_fields::NAMES;
const _: [&str; 20] = device_fields::STRING_FIELDS;
const _: fn(&mut Value, &Value) -> Vec<String> = device_fields::merge_missing_fields;
const _: usize = hostlist::NAMES_MAX;

fn hostlist_split_outside_brackets(list: &str) -> impl Iterator<Item = &str> {
    hostlist::split_outside_brackets(list)
}

const _: fn(&str) -> Result<Vec<String>, String> = hostlist::expand;

fn hostlist_compress_names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    hostlist::compress_names(names)
}

const _: fn(&str, usize) -> bool = name_validation::is_valid_identifier;
const _: fn(&str) -> Result<(), &'static str> = name_validation::validate_name;
const _: fn(&str) -> bool = tiebeam_inventory::may_hold_secret;

// tiebeam_inventory::InventoryFormat
fn inventory_format_match(this: InventoryFormat) {
    match this {
        InventoryFormat::Ansible => {}
        InventoryFormat::ClusterShell => {}
        InventoryFormat::Csv => {}
        InventoryFormat::Genders => {}
        InventoryFormat::Hosts => {}
        InventoryFormat::Pdsh => {}
        InventoryFormat::Slurm => {}
        InventoryFormat::Yaml => {}
    }
}

fn inventory_format_traits()
where
    InventoryFormat: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_inventory::ParsedDeviceInventory
fn parsed_device_inventory_literal() -> ParsedDeviceInventory {
    ParsedDeviceInventory {
        format: value::<InventoryFormat>(),
        devices: value::<BTreeMap<String, Value>>(),
        lines: value::<DeviceLineNumbers>(),
        warnings: value::<Vec<String>>(),
    }
}

fn parsed_device_inventory_traits()
where
    ParsedDeviceInventory: Clone + Debug + Send + Sync,
{
}

// tiebeam_inventory::DeviceLineNumbers
const _: fn(&DeviceLineNumbers, &str) -> String = DeviceLineNumbers::prefix_with_device_line;

fn device_line_numbers_traits()
where
    DeviceLineNumbers: Clone + Debug + Default + Send + Sync,
{
}

const _: fn(&[u8]) -> Result<String, String> = tiebeam_inventory::decode_inventory_text;
const _: fn(Option<&str>, &str) -> Result<ParsedDeviceInventory, RpcError> =
    tiebeam_inventory::parse_inventory;
