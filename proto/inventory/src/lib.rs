//! Parses the inventory files in which sites list their machines, and returns each machine's
//! fields.
//!
//! This is a crate of its own because two programs need it: the daemon reads the text of a
//! `device_import`, and the command line reads a file that is too large for one request. It does no
//! I/O and never panics on input.

mod ansible;
mod builder;
mod clustershell;
mod column_mapping;
mod csv_reader;
pub mod device_fields;
mod format_detection;
mod genders_pdsh_hosts;
pub mod hostlist;
pub mod name_validation;
mod slips;
mod slurm;
#[cfg(test)]
mod tests;
pub mod xname;

pub use ansible::device_variable_in;
pub use column_mapping::may_hold_secret;

use builder::ImportedDeviceListBuilder;
use format_detection::DetectedInventoryFormat;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use tiebeam_proto::RpcError;

/// A kind of inventory file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InventoryFormat {
    /// Ansible's inventory, as INI, YAML or JSON.
    Ansible,
    /// ClusterShell's groups, flat or as YAML.
    ClusterShell,
    /// A table with a header row.
    Csv,
    /// `/etc/genders`.
    Genders,
    /// `/etc/hosts`.
    Hosts,
    /// A pdsh host list of names and ranges.
    Pdsh,
    /// `slurm.conf`.
    Slurm,
    /// Tiebeam's native format: a YAML or JSON map from each device's name to its fields.
    Yaml,
}

const FORMATS: [(&str, InventoryFormat); 8] = [
    ("ansible", InventoryFormat::Ansible),
    ("clustershell", InventoryFormat::ClusterShell),
    ("csv", InventoryFormat::Csv),
    ("genders", InventoryFormat::Genders),
    ("hosts", InventoryFormat::Hosts),
    ("pdsh", InventoryFormat::Pdsh),
    ("slurm", InventoryFormat::Slurm),
    ("yaml", InventoryFormat::Yaml),
];
const CHOICES: &str = "ansible, clustershell, csv, genders, hosts, pdsh, slurm or yaml";

impl InventoryFormat {
    fn from_name(name: &str) -> Result<InventoryFormat, RpcError> {
        let found = FORMATS.iter().find(|(known, _)| *known == name);
        let unknown = || RpcError::invalid("format", format!("give {CHOICES}, or leave it out"));
        found.map(|(_, format)| *format).ok_or_else(unknown)
    }
}

impl fmt::Display for InventoryFormat {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = FORMATS.iter().find(|(_, format)| format == self);
        out.write_str(found.map_or("", |(name, _)| name))
    }
}

/// The content of an inventory file.
#[derive(Clone, Debug)]
pub struct ParsedDeviceInventory {
    /// The format as which the file was read.
    pub format: InventoryFormat,
    /// The fields of each device.
    pub devices: BTreeMap<String, Value>,
    /// The line that first names each device.
    pub lines: DeviceLineNumbers,
    /// One warning for each part of the input that was skipped, or that is probably a slip.
    pub warnings: Vec<String>,
}

/// Line numbers by device.
#[derive(Clone, Debug, Default)]
pub struct DeviceLineNumbers(BTreeMap<String, usize>);

impl DeviceLineNumbers {
    /// Prefixes a message that starts with a device's name with that device's line number,
    /// replacing any existing line number.
    pub fn prefix_with_device_line(&self, message: &str) -> String {
        let numbered = message.strip_prefix("line ").and_then(|rest| rest.split_once(": "));
        let bare = numbered.map_or(message, |(_, rest)| rest);
        // Skip words in backticks to find the device's name, because an error message may start
        // with a quoted field name.
        let mut words = bare.split([':', ' ']).filter(|w| !w.is_empty() && !w.starts_with('`'));
        match words.next().and_then(|name| self.0.get(name)) {
            Some(line) => format!("line {line}: {bare}"),
            None => message.to_owned(),
        }
    }
}

/// Decodes a file as UTF-8 or UTF-16, and otherwise as Windows-1252, which Excel uses for CSV.
///
/// # Errors
/// Fails if the file is binary.
pub fn decode_inventory_text(bytes: &[u8]) -> Result<String, String> {
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err("it is a workbook or an archive; save the sheet as CSV".to_owned());
    }
    let fallback = |encoding: &'static encoding_rs::Encoding| encoding.decode(bytes).0.into_owned();
    let text = match bytes {
        [_, 0, _, 0, ..] => fallback(encoding_rs::UTF_16LE),
        [0, _, 0, _, ..] => fallback(encoding_rs::UTF_16BE),
        _ => tiebeam_proto::text::decode(bytes)
            .unwrap_or_else(|_| fallback(encoding_rs::WINDOWS_1252)),
    };
    // DOS programs end a file with Ctrl-Z.
    let text = text.trim_end_matches('\u{1a}');
    if let Some(at) = text.find(|c: char| c.is_control() && !"\t\r\n".contains(c)) {
        let line = text[..at].matches('\n').count() + 1;
        return Err(format!(
            "line {line} has a control character; remove that, or unpack the file if it is not a \
                text file"
        ));
    }
    Ok(text.to_owned())
}

/// Parses an inventory file. If `format` is `None`, the format is detected.
///
/// # Errors
/// The error names the invalid line, or the file's actual format.
pub fn parse_inventory(
    format: Option<&str>,
    text: &str,
) -> Result<ParsedDeviceInventory, RpcError> {
    Ok(parse_with_groups(format, text)?.0)
}

/// Like [`parse_inventory`], and also returns the file's groups, including the empty ones.
///
/// # Errors
/// As [`parse_inventory`].
pub fn parse_with_groups(
    format: Option<&str>,
    text: &str,
) -> Result<(ParsedDeviceInventory, BTreeSet<String>), RpcError> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let found = format_detection::detect_format(&text);
    let Some(named) = format.map(InventoryFormat::from_name).transpose()? else {
        let unknown = format!(
            "the file's format is not clear; name it: {CHOICES}. A table needs a column `name`"
        );
        let format = found.format().ok_or_else(|| RpcError::invalid("format", unknown))?;
        return parse_as_format(format, &text);
    };
    let Some(other) = found.format().filter(|found| *found != named) else {
        return parse_as_format(named, &text);
    };
    let advice = format!("give `format: {other}`, or leave `format` out");
    if found == DetectedInventoryFormat::Certain(other) {
        let why = format!("the file is {other}, not {named}; {advice}");
        return Err(RpcError::invalid("format", why));
    }
    let (mut inventory, groups) =
        parse_as_format(named, &text).map_err(|error| match parse_as_format(other, &text) {
            Ok(_) if other != InventoryFormat::Pdsh => {
                error.hint(format!("the file looks like {other}; {advice}"))
            }
            _ => error,
        })?;
    if matches!(other, InventoryFormat::Hosts | InventoryFormat::Csv) {
        inventory.warnings.push(format!("the file is read as {named}, and looks like {other}"));
    }
    Ok((inventory, groups))
}

fn parse_as_format(
    format: InventoryFormat,
    text: &str,
) -> Result<(ParsedDeviceInventory, BTreeSet<String>), RpcError> {
    let mut builder = ImportedDeviceListBuilder::new(format);
    let read = match format {
        InventoryFormat::Ansible => ansible::parse_ansible_inventory(text, &mut builder),
        InventoryFormat::ClusterShell => clustershell::parse_groups_file(text, &mut builder),
        InventoryFormat::Csv => csv_reader::parse_csv_inventory(text, &mut builder),
        InventoryFormat::Genders => genders_pdsh_hosts::for_each_line(
            text,
            &mut builder,
            genders_pdsh_hosts::read_genders_line,
        ),
        InventoryFormat::Hosts => genders_pdsh_hosts::parse_hosts_file(text, &mut builder),
        InventoryFormat::Pdsh => genders_pdsh_hosts::for_each_line(
            text,
            &mut builder,
            genders_pdsh_hosts::read_pdsh_line,
        ),
        InventoryFormat::Slurm => slurm::parse_slurm_conf(text, &mut builder),
        InventoryFormat::Yaml => device_fields::parse_yaml_inventory(text, &mut builder),
    };
    read.and_then(|()| builder.finish()).map_err(|why| RpcError::invalid("text", why))
}
