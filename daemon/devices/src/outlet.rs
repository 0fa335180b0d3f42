//! Switched outlets: which SNMP objects feed a device.

use crate::address::Address;
use crate::entry::Device;
use crate::registry::{Registry, find};
use crate::select::texts;
use serde::{Deserialize, Serialize};
use tiebeam_proto::RpcError;

/// `sPDUOutletCtl` of PowerNet-MIB.
const APC_CONTROL: &str = "1.3.6.1.4.1.318.1.1.4.4.2.1.3";
/// `outletControlAction` of Sentry3-MIB.
const SENTRY_CONTROL: &str = "1.3.6.1.4.1.1718.3.2.3.1.11";
/// `outletStatus` of Sentry3-MIB.
const SENTRY_STATUS: &str = "1.3.6.1.4.1.1718.3.2.3.1.5";

/// The field `pdu` of a power distribution unit.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a map such as {kind: apc, credential: pdus}")]
pub struct Pdu {
    kind: Option<Make>,
    /// The name of the write community.
    pub credential: Option<String>,
    port: Option<u16>,
    oid: Option<String>,
    on: Option<i64>,
    off: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Make {
    Apc,
    Sentry3,
    Oid,
}

/// An SNMP object and the values that stand for on and off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// The object.
    pub oid: Vec<u64>,
    /// Its value for on.
    pub on: i64,
    /// Its value for off.
    pub off: i64,
}

/// One outlet that a device hangs on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Feed {
    /// As the device's entry has it: `pdu7:12`.
    pub name: String,
    /// Of the unit, with its port.
    pub address: Address,
    /// The name of the write community.
    pub credential: String,
    /// What is written.
    pub control: Switch,
    /// What is read.
    pub status: Switch,
}

impl Pdu {
    /// Control and status of one outlet.
    fn switches(&self, outlet: &str) -> Option<(Switch, Switch)> {
        let switch = |column: &str, on, off| {
            let numbers = column.trim_matches('.').split('.').chain(outlet.split('.'));
            let oid =
                numbers.map(|n| n.parse::<u32>().ok().map(u64::from)).collect::<Option<_>>()?;
            Some(Switch { oid, on, off })
        };
        let both = match self.kind? {
            Make::Apc => switch(APC_CONTROL, 1, 2),
            Make::Oid => switch(self.oid.as_ref()?, self.on?, self.off?),
            Make::Sentry3 if !outlet.contains('.') => {
                return self.switches(&format!("1.1.{outlet}"));
            }
            Make::Sentry3 => return switch(SENTRY_CONTROL, 1, 2).zip(switch(SENTRY_STATUS, 1, 0)),
        };
        both.clone().zip(both)
    }

    /// Checks that the fields are enough to switch an outlet.
    ///
    /// # Errors
    /// Names the field.
    pub fn check(&self) -> Result<(), RpcError> {
        let form =
            "give `kind` and `credential`; with kind oid also a numeric `oid`, `on` and `off`";
        let is_whole = self.credential.is_some() && self.switches("1").is_some();
        if is_whole { Ok(()) } else { Err(RpcError::invalid("pdu", form)) }
    }
}

/// `pdu7` of `pdu7:12`.
fn unit(outlet: &str) -> &str {
    outlet.split_once(':').map_or(outlet, |(unit, _)| unit)
}

impl Registry {
    /// The outlet of this name.
    ///
    /// # Errors
    /// The name is malformed, or its device is no power distribution unit.
    pub fn feed(&self, name: &str) -> Result<Feed, RpcError> {
        let form = || RpcError::invalid("outlets", "write DEVICE:NUMBER, of a device with `pdu`");
        let (unit, outlet) = name.split_once(':').ok_or_else(form)?;
        find(&self.devices, ("outlets", "device"), unit)?;
        let Device { entry, target } = self.device(unit)?;
        let pdu = entry.pdu.ok_or_else(form)?;
        let (control, status) = pdu.switches(outlet).ok_or_else(form)?;
        let address = Address { port: pdu.port.or(Some(161)), ..target.address };
        let credential = pdu.credential.unwrap_or_default();
        Ok(Feed { name: name.to_owned(), address, credential, control, status })
    }

    /// The registry with only the devices that an act on `device` looks up: its units, and what
    /// else hangs on those. Hundreds of acts run at once, each with its own copy.
    #[must_use]
    pub fn around(mut self, device: &Device) -> Registry {
        let is_near = |name: &str| device.entry.outlets.iter().any(|own| unit(own) == unit(name));
        self.devices.retain(|name, entry| is_near(name) || texts(&entry["outlets"]).any(is_near));
        self
    }

    /// Whether a device other than `device` hangs on this outlet, however it writes the number.
    pub fn is_shared(&self, feed: &Feed, device: &str) -> bool {
        let others = self.devices.iter().filter(|(name, _)| *name != device);
        let outlets = others.flat_map(|(_, entry)| texts(&entry["outlets"]));
        let of_unit = outlets.filter(|name| unit(name) == unit(&feed.name));
        of_unit.filter_map(|name| self.feed(name).ok()).any(|other| other.control == feed.control)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_outlet_is_shared_however_its_number_is_written() {
        let pdu = json!({"pdu": {"kind": "sentry3", "credential": "pdus"}});
        let devices = json!({
            "pdu7": pdu, "pdu8": pdu, "n1": {"outlets": ["pdu7:12", "pdu7:13"]},
            "n2": {"outlets": ["pdu7:1.1.012"]}, "n3": {"outlets": ["pdu8:13"]},
        });
        let all =
            Registry { devices: serde_json::from_value(devices).unwrap(), ..Registry::default() };
        let near = all.clone().around(&all.device("n1").unwrap());
        assert!(near.devices.keys().eq(["n1", "n2", "pdu7"]));
        for registry in [all, near] {
            let is_shared = |name| registry.is_shared(&registry.feed(name).unwrap(), "n1");
            assert_eq!(["pdu7:12", "pdu7:13"].map(is_shared), [true, false]);
        }
    }
}
