//! Power distribution units: the SNMP objects of their outlets.

use crate::network_address::ValidatedNetworkAddress;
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
pub struct PduConfig {
    kind: Option<PduKind>,
    /// The name of the credential that holds the SNMP write community.
    pub credential: Option<String>,
    pub(crate) port: Option<u16>,
    oid: Option<String>,
    on: Option<i64>,
    off: Option<i64>,
    /// The OID to which the value `off` is written, if it differs from `oid`.
    off_oid: Option<String>,
    /// The SNMP object that reports the outlet's status, if it differs from `oid`.
    status: Option<PduOutletStatusOidConfig>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a map such as {oid: 1.3.6.1.4.1.9, on: 7, off: 8}")]
struct PduOutletStatusOidConfig {
    oid: String,
    on: i64,
    off: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PduKind {
    Apc,
    Sentry3,
    Oid,
}

/// An SNMP object and its values for on and off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PduOutletSnmpObject {
    /// The object's OID.
    pub oid: Vec<u64>,
    /// The SNMP value that means on.
    pub on: i64,
    /// The SNMP value that means off.
    pub off: i64,
    /// The OID to which the value for off is written, if it differs from `oid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub off_oid: Option<Vec<u64>>,
}

/// A PDU outlet that powers a device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResolvedPduOutlet {
    /// The outlet's name in the device's entry, such as `pdu7:12`.
    pub name: String,
    /// The PDU's address, with its port.
    pub address: ValidatedNetworkAddress,
    /// The name of the credential that holds the SNMP write community.
    pub credential: String,
    pub control: PduOutletSnmpObject,
    pub status: PduOutletSnmpObject,
}

impl PduConfig {
    /// The SNMP objects that switch an outlet and report its status.
    pub(crate) fn outlet_snmp_objects(
        &self,
        outlet: &str,
    ) -> Option<(PduOutletSnmpObject, PduOutletSnmpObject)> {
        let object = |column: &str| {
            let numbers = column.trim_matches('.').split('.').chain(outlet.split('.'));
            numbers.map(|n| n.parse::<u32>().ok().map(u64::from)).collect::<Option<Vec<_>>>()
        };
        let switch = |column: &str, on, off| {
            Some(PduOutletSnmpObject { oid: object(column)?, on, off, off_oid: None })
        };
        match self.kind? {
            PduKind::Apc => switch(APC_CONTROL, 1, 2).zip(switch(APC_CONTROL, 1, 2)),
            PduKind::Sentry3 if !outlet.contains('.') => {
                self.outlet_snmp_objects(&format!("1.1.{outlet}"))
            }
            PduKind::Sentry3 => switch(SENTRY_CONTROL, 1, 2).zip(switch(SENTRY_STATUS, 1, 0)),
            PduKind::Oid => {
                let mut control = switch(self.oid.as_ref()?, self.on?, self.off?)?;
                let status = match &self.status {
                    Some(status) => switch(&status.oid, status.on, status.off)?,
                    None => control.clone(),
                };
                if let Some(column) = &self.off_oid {
                    control.off_oid = Some(object(column)?);
                }
                Some((control, status))
            }
        }
    }

    /// Checks that the fields are enough to switch an outlet.
    ///
    /// # Errors
    /// Returns an error that names the invalid field.
    pub fn validate(&self) -> Result<(), RpcError> {
        let form =
            "give `kind` and `credential`; with kind oid also a numeric `oid`, `on` and `off`";
        if self.kind != Some(PduKind::Oid) && (self.status.is_some() || self.off_oid.is_some()) {
            return Err(RpcError::invalid("pdu", "`status` and `off_oid` need `kind: oid`"));
        }
        let is_complete = self.credential.is_some() && self.outlet_snmp_objects("1").is_some();
        if is_complete { Ok(()) } else { Err(RpcError::invalid("pdu", form)) }
    }
}
