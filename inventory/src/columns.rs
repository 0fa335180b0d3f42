//! The meaning of a column's header, or of a variable's name, as people spell them.

use crate::builder::{Builder, Step};
use serde_json::{Value, json};

/// Headers of the column with the device's name, the best first.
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
/// So many of [`NAME_HEADERS`] are no plausible name of a host or group.
const UNMISTAKABLE: usize = 6;
/// Makers' words for a BMC, with which headers such as `iDRAC IP` begin.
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
pub enum Field {
    /// A string, by its path among the device's fields.
    Text(&'static [&'static str]),
    SshPort,
    Groups,
    /// A list of words other than groups.
    List(&'static str),
    Label(String),
    /// Never stored: every user who may look at a device sees its labels.
    Secret(String),
}

/// A header in lower case, with only its letters and digits.
fn simplified(header: &str) -> String {
    header.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// A header's rank among those of the column of names; 0 is the best.
pub fn name_rank(header: &str) -> Option<usize> {
    let header = simplified(header);
    NAME_HEADERS.iter().position(|known| *known == header)
}

pub fn is_unmistakable(name_rank: usize) -> bool {
    name_rank < UNMISTAKABLE
}

/// Whether a text has a word that names a secret, such as `ansible_password` or `BMC pass`.
pub fn may_hold_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let joined = text.replace(['_', '-', ' '], "");
    let is_short_form = |word: &str| word.ends_with("pass") || word.ends_with("pw");
    SECRET_WORDS.iter().any(|word| joined.contains(word))
        || text.split(|c: char| !c.is_ascii_alphabetic()).any(is_short_form)
}

impl Field {
    pub fn of_header(header: &str) -> Field {
        let simple = simplified(header);
        if let Some(field) = Field::of_bmc(header) {
            return field;
        }
        match simple.as_str() {
            word if ADDRESS_WORDS.contains(&word) => Field::Text(&["address"]),
            "profile" => Field::Text(&["profile"]),
            "scheduler" => Field::Text(&["scheduler"]),
            "sshuser" => Field::Text(&["ssh", "user"]),
            "sshcredential" => Field::Text(&["ssh", "credential"]),
            "sshport" => Field::SshPort,
            "group" | "groups" => Field::Groups,
            "also" | "alias" | "aliases" => Field::List("also"),
            "outlet" | "outlets" => Field::List("outlets"),
            _ => {
                let lower = header.to_lowercase();
                let words = lower.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));
                Field::label(&Vec::from_iter(words.filter(|word| !word.is_empty())).join("_"))
            }
        }
    }

    /// The field of `bmc` that a name such as `idrac_ip` or `BMC system` stands for.
    pub fn of_bmc(name: &str) -> Option<Field> {
        let simple = simplified(name);
        match BMC_WORDS.iter().find_map(|word| simple.strip_prefix(word))? {
            "" | "host" | "hostname" => Some(Field::Text(&["bmc", "address"])),
            rest if ADDRESS_WORDS.contains(&rest) => Some(Field::Text(&["bmc", "address"])),
            "kind" => Some(Field::Text(&["bmc", "kind"])),
            "credential" => Some(Field::Text(&["bmc", "credential"])),
            "system" => Some(Field::Text(&["bmc", "system"])),
            _ => None,
        }
    }

    pub fn label(name: &str) -> Field {
        if may_hold_secret(name) {
            Field::Secret(name.to_owned())
        } else {
            Field::Label(name.to_owned())
        }
    }

    /// Gives a device the value of this field.
    pub fn set(&self, device: &str, value: &str, builder: &mut Builder) -> Step {
        let words = || value.split([',', ';', ' ', '\n']).filter(|word| !word.is_empty());
        match self {
            Field::Text(path) => {
                let value = match path.last() {
                    Some(&"address") => without_prefix_length(value).to_owned(),
                    Some(&("kind" | "scheduler")) => value.to_lowercase(),
                    _ => value.to_owned(),
                };
                let nest = |inner: Value, name: &&str| json!({*name: inner});
                builder.set(device, &path.iter().rev().fold(json!(value), nest))
            }
            Field::SshPort => match value.parse::<u16>() {
                Ok(port) => builder.set(device, &json!({"ssh": {"port": port}})),
                Err(_) => Err(builder.error(format!("the ssh port of {device} is no number"))),
            },
            Field::Groups => words().try_for_each(|group| builder.group(device, group)),
            Field::List(field) => builder.set(device, &json!({*field: Vec::from_iter(words())})),
            Field::Label(label) => builder.label(device, label, value),
            Field::Secret(name) => {
                builder.warn(format!("`{name:.63}` is left out: store secrets by credential_set"));
                Ok(())
            }
        }
    }
}

/// `10.0.0.1` of `10.0.0.1/24`, as address managers export it.
fn without_prefix_length(address: &str) -> &str {
    match address.split_once('/') {
        Some((ip, bits))
            if ip.parse::<std::net::IpAddr>().is_ok() && bits.parse::<u8>().is_ok() =>
        {
            ip
        }
        _ => address,
    }
}
