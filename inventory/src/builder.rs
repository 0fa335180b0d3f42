//! Collects devices while a reader goes through a file. The rules that all formats share are here:
//! which names are valid, what is left out with a warning, and how large the result may become.

use crate::fields::fill_in;
use crate::{Format, Inventory, Lines, hostlist, name};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::limits::CONFIG_LIMITS;

/// `device_trust` reads these from the BMC, and selectors use their names.
const BMC_FACTS: [&str; 4] = ["maker", "model", "serial", "uuid"];
/// Names and fields that a file may mention, repeated ones too. This bounds the time for a file.
const MENTIONS_MAX: usize = 32 * hostlist::NAMES_MAX;
const WARNINGS_MAX: usize = 20;

/// The result of a reader's step. The error names its line.
pub type Step<T = ()> = Result<T, String>;

pub struct Builder {
    inventory: Inventory,
    /// The line that is being read, from 1.
    pub line: usize,
    /// The first line of each warning.
    warnings: BTreeMap<String, usize>,
    mentions: usize,
    bytes: usize,
}

impl Builder {
    pub fn new(format: Format) -> Builder {
        let devices = BTreeMap::new();
        let inventory =
            Inventory { format, devices, lines: Lines::default(), warnings: Vec::new() };
        Builder { inventory, line: 1, warnings: BTreeMap::new(), mentions: 0, bytes: 0 }
    }

    /// An error at the current line.
    pub fn error(&self, why: impl std::fmt::Display) -> String {
        format!("line {}: {why}", self.line)
    }

    /// Adds a warning, once however often it applies.
    pub fn warn(&mut self, text: String) {
        if self.warnings.len() <= WARNINGS_MAX {
            self.warnings.entry(text).or_insert(self.line);
        }
    }

    /// Counts work towards the limit for one file.
    pub fn count(&mut self, mentions: usize) -> Step {
        self.mentions = self.mentions.saturating_add(mentions);
        if self.mentions > MENTIONS_MAX {
            return Err(self.error("the file stands for too many names; import a part of it"));
        }
        Ok(())
    }

    /// The names of a host list.
    pub fn expand(&mut self, list: &str) -> Step<Vec<String>> {
        let names =
            hostlist::expand(list).map_err(|why| self.error(format!("`{list:.63}`: {why}")))?;
        self.count(names.len())?;
        Ok(names)
    }

    /// Refuses entries that cannot fit into the configuration, before they are made.
    pub fn check_room(&self, bytes: usize) -> Step {
        if bytes > CONFIG_LIMITS.1 {
            return Err(self.error(
                "the configuration has no room for so many entries; put the fields that devices \
                 share into a profile",
            ));
        }
        Ok(())
    }

    fn grow(&mut self, bytes: usize) -> Step {
        self.bytes += bytes;
        self.check_room(self.bytes)
    }

    /// The fields of a device, which is added if it is new.
    pub fn device(&mut self, device: &str) -> Step<&mut Value> {
        self.count(1)?;
        if !self.inventory.lines.0.contains_key(device) {
            name::check(device).map_err(|why| self.error(format!("`{device:.63}`: {why}")))?;
            self.grow(device.len() + r#""":{},"#.len())?;
            self.inventory.lines.0.insert(device.to_owned(), self.line);
        }
        Ok(self.inventory.devices.entry(device.to_owned()).or_insert_with(|| json!({})))
    }

    /// Adds fields to a device. Returns those for which an earlier line gave another value.
    pub fn fill_in(&mut self, device: &str, fields: &Value) -> Step<Vec<String>> {
        Ok(fill_in(self.device(device)?, fields))
    }

    /// As [`Builder::fill_in`], where two values are a mistake.
    pub fn set(&mut self, device: &str, fields: &Value) -> Step {
        match self.fill_in(device, fields)?.first() {
            Some(field) => {
                Err(self.error(format!("an earlier line gives {device} another {field}")))
            }
            None => Ok(()),
        }
    }

    /// Puts a device into a group. `all` is a selector anyway, and many files have that group.
    pub fn group(&mut self, device: &str, group: &str) -> Step {
        if group.is_empty() || group == "all" {
            return Ok(());
        }
        if let Err(why) = name::check(group) {
            self.warn(format!("the group `{group:.63}` is left out: {why}"));
            return Ok(());
        }
        let groups = self.device(device)?["groups"].as_array();
        let known = groups.map_or(0, Vec::len);
        if groups.is_some_and(|groups| groups.iter().any(|known| known == group)) {
            return Ok(());
        }
        self.count(known / 64)?;
        self.grow(group.len() + r#""","#.len())?;
        self.set(device, &json!({"groups": [group]}))
    }

    /// Gives a device a label, unless the name cannot be a label's.
    pub fn label(&mut self, device: &str, label: &str, value: &str) -> Step {
        let refusal = if BMC_FACTS.contains(&label) {
            Err("device_trust reads it from the BMC")
        } else {
            name::check(label)
        };
        if let Err(why) = refusal {
            self.warn(format!("the label `{label:.63}` is left out: {why}"));
            return Ok(());
        }
        if self.device(device)?["labels"].get(label).is_none() {
            self.grow(label.len() + value.len() + r#""":"","#.len())?;
        }
        self.set(device, &json!({"labels": {label: value}}))
    }

    pub fn finish(mut self) -> Step<Inventory> {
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
        Ok(self.inventory)
    }
}
