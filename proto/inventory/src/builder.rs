//! Collects devices while a parser reads a file. It enforces the rules that all formats share:
//! valid names, input that is skipped with a warning, and the size of the result.

use crate::device_fields::merge_missing_fields;
use crate::{DeviceLineNumbers, InventoryFormat, ParsedDeviceInventory, hostlist, name_validation};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::limits::SMALL_CONFIG_BYTES;

/// Names that a label may not have. They are the names of properties that the `device_trust` job
/// reads from a device's BMC. Device selectors use the same syntax for these properties and for
/// labels, so such a label would be ambiguous.
const BMC_FACTS: [&str; 4] = ["maker", "model", "serial", "uuid"];
/// Maximum number of names and fields that a file may mention, including repeats. This bounds the
/// parsing time.
const MENTIONS_MAX: usize = 32 * hostlist::NAMES_MAX;
/// Maximum size of the texts that a file repeats for many devices. This bounds the memory.
const COPIED_BYTES_MAX: usize = 8 * SMALL_CONFIG_BYTES;
const WARNINGS_MAX: usize = 20;

/// The result of a parsing step. The error message includes the line number.
pub type InventoryParseResult<T = ()> = Result<T, String>;

pub struct ImportedDeviceListBuilder {
    inventory: ParsedDeviceInventory,
    /// The line that is being read, from 1.
    pub line: usize,
    /// The line number at which each warning first occurred.
    warnings: BTreeMap<String, usize>,
    /// All groups that the file defines, with or without members.
    pub groups: BTreeSet<String>,
    mentions: usize,
    bytes: usize,
    copied_bytes: usize,
}

impl ImportedDeviceListBuilder {
    pub fn new(format: InventoryFormat) -> ImportedDeviceListBuilder {
        let devices = BTreeMap::new();
        let inventory = ParsedDeviceInventory {
            format,
            devices,
            lines: DeviceLineNumbers::default(),
            warnings: Vec::new(),
        };
        ImportedDeviceListBuilder {
            inventory,
            line: 1,
            warnings: BTreeMap::new(),
            groups: BTreeSet::new(),
            mentions: 0,
            bytes: 0,
            copied_bytes: 0,
        }
    }

    /// An error at the current line.
    pub fn error_at_line(&self, why: impl std::fmt::Display) -> String {
        format!("line {}: {why}", self.line)
    }

    /// Adds a warning. Repeats of the same warning are ignored.
    pub fn warn(&mut self, text: String) {
        if self.warnings.len() <= WARNINGS_MAX {
            self.warnings.entry(text).or_insert(self.line);
        }
    }

    /// Adds `mentions` to the number of names and fields processed so far, including repeats. Fails
    /// above `MENTIONS_MAX`, which bounds the time to parse a file.
    pub fn spend_parse_budget(&mut self, mentions: usize) -> InventoryParseResult {
        self.mentions = self.mentions.saturating_add(mentions);
        if self.mentions > MENTIONS_MAX {
            return Err(
                self.error_at_line("the file stands for too many names; import a part of it")
            );
        }
        Ok(())
    }

    /// Expands a host list such as `n[1-9]` into host names.
    pub fn expand_host_list(&mut self, list: &str) -> InventoryParseResult<Vec<String>> {
        let names = hostlist::expand(list)
            .map_err(|why| self.error_at_line(format!("`{list:.63}`: {why}")))?;
        self.spend_parse_budget(names.len())?;
        Ok(names)
    }

    /// Fails if `bytes` is too much for one import. Call it before allocating the
    /// entries.
    pub fn check_fits_in_config(&self, bytes: usize) -> InventoryParseResult {
        if bytes > SMALL_CONFIG_BYTES {
            return Err(self.error_at_line(
                "one import has no room for so many entries; put the fields that devices \
                 share into a profile",
            ));
        }
        Ok(())
    }

    fn count_bytes_against_limit(&mut self, bytes: usize) -> InventoryParseResult {
        self.bytes += bytes;
        self.check_fits_in_config(self.bytes)
    }

    /// Call this before a text of the file is copied for each of many devices or lines.
    pub fn count_copied_bytes(&mut self, bytes: usize) -> InventoryParseResult {
        self.copied_bytes = self.copied_bytes.saturating_add(bytes);
        match self.copied_bytes {
            ..=COPIED_BYTES_MAX => Ok(()),
            too_many => self.check_fits_in_config(too_many),
        }
    }

    /// The fields of a device, which is added if it is new.
    pub fn get_or_add_device(&mut self, device: &str) -> InventoryParseResult<&mut Value> {
        self.spend_parse_budget(1)?;
        if !self.inventory.lines.0.contains_key(device) {
            name_validation::validate_name(device)
                .map_err(|why| self.error_at_line(format!("`{device:.63}`: {why}")))?;
            self.count_bytes_against_limit(device.len() + r#""":{},"#.len())?;
            self.inventory.lines.0.insert(device.to_owned(), self.line);
        }
        Ok(self.inventory.devices.entry(device.to_owned()).or_insert_with(|| json!({})))
    }

    /// Merges fields into a device. Returns the fields for which an earlier line gave a different
    /// value.
    pub fn merge_fields(
        &mut self,
        device: &str,
        fields: &Value,
    ) -> InventoryParseResult<Vec<String>> {
        self.count_copied_bytes(fields.to_string().len())?;
        Ok(merge_missing_fields(self.get_or_add_device(device)?, fields))
    }

    /// Like `merge_fields`, but conflicting values are an error.
    pub fn merge_fields_or_fail(&mut self, device: &str, fields: &Value) -> InventoryParseResult {
        match self.merge_fields(device, fields)?.first() {
            Some(field) => {
                Err(self.error_at_line(format!("an earlier line gives {device} another {field}")))
            }
            None => Ok(()),
        }
    }

    /// Adds a device to a group. The group `all`, which many files have, is skipped because it is a
    /// built-in selector.
    pub fn add_to_group(&mut self, device: &str, group: &str) -> InventoryParseResult {
        if group.is_empty() || group == "all" {
            return Ok(());
        }
        if let Err(why) = name_validation::validate_name(group) {
            self.warn(format!("the group `{group:.63}` is left out: {why}"));
            return self.spend_parse_budget(1);
        }
        let groups = self.get_or_add_device(device)?["groups"].as_array();
        let known = groups.map_or(0, Vec::len);
        if groups.is_some_and(|groups| groups.iter().any(|known| known == group)) {
            return Ok(());
        }
        self.spend_parse_budget(known / 64)?;
        self.count_bytes_against_limit(group.len() + r#""","#.len())?;
        self.merge_fields_or_fail(device, &json!({"groups": [group]}))
    }

    /// Sets a label on a device. An invalid or reserved label name is skipped with a warning.
    pub fn set_label(&mut self, device: &str, label: &str, value: &str) -> InventoryParseResult {
        let refusal = if BMC_FACTS.contains(&label) {
            Err("device_trust reads it from the BMC")
        } else {
            name_validation::validate_name(label)
        };
        if let Err(why) = refusal {
            self.warn(format!("the label `{label:.63}` is left out: {why}"));
            return Ok(());
        }
        if self.get_or_add_device(device)?["labels"].get(label).is_none() {
            self.count_bytes_against_limit(label.len() + value.len() + r#""":"","#.len())?;
        }
        self.merge_fields_or_fail(device, &json!({"labels": {label: value}}))
    }

    pub fn finish(mut self) -> InventoryParseResult<(ParsedDeviceInventory, BTreeSet<String>)> {
        if self.inventory.devices.is_empty() {
            return Err("the file has no device".to_owned());
        }
        let mut warnings = Vec::from_iter(self.warnings);
        warnings.sort_by_key(|(_, line)| *line);
        let has_more = warnings.len() > WARNINGS_MAX;
        for (text, line) in warnings.into_iter().take(WARNINGS_MAX) {
            self.inventory.warnings.push(format!("line {line}: {text}"));
        }
        if has_more {
            self.inventory.warnings.push("more was left out than these warnings name".to_owned());
        }
        self.inventory.warnings.extend(crate::slips::warnings(&self.inventory.devices));
        let lists = self.inventory.devices.values().filter_map(|one| one["groups"].as_array());
        self.groups.extend(lists.flatten().filter_map(Value::as_str).map(str::to_owned));
        Ok((self.inventory, self.groups))
    }
}
