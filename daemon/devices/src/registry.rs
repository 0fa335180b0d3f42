//! The sections of the configuration that describe devices.
//!
//! A job reads a [`DeviceRegistry`], edits its copy, validates the result with
//! [`DeviceRegistry::validate`], and writes the difference.

use crate::check;
use crate::check::kind::CheckKind;
use crate::config::{Device, DeviceEntry, deserialize_fields};
use crate::firmware::image_store_protocol::RemoteVolumeConfig;
use crate::probe_action_request::DeviceActionRequest;
use crate::probe_protocol::{DeviceCredential, DeviceCredentials};
use crate::registry_devices::Devices;
use crate::site_program::SiteDefinedDeviceProgram;
use crate::vcenter::VcenterSettings;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use tiebeam_core::ConfigTree;
use tiebeam_core::config::tree::{merge_patch, sealed_ciphertext};
use tiebeam_proto::{RpcError, canonical};

pub use tiebeam_inventory::device_fields::STRING_FIELDS;

/// Entries by name, as they are stored.
pub type DeviceRegistrySection = BTreeMap<String, Value>;

/// The base profile, which applies to every device.
const DEFAULT_PROFILE: &str = "default";

/// The device-related sections of the configuration at one revision.
#[derive(Clone, Debug, Default)]
pub struct DeviceRegistry {
    /// Each device's own fields.
    pub devices: Devices,
    /// Fields that devices share.
    pub profiles: DeviceRegistrySection,
    /// The site-defined programs, which run as checks or device actions.
    pub programs: DeviceRegistrySection,
    /// The advice rules, which suggest an action for a device's status.
    pub advice: DeviceRegistrySection,
    /// The credentials, with their secrets still sealed.
    pub credentials: DeviceCredentials,
    /// The vCenters that a device's `host` field may refer to.
    pub vcenters: BTreeMap<String, VcenterSettings>,
    /// The remote volumes. They are included because they also refer to credentials.
    pub volumes: BTreeMap<String, RemoteVolumeConfig>,
    /// For each PDU, the devices on it with their outlets, as of the first lookup.
    pub(crate) plugs: OnceLock<BTreeMap<String, Vec<(String, String)>>>,
}

/// Looks up the entry `name`.
///
/// # Errors
/// Returns an error for `field` that suggests the closest known name.
pub fn find_entry<'a, T>(
    entries: &'a BTreeMap<String, T>,
    (field, kind): (&str, &str),
    name: &str,
) -> Result<&'a T, RpcError> {
    let known = entries.keys().map(String::as_str);
    entries.get(name).ok_or_else(|| RpcError::no_such(field, kind, name, known))
}

impl DeviceRegistry {
    /// A registry of only the device `name`, in which selectors and validation pass over all
    /// others. Without a device of exactly this name it has all, so that an alias is still found.
    pub fn from_config_for_device(config: &ConfigTree, name: &str) -> DeviceRegistry {
        let all = DeviceRegistry::from_config(config);
        let only = all.devices.only([name]);
        if only.is_empty() { all } else { DeviceRegistry { devices: only, ..all } }
    }

    /// Reads the device-related sections of the configuration.
    pub fn from_config(config: &ConfigTree) -> DeviceRegistry {
        let nodes = |section: &str| {
            config.children(&[section]).map(|(name, node)| (name.to_string(), node))
        };
        let values =
            |section| nodes(section).map(|(name, node)| (name, node.to_redacted_value())).collect();
        let credentials = nodes("credentials").map(|(name, node)| {
            let entry = node.to_sealed_value();
            let login = DeviceCredential {
                user: node.string_field("user").unwrap_or_default().to_owned(),
                // The secret is missing if the cluster was restored without its encryption keys.
                // Use an empty string in that case.
                secret: sealed_ciphertext(&entry["secret"]).unwrap_or_default().to_owned(),
                ipmi: entry["ipmi"] == true,
                revision: node.revision(),
            };
            (name, login)
        });
        DeviceRegistry {
            devices: Devices::from_config(config),
            vcenters: config.parse_children(&["vcenters"]).collect(),
            volumes: config.parse_children(&["remote_volumes"]).collect(),
            profiles: values("profiles"),
            programs: values("programs"),
            advice: values("advice"),
            credentials: credentials.collect(),
            plugs: OnceLock::new(),
        }
    }

    pub(crate) fn device_fields(
        &self,
        field: &str,
        name: &str,
    ) -> Result<Cow<'_, Value>, RpcError> {
        let known = || self.devices.keys().map(String::as_str);
        self.devices
            .fields_of(name)
            .ok_or_else(|| RpcError::no_such(field, "device", name, known()))
    }

    /// The device of this name, with its profiles merged in.
    ///
    /// # Errors
    /// There is no such device, or its fields do not fit together.
    pub fn resolve_device(&self, name: &str) -> Result<Device, RpcError> {
        let own = self.device_fields("devices", name)?;
        let profile = own["profile"].as_str();
        let profile = profile.map(|name| find_entry(&self.profiles, ("profile", "profile"), name));
        let layers = [self.profiles.get(DEFAULT_PROFILE), profile.transpose()?, Some(&*own)];
        let merge = |below, layer| merge_patch(Some(below), layer);
        deserialize_fields::<DeviceEntry>(&layers.into_iter().flatten().fold(json!({}), merge))?
            .into_device(name)
    }

    /// A hash of the settings that decide which machine an action on this device reaches.
    ///
    /// # Errors
    /// As [`Self::resolve_device`].
    pub fn wiring_digest(&self, name: &str) -> Result<String, RpcError> {
        let Device { entry, target } = self.resolve_device(name)?;
        let outlets = Vec::from_iter(entry.outlets.iter().map(|it| self.resolve_outlet(it).ok()));
        let wiring = json!([target.address, target.bmc, target.ssh, outlets]);
        Ok(canonical::hex(&canonical::digest(&wiring)[..8]))
    }

    /// The program of this name.
    pub fn find_program(&self, name: &str) -> Option<SiteDefinedDeviceProgram> {
        deserialize_fields(self.programs.get(name)?).ok()
    }

    /// `is_wanted` is told whether a program acts, and whether it reads lines.
    fn program_names(&self, is_wanted: fn(bool, bool) -> bool) -> impl Iterator<Item = &str> {
        let programs = self.programs.iter();
        programs
            .filter(move |(_, fields)| {
                is_wanted(fields["acts"] == true, fields["reads"] == "lines")
            })
            .map(|(name, _)| name.as_str())
    }

    fn check_programs(&self) -> impl Iterator<Item = &str> {
        self.program_names(|acts, reads_lines| !acts && !reads_lines)
    }

    /// The program of this name, which must be one that `device_run` starts.
    ///
    /// # Errors
    /// Returns an error for `field` if there is no such program.
    pub fn find_runnable_program(
        &self,
        field: &str,
        name: &str,
    ) -> Result<SiteDefinedDeviceProgram, RpcError> {
        let known = self.program_names(|acts, reads_lines| acts || reads_lines);
        let none = || RpcError::no_such(field, "acting program", name, known);
        self.find_program(name).filter(SiteDefinedDeviceProgram::is_runnable).ok_or_else(none)
    }

    /// The program of this name, which must have `acts: true`.
    ///
    /// # Errors
    /// Returns an error for `field` if there is no such program.
    pub fn find_device_action_program(
        &self,
        field: &str,
        name: &str,
    ) -> Result<SiteDefinedDeviceProgram, RpcError> {
        let none =
            || RpcError::no_such(field, "acting program", name, self.program_names(|acts, _| acts));
        self.find_program(name).filter(|program| program.acts).ok_or_else(none)
    }

    /// The request for a program that is a step of another action, and so gets only its defaults.
    ///
    /// # Errors
    /// There is no such program, or it needs a value.
    pub fn program_step(&self, field: &str, name: &str) -> Result<DeviceActionRequest, RpcError> {
        let program = self.find_device_action_program(field, name)?;
        let why = format!("give each parameter of the program {name} a usable `default`");
        let words = program.bind(None).map_err(|_| RpcError::invalid(field, why))?;
        Ok(DeviceActionRequest::Program { program, words })
    }

    /// The built-in checks, and then the site's programs.
    pub fn check_names(&self) -> impl Iterator<Item = &str> {
        let built_in = check::kind::SIMPLE_CHECKS.map(|(name, _)| name).into_iter();
        built_in.chain(["port:N", "df:/PATH", "mount:/PATH"]).chain(self.check_programs())
    }

    /// The check of this name.
    ///
    /// # Errors
    /// The name is neither built in nor a program's.
    pub fn resolve_check(&self, field: &str, name: &str) -> Result<CheckKind, RpcError> {
        let check = CheckKind::from_name(name);
        if matches!(check, CheckKind::Program(_)) && !self.check_programs().any(|own| own == name) {
            return Err(RpcError::no_such(field, "check", name, self.check_names()));
        }
        Ok(check)
    }

    /// The credentials of these names.
    pub fn credentials_by_names<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
    ) -> DeviceCredentials {
        let found = names.into_iter().filter_map(|name| self.credentials.get_key_value(name));
        found.map(|(name, login)| (name.clone(), login.clone())).collect()
    }
}

/// Converts numbers and booleans to strings in fields that require strings, such as `labels: {rack:
/// 7}`. The field `with` of an advice rule is skipped. It holds the parameters of the job that the
/// rule recommends, and those are converted when that job is submitted.
pub fn stringify_scalars(fields: &mut Value) {
    fn stringify_recursively(value: &mut Value) {
        match value {
            Value::Number(_) | Value::Bool(_) => *value = value.to_string().into(),
            Value::Array(list) => list.iter_mut().for_each(stringify_recursively),
            Value::Object(map) => map.values_mut().for_each(stringify_recursively),
            Value::Null | Value::String(_) => {}
        }
    }
    for pointer in
        STRING_FIELDS.iter().filter(|pointer| !pointer.starts_with("/with") && **pointer != "/when")
    {
        fields.pointer_mut(pointer).into_iter().for_each(stringify_recursively);
    }
}
