//! A vCenter, and the devices that are its hosts.

use crate::config::{BmcSettings, Device, DeviceEntry, HardwareIdentity, Pins, Target};
use crate::network_address::ValidatedNetworkAddress;
use crate::registry::{DeviceRegistry, find_entry};
use serde::{Deserialize, Serialize};
use tiebeam_proto::RpcError;

/// A vCenter's connection settings, as stored under `vcenters` in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VcenterSettings {
    /// A name or IP address, perhaps with a port.
    pub address: String,
    /// The name of the vCenter's credential.
    pub credential: String,
    /// The pinned SHA-256 of the vCenter's public key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
}

/// A host as its vCenter sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VcenterHost {
    /// The host's name in vCenter.
    pub name: String,
    /// UUID and serial number.
    pub is: HardwareIdentity,
    /// Whether vCenter reaches the host.
    pub is_connected: bool,
    /// Whether the host is in maintenance mode.
    pub is_in_maintenance: bool,
    /// The virtual machines that run on the host. This field and the following ones are set only if
    /// a single host was queried.
    pub guests: Vec<String>,
    /// The task that moves the host into maintenance mode.
    pub entering: Option<String>,
    /// The progress of the task that enters maintenance mode, in percent.
    pub progress: Option<u8>,
    /// The id of the newest task that entered or left maintenance mode. vCenter lists a task for
    /// about ten minutes.
    pub last_task: Option<String>,
    /// The error of the newest task that entered or left maintenance mode.
    pub failure: Option<String>,
}

impl VcenterHost {
    /// Whether the host is neither in maintenance mode nor on its way there.
    pub fn is_in_service(&self) -> bool {
        !self.is_in_maintenance && self.entering.is_none()
    }
}

impl DeviceRegistry {
    /// Represents a vCenter as a device, because the probe connects to it like a BMC, with a pinned
    /// key.
    ///
    /// # Errors
    /// Returns an error for `field` if the vCenter is unknown, or for the vCenter's invalid field.
    pub fn vcenter_as_device(&self, field: &str, name: &str) -> Result<Device, RpcError> {
        let VcenterSettings { address, credential, pin } =
            find_entry(&self.vcenters, (field, "vCenter"), name)?.clone();
        find_entry(&self.credentials, ("credential", "credential"), &credential)?;
        let address = ValidatedNetworkAddress::parse(&address)
            .map_err(|why| RpcError::invalid("address", why))?;
        let address = address.with_default_port(Some(443));
        let credential = Some(credential);
        let bmc = Some(BmcSettings { address, credential, ..BmcSettings::default() });
        let pins = Pins { bmc: pin, ..Pins::default() };
        let target = Target { name: name.to_owned(), bmc, pins, ..Target::default() };
        Ok(Device { entry: DeviceEntry::default(), target })
    }

    /// Resolves a device's field `host` into the vCenter and the host's name.
    ///
    /// # Errors
    /// Returns an error if the value is malformed or its vCenter is invalid.
    pub fn resolve_vcenter_host(&self, host: &str) -> Result<(Device, String), RpcError> {
        let parts = host.split_once('/').filter(|(_, name)| !name.is_empty());
        let (vcenter, name) =
            parts.ok_or_else(|| RpcError::invalid("host", "give VCENTER/HOST"))?;
        Ok((self.vcenter_as_device("host", vcenter)?, name.to_owned()))
    }
}
