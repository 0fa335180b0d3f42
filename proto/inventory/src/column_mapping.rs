//! Maps common spellings of column headers and variable names to device fields.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use serde_json::{Value, json};

/// Headers of the device name column, in order of preference.
const NAME_HEADERS: [&str; 12] = [
    "name",
    "hostname",
    "devicename",
    "nodename",
    "servername",
    "computername",
    "device",
    "host",
    "node",
    "server",
    "machine",
    "fqdn",
];
/// The number of entries at the start of [`NAME_HEADERS`] that are unlikely to be the name of a
/// host or group, and therefore indicate a header row.
const UNAMBIGUOUS_HEADERS: usize = 6;
/// Vendor names for a BMC, which prefix headers such as `iDRAC IP`.
const BMC_WORDS: [&str; 6] = ["bmc", "ipmi", "idrac", "ilo", "xcc", "oob"];
const ADDRESS_WORDS: [&str; 9] =
    ["address", "addr", "adresse", "ip", "ipaddress", "ipaddr", "ipadresse", "ipv4", "primaryip"];
const SECRET_WORDS: [&str; 9] = [
    "passw",
    "passphrase",
    "pwd",
    "kennwort",
    "secret",
    "token",
    "community",
    "apikey",
    "privatekey",
];

/// The field that a column fills.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnTargetDeviceField {
    /// A string field of the device, given by its path, such as `["bmc", "address"]`.
    Text(&'static [&'static str]),
    SshPort,
    Groups,
    /// A list field other than `groups`, such as aliases or outlets.
    List(&'static str),
    Label(String),
    /// A column that seems to hold a secret. It is skipped instead of being stored as a label,
    /// because every user who may view the device can read its labels.
    Secret(String),
}

/// A header in lower case, with only its letters and digits.
fn normalize_header(header: &str) -> String {
    header.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Ranks a header as a candidate for the device name column, where 0 is the best.
pub fn rank_name_column_header(header: &str) -> Option<usize> {
    let header = normalize_header(header);
    NAME_HEADERS.iter().position(|known| *known == header)
}

pub fn is_unambiguous_name_header(name_rank: usize) -> bool {
    name_rank < UNAMBIGUOUS_HEADERS
}

/// Whether a string contains a word that suggests a secret, such as `ansible_password` or `BMC
/// pass`.
pub fn may_hold_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let joined = text.replace(['_', '-', ' '], "");
    let is_short_form = |word: &str| word.ends_with("pass") || word.ends_with("pw");
    SECRET_WORDS.iter().any(|word| joined.contains(word))
        || text.split(|c: char| !c.is_ascii_alphabetic()).any(is_short_form)
}

impl ColumnTargetDeviceField {
    pub fn from_header(header: &str) -> ColumnTargetDeviceField {
        let simple = normalize_header(header);
        if let Some(field) = ColumnTargetDeviceField::from_bmc_header(header) {
            return field;
        }
        match simple.as_str() {
            word if ADDRESS_WORDS.contains(&word) => ColumnTargetDeviceField::Text(&["address"]),
            "profile" => ColumnTargetDeviceField::Text(&["profile"]),
            "scheduler" => ColumnTargetDeviceField::Text(&["scheduler"]),
            "sshuser" => ColumnTargetDeviceField::Text(&["ssh", "user"]),
            "sshcredential" => ColumnTargetDeviceField::Text(&["ssh", "credential"]),
            "sshport" => ColumnTargetDeviceField::SshPort,
            "group" | "groups" => ColumnTargetDeviceField::Groups,
            "also" | "alias" | "aliases" => ColumnTargetDeviceField::List("also"),
            "outlet" | "outlets" => ColumnTargetDeviceField::List("outlets"),
            _ => {
                let lower = header.to_lowercase();
                let words = lower.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));
                ColumnTargetDeviceField::label_or_secret_from_name(
                    &Vec::from_iter(words.filter(|word| !word.is_empty())).join("_"),
                )
            }
        }
    }

    /// Maps a name such as `idrac_ip` or `BMC system` to its field under `bmc`.
    pub fn from_bmc_header(name: &str) -> Option<ColumnTargetDeviceField> {
        let simple = normalize_header(name);
        match BMC_WORDS.iter().find_map(|word| simple.strip_prefix(word))? {
            "" | "host" | "hostname" => Some(ColumnTargetDeviceField::Text(&["bmc", "address"])),
            rest if ADDRESS_WORDS.contains(&rest) => {
                Some(ColumnTargetDeviceField::Text(&["bmc", "address"]))
            }
            "kind" => Some(ColumnTargetDeviceField::Text(&["bmc", "kind"])),
            "credential" => Some(ColumnTargetDeviceField::Text(&["bmc", "credential"])),
            "system" => Some(ColumnTargetDeviceField::Text(&["bmc", "system"])),
            _ => None,
        }
    }

    pub fn label_or_secret_from_name(name: &str) -> ColumnTargetDeviceField {
        if may_hold_secret(name) {
            ColumnTargetDeviceField::Secret(name.to_owned())
        } else {
            ColumnTargetDeviceField::Label(name.to_owned())
        }
    }

    /// Sets this field of `device` to `value`.
    pub fn set_on_device(
        &self,
        device: &str,
        value: &str,
        builder: &mut ImportedDeviceListBuilder,
    ) -> InventoryParseResult {
        let words = || value.split([',', ';', ' ', '\n']).filter(|word| !word.is_empty());
        match self {
            ColumnTargetDeviceField::Text(path) => {
                let value = match path.last() {
                    Some(&"address") => strip_cidr_suffix(value).to_owned(),
                    Some(&("kind" | "scheduler")) => value.to_lowercase(),
                    _ => value.to_owned(),
                };
                let nest = |inner: Value, name: &&str| json!({*name: inner});
                builder.merge_fields_or_fail(device, &path.iter().rev().fold(json!(value), nest))
            }
            ColumnTargetDeviceField::SshPort => match value.parse::<u16>() {
                Ok(port) => builder.merge_fields_or_fail(device, &json!({"ssh": {"port": port}})),
                Err(_) => {
                    Err(builder.error_at_line(format!("the ssh port of {device} is no number")))
                }
            },
            ColumnTargetDeviceField::Groups => {
                words().try_for_each(|group| builder.add_to_group(device, group))
            }
            ColumnTargetDeviceField::List(field) => {
                builder.merge_fields_or_fail(device, &json!({*field: Vec::from_iter(words())}))
            }
            ColumnTargetDeviceField::Label(label) => builder.set_label(device, label, value),
            ColumnTargetDeviceField::Secret(name) => {
                builder.warn(format!("`{name:.63}` is left out: store secrets by credential_set"));
                Ok(())
            }
        }
    }
}

/// Strips a CIDR suffix, as IPAM tools export it, so that `10.0.0.1/24` becomes `10.0.0.1`.
fn strip_cidr_suffix(address: &str) -> &str {
    match address.split_once('/') {
        Some((ip, bits))
            if ip.parse::<std::net::IpAddr>().is_ok() && bits.parse::<u8>().is_ok() =>
        {
            ip
        }
        _ => address,
    }
}
