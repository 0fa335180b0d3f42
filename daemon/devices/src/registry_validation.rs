//! Validates the rules that span several entries of the device registry.

use crate::check::kind::CheckKind;
use crate::config::{BmcProtocol, Device, DeviceEntry, OWN_FIELDS, check_name, deserialize_fields};
use crate::pdu::PduConfig;
use crate::reboot_escalation_step::RebootEscalationStep;
use crate::registry::{DeviceRegistry, find_entry};
use crate::remediation_advice::DeviceStatusRemediationRule;
use crate::site_program::SiteDefinedDeviceProgram;
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_proto::RpcError;

/// Names that site programs cannot have, because the status table uses them as row keys or as
/// keywords of the parameter `checks`.
const RESERVED_NAMES: [&str; 8] =
    ["acts", "advice", "bad", "device", "df", "last_act", "state_age_s", "why"];

/// Returns a function that prefixes an error's message with the entry's name.
fn prefix_error_with(name: &str) -> impl Fn(RpcError) -> RpcError {
    move |error| RpcError { message: format!("{name}: {}", error.message), ..error }
}

impl DeviceRegistry {
    /// Validates every entry, and checks that no two devices refer to the same machine.
    ///
    /// # Errors
    /// Returns an error that names the entry and its invalid field.
    pub fn validate(&self) -> Result<(), RpcError> {
        for (name, fields) in &self.programs {
            self.validate_site_program(name, fields).map_err(prefix_error_with(name))?;
        }
        for (name, fields) in &self.profiles {
            self.validate_profile(fields).map_err(prefix_error_with(name))?;
        }
        for (name, fields) in &self.advice {
            DeviceStatusRemediationRule::parse(self, name, fields)
                .map_err(prefix_error_with(name))?;
        }
        for name in self.vcenters.keys() {
            self.vcenter_as_device("name", name).map_err(prefix_error_with(name))?;
        }
        for (name, volume) in &self.volumes {
            self.check_credential_exists("credential", volume.credential.as_ref())
                .map_err(prefix_error_with(name))?;
        }
        self.validate_devices()
    }

    fn validate_devices(&self) -> Result<(), RpcError> {
        let mut names = BTreeMap::new();
        let mut bmcs: BTreeMap<_, Vec<(Option<String>, &String)>> = BTreeMap::new();
        for name in self.devices.keys() {
            check_name("devices", name)?;
            let Device { entry, target } =
                self.resolve_device(name).map_err(prefix_error_with(name))?;
            self.validate_device_entry(&entry).map_err(prefix_error_with(name))?;
            entry.pdu.iter().try_for_each(PduConfig::validate).map_err(prefix_error_with(name))?;
            for alias in entry.also.iter().chain([name]) {
                let other = names.insert(alias.to_ascii_lowercase(), name);
                if let Some(other) = other.filter(|other| *other != name) {
                    let why = format!("{name} and {other} are both called {alias}, case aside");
                    return Err(RpcError::invalid("devices", why));
                }
            }
            let Some(bmc) = target.bmc else { continue };
            let login = bmc.credential.and_then(|name| self.credentials.get(&name));
            if bmc.kind == BmcProtocol::Ipmi && login.is_some_and(|login| !login.ipmi) {
                let why = "IPMI lets others guess a password; the credential must say `ipmi: true`";
                return Err(prefix_error_with(name)(RpcError::invalid("bmc", why)));
            }
            let system = bmc.system.filter(|_| bmc.kind == BmcProtocol::Redfish);
            let behind = bmcs.entry(bmc.address).or_default();
            let same =
                |other: &Option<String>| other.is_none() || system.is_none() || *other == system;
            if let Some((_, other)) = behind.iter().find(|(other, _)| same(other)) {
                let why = format!("{name} and {other} have one BMC; give each its own `system`");
                return Err(RpcError::invalid("bmc", why));
            }
            behind.push((system, name));
        }
        Ok(())
    }

    fn validate_site_program(&self, name: &str, fields: &Value) -> Result<(), RpcError> {
        let is_built_in = !matches!(CheckKind::from_name(name), CheckKind::Program(_));
        if is_built_in || RESERVED_NAMES.contains(&name) || name.contains('.') {
            return Err(RpcError::invalid("name", "take a name without `.` that no column has"));
        }
        let program: SiteDefinedDeviceProgram = deserialize_fields(fields)?;
        program.validate()?;
        // An escalation runs the program of this name without a caller's values.
        if name == "tell" && program.acts {
            self.program_step("params", name)?;
        }
        self.check_credential_exists("credential", program.credential.as_ref())
    }

    fn validate_profile(&self, fields: &Value) -> Result<(), RpcError> {
        match OWN_FIELDS.iter().find(|field| fields.get(field).is_some()) {
            Some(field) => Err(RpcError::invalid(field, "set this on devices, not in a profile")),
            None => self.validate_device_entry(&deserialize_fields(fields)?),
        }
    }

    fn validate_device_entry(&self, entry: &DeviceEntry) -> Result<(), RpcError> {
        entry.validate()?;
        entry.host.iter().try_for_each(|host| self.resolve_vcenter_host(host).map(drop))?;
        entry.ladder.iter().try_for_each(|rungs| self.validate_escalation_steps(rungs))?;
        entry.outlets.iter().try_for_each(|name| self.resolve_outlet(name).map(drop))?;
        self.check_credential_exists(
            "pdu",
            entry.pdu.as_ref().and_then(|pdu| pdu.credential.as_ref()),
        )?;
        entry.checks.iter().try_for_each(|name| self.resolve_check("checks", name).map(drop))?;
        entry.want.keys().try_for_each(|name| self.resolve_check("want", name).map(drop))?;
        self.check_credential_exists(
            "bmc",
            entry.bmc.as_ref().and_then(|bmc| bmc.credential.as_ref()),
        )?;
        self.check_credential_exists(
            "ssh",
            entry.ssh.as_ref().and_then(|ssh| ssh.credential.as_ref()),
        )
    }

    fn check_credential_exists(&self, field: &str, name: Option<&String>) -> Result<(), RpcError> {
        name.map_or(Ok(()), |name| {
            find_entry(&self.credentials, (field, "credential"), name).map(drop)
        })
    }

    /// Rejects a reboot escalation that has no restart step, repeats a step, or names an unknown
    /// program.
    ///
    /// # Errors
    /// Returns an error for the field `ladder`.
    pub fn validate_escalation_steps(
        &self,
        rungs: &[RebootEscalationStep],
    ) -> Result<(), RpcError> {
        let restarts = rungs.strip_suffix(&[RebootEscalationStep::Tell]).unwrap_or(rungs);
        let form = || {
            RpcError::invalid(
                "ladder",
                "list one or more escalation steps, each once; `tell` may only be the last",
            )
        };
        for (at, rung) in restarts.iter().enumerate() {
            match rung {
                _ if *rung == RebootEscalationStep::Tell || restarts[..at].contains(rung) => {
                    return Err(form());
                }
                RebootEscalationStep::Program(name) => drop(self.program_step("ladder", name)?),
                _ => {}
            }
        }
        if restarts.is_empty() { Err(form()) } else { Ok(()) }
    }
}
