//! A device's entry in the configuration, and the device that results from merging in its profiles.

use crate::check::condition::Condition;
use crate::hold::Hold;
use crate::network_address::{ValidatedNetworkAddress, is_valid_identifier};
use crate::pdu::PduConfig;
use crate::reboot_escalation_step::{self, RebootEscalationStep};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::device_action_state::PAST_ACTS_MAX;
use tiebeam_proto::RpcError;

/// Fields that describe a single machine, and so are not allowed in a profile.
pub const OWN_FIELDS: [&str; 10] =
    ["also", "groups", "held", "host", "is", "labels", "node", "outlets", "pins", "profile"];

/// The fields of a device or profile. `daemon/docs/devices.md` says what each one means.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceEntry {
    pub address: Option<String>,
    pub also: Vec<String>,
    pub bmc: Option<BmcConfig>,
    pub checks: Vec<String>,
    down_s: Option<u16>,
    pub groups: Vec<String>,
    pub held: Option<Hold>,
    pub host: Option<String>,
    pub is: HardwareIdentity,
    pub labels: BTreeMap<String, String>,
    pub ladder: Option<Vec<RebootEscalationStep>>,
    look_s: Option<f64>,
    pub node: Option<u32>,
    pub outlets: Vec<String>,
    pub pdu: Option<PduConfig>,
    per_day: Option<usize>,
    pub pins: Pins,
    pub profile: Option<String>,
    pub repin: Option<RepinPolicy>,
    pub scheduler: Option<Scheduler>,
    pub ssh: Option<SshConfig>,
    up_s: Option<u16>,
    pub via: Option<Value>,
    pub want: BTreeMap<String, Condition>,
}

/// The situations in which a job may automatically pin a BMC's new key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepinPolicy {
    /// A job may pin the new key once, after that job has updated the BMC's firmware.
    AfterUpdate,
}

/// The workload manager that schedules work on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scheduler {
    /// Queried with `sinfo`.
    Slurm,
}

/// The `bmc` field of a device or profile in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a map such as {address: n1-bmc}")]
pub struct BmcConfig {
    kind: BmcProtocol,
    address: Option<String>,
    /// The name of the BMC's credential.
    pub credential: Option<String>,
    system: Option<String>,
    authority: Option<String>,
    answer_s: Option<u16>,
}

/// The `ssh` field of a device or profile in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a map such as {user: root}")]
pub struct SshConfig {
    user: Option<String>,
    port: Option<u16>,
    reboot: Vec<String>,
    boot_id: Vec<String>,
    /// The name of the private key.
    pub credential: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BmcProtocol {
    /// Over HTTPS.
    #[default]
    Redfish,
    /// IPMI version 2, over UDP.
    Ipmi,
}

impl BmcProtocol {
    /// The protocol's name in entries and results.
    pub const fn as_str(self) -> &'static str {
        match self {
            BmcProtocol::Redfish => "redfish",
            BmcProtocol::Ipmi => "ipmi",
        }
    }

    /// The protocol's default port.
    pub const fn default_port(self) -> u16 {
        match self {
            BmcProtocol::Redfish => 443,
            BmcProtocol::Ipmi => 623,
        }
    }
}

/// The keys that `device_trust` pinned for a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pins {
    /// SHA-256 of the BMC's public key. The key is pinned instead of the certificate, so that a
    /// renewed certificate with the same key is still trusted.
    pub bmc: Option<String>,
    /// The Redfish path of the device's `ComputerSystem`. A poll reads this path directly, and so
    /// needs no further requests to look it up.
    pub system: Option<String>,
    /// The cipher suite of IPMI.
    pub cipher: Option<u8>,
    /// The complete SSH host key, because OpenSSH cannot be given a fingerprint.
    pub ssh: Option<String>,
}

/// The machine that a BMC claims to manage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HardwareIdentity {
    /// The manufacturer.
    pub maker: Option<String>,
    /// The model.
    pub model: Option<String>,
    /// The serial number.
    pub serial: Option<String>,
    /// The system's UUID, in lower case.
    pub uuid: Option<String>,
}

impl HardwareIdentity {
    /// The identifying fields, as pairs of name and value.
    pub fn identity_fields(&self) -> [(&'static str, Option<&str>); 4] {
        let HardwareIdentity { maker, model, serial, uuid } = self;
        [("serial", serial), ("uuid", uuid), ("model", model), ("maker", maker)]
            .map(|(name, fact)| (name, fact.as_deref()))
    }

    /// Describes the mismatch if `observed` identifies a different machine. Fields that either side
    /// lacks are ignored. New firmware may change the spelling of maker and model, so those fields
    /// are ignored if the serial number or UUID matches.
    pub fn describe_mismatch(&self, observed: &HardwareIdentity) -> Option<String> {
        let mut is_identified = false;
        for ((name, noted), (_, seen)) in
            self.identity_fields().into_iter().zip(observed.identity_fields())
        {
            let Some((noted, seen)) = noted.zip(seen) else { continue };
            let is_unique = matches!(name, "serial" | "uuid");
            if noted.eq_ignore_ascii_case(seen) {
                is_identified |= is_unique && !is_placeholder_serial(noted);
            } else if is_unique || !is_identified {
                return Some(format!("another machine answers: its {name} is {seen}, not {noted}"));
            }
        }
        None
    }
}

/// Whether a serial number or UUID is a factory placeholder.
pub(crate) fn is_placeholder_serial(fact: &str) -> bool {
    let is_repeated = fact.trim_matches(['0', 'f', 'F', 'x', 'X', '-', '.', ' ']).is_empty();
    // Detect placeholder phrases such as "To be filled by O.E.M.", "Default string" and "N/A". They
    // contain a space or a slash, and no digit.
    let is_prose = !fact.contains(|c: char| c.is_ascii_digit()) && fact.contains([' ', '/']);
    let is_word = ["na", "none", "null", "unknown", "empty"].contains(&&*fact.to_lowercase());
    is_repeated
        || is_prose
        || is_word
        || fact.contains("123456789")
        || fact.starts_with("03000200-0400-0500")
}

/// The connection settings of a device's BMC.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BmcSettings {
    pub kind: BmcProtocol,
    /// The BMC's address, which always includes a port.
    pub address: ValidatedNetworkAddress,
    /// The name of the BMC's credential.
    pub credential: Option<String>,
    /// The Redfish id of this device's `ComputerSystem`, for a BMC that manages several machines.
    pub system: Option<String>,
    /// The CA certificates that are trusted for the BMC, as PEM.
    pub authority: Option<String>,
    /// The response timeout in seconds.
    pub answer_s: Option<u16>,
    /// The maximum pause before a login that the BMC denied is retried. A firmware job sets a short
    /// pause while it updates the BMC itself, because a freshly updated BMC may reject valid logins
    /// for a while.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denial_pause_ms: Option<u64>,
}

/// The SSH settings of a device.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SshSettings {
    /// The login user. If unset, it comes from the credential or the site's SSH configuration.
    pub user: Option<String>,
    /// The name of the private key.
    pub credential: Option<String>,
    /// The command that reboots the system; empty for the Linux default.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reboot: Vec<String>,
    /// A command whose output differs after each boot; empty for the Linux default.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub boot_id: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Target {
    /// The device's own name.
    pub name: String,
    /// The device's address. Its port, if any, is the SSH port.
    pub address: ValidatedNetworkAddress,
    pub bmc: Option<BmcSettings>,
    pub ssh: Option<SshSettings>,
    /// The keys that are trusted.
    pub pins: Pins,
    /// The expected identity of the machine.
    pub is: HardwareIdentity,
    /// The device's labels, for `{label:...}` placeholders.
    pub labels: BTreeMap<String, String>,
    /// The ports of the device's own `port:` checks.
    pub ports: Vec<u16>,
}

/// A device with the fields of its profiles merged in.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Device {
    /// The merged fields.
    pub entry: DeviceEntry,
    /// The connection details derived from the fields.
    pub target: Target,
}

/// Deserializes a map of optional fields.
///
/// # Errors
/// Returns an error that names the first field that is unknown or has the wrong type.
pub fn deserialize_fields<T: DeserializeOwned>(fields: &Value) -> Result<T, RpcError> {
    T::deserialize(fields).map_err(|error| {
        let mut each = fields.as_object().into_iter().flatten();
        let wrong = each.find(|(name, value)| T::deserialize(json!({*name: value})).is_err());
        RpcError::invalid(wrong.map_or("as", |(name, _)| name), error)
    })
}

/// Validates the name of a device, group, label, profile, program or credential.
///
/// # Errors
/// Returns an error for `field` if the name is invalid.
pub fn check_name(field: &str, name: &str) -> Result<(), RpcError> {
    tiebeam_inventory::name_validation::validate_name(name)
        .map_err(|why| RpcError::invalid(field, why))
}

impl DeviceEntry {
    /// Validates the constraints that the field types do not express.
    ///
    /// # Errors
    /// Returns an error that names the invalid field.
    pub fn validate(&self) -> Result<(), RpcError> {
        self.also.iter().try_for_each(|name| check_name("also", name))?;
        self.groups.iter().try_for_each(|name| check_name("groups", name))?;
        self.labels.keys().try_for_each(|name| check_name("labels", name))?;
        if self.is.identity_fields().iter().any(|(fact, _)| self.labels.contains_key(*fact)) {
            let why = "maker, model, serial and uuid are what the BMC says; take another name";
            return Err(RpcError::invalid("labels", why));
        }
        if self.ssh.iter().flat_map(|ssh| &ssh.user).any(|user| !is_valid_identifier(user, 64)) {
            return Err(RpcError::invalid("ssh", "a user has letters, digits, `-`, `_` and `.`"));
        }
        if self.via.is_some() && self.gateway_node_selectors().is_empty() {
            return Err(RpcError::invalid("via", "name nodes by id, name or label=value"));
        }
        if !(50..=600_000).contains(&self.poll_interval_ms()) {
            return Err(RpcError::invalid("look_s", "give 0.05 to 600 seconds"));
        }
        if self.max_daily_restarts() > PAST_ACTS_MAX {
            return Err(RpcError::invalid("per_day", format!("give 0 to {PAST_ACTS_MAX}")));
        }
        let zero =
            [("down_s", self.down_s), ("up_s", self.up_s)].into_iter().find(|s| s.1 == Some(0));
        zero.map_or(Ok(()), |(field, _)| Err(RpcError::invalid(field, "give 1 second at least")))
    }

    /// The timeout in seconds for a shutdown or a change of the power state.
    pub fn shutdown_timeout_s(&self) -> u64 {
        self.down_s.unwrap_or(60).into()
    }

    /// The boot timeout in seconds. Servers with a lot of memory need many minutes.
    pub fn boot_timeout_s(&self) -> u64 {
        self.up_s.unwrap_or(900).into()
    }

    /// The interval in milliseconds between polls during a firmware update. The update's waits are
    /// multiples of it.
    pub fn poll_interval_ms(&self) -> u64 {
        (self.look_s.unwrap_or(30.0) * 1000.0) as u64
    }

    /// The maximum number of restarts per day, which keeps a script from causing a boot loop.
    pub fn max_daily_restarts(&self) -> usize {
        self.per_day.unwrap_or(2)
    }

    /// The device's reboot escalation steps, or the default steps if none are configured.
    pub fn escalation_steps(&self) -> Vec<RebootEscalationStep> {
        self.ladder.clone().unwrap_or_else(|| reboot_escalation_step::DEFAULT_LADDER.into())
    }

    /// The selectors in `via`, which choose the nodes that can reach the device.
    pub fn gateway_node_selectors(&self) -> Vec<String> {
        let one = |via: &Value| match via {
            Value::Number(id) => Some(id.to_string()),
            other => other.as_str().map(str::to_owned),
        };
        match &self.via {
            Some(Value::Array(list)) => list.iter().filter_map(one).collect(),
            via => via.iter().filter_map(one).collect(),
        }
    }

    /// Resolves the entry's addresses and builds the device `name`.
    ///
    /// # Errors
    /// An address is missing or malformed.
    pub fn into_device(self, name: &str) -> Result<Device, RpcError> {
        let port = |check: &String| check.strip_prefix("port:")?.parse().ok();
        let mut target = Target {
            name: name.to_owned(),
            ssh: self.ssh.clone().map(|SshConfig { user, credential, reboot, boot_id, .. }| {
                SshSettings { user, credential, reboot, boot_id }
            }),
            pins: self.pins.clone(),
            is: self.is.clone(),
            labels: self.labels.clone(),
            ports: self.checks.iter().filter_map(port).collect(),
            ..Target::default()
        };
        let address = target.resolve_address("address", self.address.as_deref().unwrap_or(name))?;
        target.address = address.with_default_port(self.ssh.as_ref().and_then(|ssh| ssh.port));
        if let Some(bmc) = self.bmc.clone() {
            let BmcConfig { kind, address, credential, system, authority, answer_s } = bmc;
            let address = address.ok_or_else(|| RpcError::invalid("bmc", "give its `address`"))?;
            let address = target
                .resolve_address("bmc", &address)?
                .with_default_port(Some(kind.default_port()));
            target.bmc = Some(BmcSettings {
                kind,
                address,
                credential,
                system,
                authority,
                answer_s,
                denial_pause_ms: None,
            });
        }
        Ok(Device { entry: self, target })
    }
}

impl Target {
    /// The names of the credentials that the device needs.
    pub fn credential_names(&self) -> impl Iterator<Item = &String> {
        let of_bmc = self.bmc.iter().flat_map(|bmc| &bmc.credential);
        of_bmc.chain(self.ssh.iter().flat_map(|ssh| &ssh.credential))
    }

    /// Whether the device has SSH or a port check. Only these checks can show that the device is
    /// `up`.
    pub fn has_liveness_check(&self) -> bool {
        self.ssh.is_some() || !self.ports.is_empty()
    }

    fn resolve_address(
        &self,
        field: &str,
        template: &str,
    ) -> Result<ValidatedNetworkAddress, RpcError> {
        let address = self
            .expand_placeholders(template, &BTreeMap::new())
            .and_then(|text| ValidatedNetworkAddress::parse(&text));
        address.map_err(|why| RpcError::invalid(field, why))
    }

    /// Expands the placeholders in `template`: `{name}`, `{address}`, `{bmc}`, `{label:...}` and
    /// the keys of `words`. Other braces are left alone, because a template may be a program
    /// argument with literal braces, such as an awk script.
    ///
    /// # Errors
    /// The template refers to a label or a BMC that the device lacks.
    pub fn expand_placeholders(
        &self,
        template: &str,
        words: &BTreeMap<String, String>,
    ) -> Result<String, String> {
        tiebeam_proto::placeholders::expand(template, |key| {
            let value = match (key, key.strip_prefix("label:")) {
                ("name", _) => Some(&self.name),
                ("address", _) => Some(&self.address.host),
                ("bmc", _) => self.bmc.as_ref().map(|bmc| &bmc.address.host),
                (_, Some(label)) => self.labels.get(label),
                _ => Some(words.get(key)?),
            };
            Some(value.cloned().ok_or_else(|| format!("the device has no {key}")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_or_uuid_decides_which_machine_it_is() {
        let identity = |facts: &str| -> HardwareIdentity {
            let mut facts = facts.split(',').map(|fact| (!fact.is_empty()).then_some(fact));
            let mut next = || facts.next().flatten().map(str::to_owned);
            HardwareIdentity { maker: next(), model: next(), serial: next(), uuid: next() }
        };
        for (noted, observed, is_same) in [
            ("Acme,X1,S1", "Acme Inc.,X-1,s1", true),
            ("Acme,X1,,u1", "Acme Inc.,X1,S1,u1", true),
            ("Acme,X1", "Acme Inc.,X1", false),
            ("Acme,X1,S1", "Acme,X1,S2", false),
            ("Acme,X1,S1,u1", "Acme,X1,S1,u2", false),
            ("Acme,X1,Default string", "Acme,X2,Default string", false),
            ("Acme,X1,0123456789", "Acme,X2,0123456789", false),
        ] {
            assert_eq!(
                identity(noted).describe_mismatch(&identity(observed)).is_none(),
                is_same,
                "{observed}"
            );
        }
    }

    #[test]
    fn the_importer_knows_every_field() {
        let error = deserialize_fields::<DeviceEntry>(&json!({"unknown": 1})).unwrap_err().message;
        let expected = error.split_once("expected one of").unwrap().1.split('`').skip(1).step_by(2);
        assert!(expected.eq(tiebeam_inventory::device_fields::NAMES), "{error}");
    }
}
