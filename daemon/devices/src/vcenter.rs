//! A vCenter, and the devices that are its hosts.

use crate::address::Address;
use crate::device_config::{
    BmcConnection, Device, DeviceEntry, MachineIdentity, Pins, ProbeTarget,
};
use crate::registry::{DeviceRegistry, find_entry};
use serde::{Deserialize, Serialize};
use tiebeam_proto::RpcError;

/// An entry below `vcenters`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vcenter {
    /// A name or IP address, perhaps with a port.
    pub address: String,
    /// The name of the login.
    pub credential: String,
    /// SHA-256 of the public key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
}

/// A host as its vCenter sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VcenterHost {
    /// vCenter's name.
    pub name: String,
    /// UUID and serial number.
    pub is: MachineIdentity,
    /// Whether vCenter reaches the host.
    pub is_connected: bool,
    /// Whether the host is in maintenance mode.
    pub is_in_maintenance: bool,
    /// The virtual machines that run there; only if this one host was asked for, as is all below.
    pub guests: Vec<String>,
    /// The task that moves the host into maintenance mode.
    pub entering: Option<String>,
    /// That task's progress, in percent.
    pub progress: Option<u8>,
    /// The error of the newest task that entered or left maintenance mode.
    pub failure: Option<String>,
}

impl DeviceRegistry {
    /// A vCenter in the form of a device: the probe reaches it like a BMC, by a pinned key.
    ///
    /// # Errors
    /// Names `field`, or the vCenter's own field that is wrong.
    pub fn vcenter_device(&self, field: &str, name: &str) -> Result<Device, RpcError> {
        let Vcenter { address, credential, pin } =
            find_entry(&self.vcenters, (field, "vCenter"), name)?.clone();
        find_entry(&self.credentials, ("credential", "credential"), &credential)?;
        let address = Address::parse(&address).map_err(|why| RpcError::invalid("address", why))?;
        let (address, credential) = (address.with_default_port(Some(443)), Some(credential));
        let bmc = Some(BmcConnection { address, credential, ..BmcConnection::default() });
        let pins = Pins { bmc: pin, ..Pins::default() };
        let target = ProbeTarget { name: name.to_owned(), bmc, pins, ..ProbeTarget::default() };
        Ok(Device { entry: DeviceEntry::default(), target })
    }

    /// The vCenter and the host's name in the field `host`.
    ///
    /// # Errors
    /// Names that field.
    pub fn resolve_host(&self, host: &str) -> Result<(Device, String), RpcError> {
        let parts = host.split_once('/').filter(|(_, name)| !name.is_empty());
        let (vcenter, name) =
            parts.ok_or_else(|| RpcError::invalid("host", "give VCENTER/HOST"))?;
        Ok((self.vcenter_device("host", vcenter)?, name.to_owned()))
    }
}
