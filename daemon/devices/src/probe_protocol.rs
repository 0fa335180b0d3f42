//! The messages between jobs and the probe process.
//!
//! These types are sent as JSON between nodes of different versions, and to a probe binary that may
//! be newer than the daemon. Fields may therefore only be added, each with a default.

use crate::check::kind::CheckKind;
use crate::check::{CheckResult, Failure};
use crate::config::{HardwareIdentity, Pins, Target};
use crate::event_log::{self, EventLog};
use crate::firmware::bmc_inventory::{BmcFirmwareInventory, FirmwarePollDepth};
use crate::liveness::Liveness;
use crate::site_program::SiteDefinedDeviceProgram;
use crate::vcenter::VcenterHost;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

/// A credential as it is passed to the probe.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceCredential {
    /// The user's name.
    pub user: String,
    /// The secret, which stays encrypted until the executing node passes the request to its probe
    /// process.
    pub secret: String,
    /// Whether the secret may be used for IPMI.
    pub ipmi: bool,
    /// The configuration revision that set the credential. The probe process does not keep retrying
    /// a credential that a device has denied. A new revision tells it that the credential has
    /// changed and may be tried again.
    pub revision: u64,
}

impl DeviceCredential {
    /// Replaces the decrypted secret in a device's output with `[secret]`, including its
    /// JSON-escaped form.
    pub fn mask_secret(&self, text: &str) -> String {
        let [escaped, plain] = self.secret_forms();
        text.replace(&escaped, "[secret]").replace(&plain, "[secret]")
    }

    /// The secret as JSON escapes it, and as it is.
    pub fn secret_forms(&self) -> [String; 2] {
        let quoted = Value::from(self.secret.as_str()).to_string();
        [quoted[1..quoted.len() - 1].to_owned(), self.secret.clone()]
    }
}

impl std::fmt::Debug for DeviceCredential {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Credentials by name.
pub type DeviceCredentials = BTreeMap<String, DeviceCredential>;

/// A request for a read-only poll of devices.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DevicePollRequest {
    pub question: DeviceProbeOperation,
    /// The devices, each with its checks.
    pub targets: Vec<(Target, Vec<CheckKind>)>,
    /// The credentials that the devices and programs refer to.
    pub logins: DeviceCredentials,
    /// The administrator's own programs that the checks run.
    pub programs: BTreeMap<String, SiteDefinedDeviceProgram>,
    /// The timeout in seconds for the entire probe request.
    pub timeout_s: u64,
    /// The maximum age in seconds of a cached result that may be returned.
    pub max_age_s: u64,
    /// Whether [`DeviceProbeOperation::Slurm`] also counts each node's Slurm jobs, as the result of
    /// the check `jobs`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub counts_jobs: bool,
    /// Whether [`DeviceProbeOperation::Slurm`] instead lists the nodes that Slurm switches off
    /// while they are drained, each with the detail `suspend_s`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reads_power_saving: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceProbeOperation {
    /// Runs the checks of each target.
    #[default]
    Checks,
    /// Reads the status of all Slurm nodes. This probe request has no targets.
    Slurm,
    /// Reads the machine's identity and power state from its BMC, and the device's IP addresses.
    Machine,
    /// Reads the device's public keys that are not pinned yet, and the machine's identity.
    Trust,
    /// Lists every system of a Redfish service, using the first of these credentials that the
    /// service accepts.
    Discover(Vec<String>),
    /// Reads the machine's identity and firmware inventory.
    Firmware(FirmwarePollDepth),
    /// One host of a vCenter, or all hosts. The target is the vCenter.
    Hosts(Option<String>),
    /// Reads the newest entries of the BMC's event log.
    EventLog(event_log::Query),
}

impl DeviceProbeOperation {
    /// The timeout in seconds for one machine. A BMC needs about a second for each firmware item.
    pub const fn timeout_s(&self) -> u64 {
        if matches!(self, DeviceProbeOperation::Firmware(_)) { 300 } else { 60 }
    }
}

/// A node's permission to run a site's program.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteProgramExecPermission {
    /// The program's path, as listed in the node's `exec.allow` setting.
    pub program: PathBuf,
    /// The uid and gid under which the program runs.
    pub account: Option<(u32, u32)>,
}

/// A request to the probe, sent as one line. The response is one line with `number` and a
/// [`DevicePollResult`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeRequestEnvelope {
    /// The request's id, which matches a response to it.
    pub number: u64,
    /// The device poll to perform, with its secrets decrypted.
    pub survey: DevicePollRequest,
    /// For each program, the permission from this node's settings, or the reason for refusing it.
    pub grants: BTreeMap<String, Result<SiteProgramExecPermission, String>>,
}

/// The reports by device name, or the failure of the entire probe request.
pub type DevicePollResult = Result<BTreeMap<String, DeviceCheckReport>, Failure>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceCheckReport {
    /// The result of each check.
    pub cells: BTreeMap<CheckKind, CheckResult>,
    /// Additional keys for the device's row in the table.
    pub details: Map<String, Value>,
    /// The state, if the check `state` was asked for.
    pub state: Option<Liveness>,
    /// The public keys that the device presented.
    pub pins: Pins,
    /// The device's machine as its BMC describes it. A discovery scan lists every machine that the
    /// BMC manages.
    pub systems: Vec<BmcComputerSystem>,
    /// The credential that a discovered BMC accepted.
    pub credential: Option<String>,
    /// The IP addresses of the device.
    pub addresses: Vec<IpAddr>,
    /// The answer to [`DeviceProbeOperation::Firmware`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firmware: Option<BmcFirmwareInventory>,
    /// The answer to [`DeviceProbeOperation::Hosts`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<VcenterHost>,
    /// The answer to [`DeviceProbeOperation::EventLog`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_log: Option<EventLog>,
}

impl DeviceCheckReport {
    /// The report for a device that no node could poll. Every check has the same failure.
    pub fn with_all_checks_failed(checks: &[CheckKind], failure: &Failure) -> DeviceCheckReport {
        DeviceCheckReport {
            cells: checks.iter().map(|check| (check.clone(), Err(failure.clone()))).collect(),
            state: checks.contains(&CheckKind::State).then_some(Liveness::Unknown),
            ..DeviceCheckReport::default()
        }
    }

    /// The failures of checks that gave no value.
    pub fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.cells.values().filter_map(|cell| cell.as_ref().err())
    }

    /// The value of a check; null if there is none.
    pub fn value_of_check(&self, check: &CheckKind) -> &Value {
        self.cells.get(check).and_then(|cell| cell.as_ref().ok()).unwrap_or(&Value::Null)
    }
}

/// A computer as its BMC describes it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BmcComputerSystem {
    /// The system's Redfish id. `None` for the enclosure of a controller that has no systems.
    pub system: Option<String>,
    #[serde(flatten)]
    pub is: HardwareIdentity,
    /// `on`, `off`, or any other power state as the BMC reports it.
    pub power: Option<String>,
    /// Redfish's health rollup.
    pub health: Option<String>,
    /// The Redfish reset types that the BMC supports. Only a discovery scan sets this field.
    pub reset_types: Vec<String>,
    /// The machine's current stage in its power-on self-test (POST). Only polls made for a device
    /// action set this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starting: Option<String>,
    /// Whether `BootProgress` says `OSRunning`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_os_running: bool,
    /// The task in which the BMC writes firmware; only for [`DeviceProbeOperation::Machine`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub updating: Option<String>,
    /// Whether the BMC's tasks were read. If they were not, a missing `updating` does not prove
    /// that no firmware update is running.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_told_tasks: bool,
    /// The reason why the list of tasks could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tasks_failure: Option<Failure>,
    /// The vendor's model number, in hex. Only [`DeviceProbeOperation::Firmware`] sets `system_id`,
    /// `alias` and `models_share_ids`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system_id: Option<String>,
    /// Alternative names of maker and model, as used in image metadata.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<HardwareIdentity>,
    /// Whether the vendor uses the same software id for different firmware in different machine
    /// models.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub models_share_ids: bool,
    /// Such as `nodeBMC`. The job sets it from the device's entry, because no BMC reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_type: Option<String>,
}
