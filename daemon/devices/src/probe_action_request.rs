//! The request that a job sends to the probe process to change a device.
//!
//! Before a request is sent, the digest of its JSON is stored in the raft log. A job that resumes
//! on a new master builds the request again and compares the digests. A newly added field must
//! therefore be omitted when it has its default value. Otherwise a job that an older version
//! started would find a different digest, and end as indeterminate.

use crate::config::Target;
use crate::firmware::image::FirmwareImageFileInfo;
use crate::pdu::ResolvedPduOutlet;
use crate::probe_protocol::{DeviceCredentials, SiteProgramExecPermission};
use crate::site_program::SiteDefinedDeviceProgram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Exit status: the request was definitely not sent. After any other status, a poll of the device
/// determines the outcome.
pub const NOT_SENT: u8 = 3;
/// Exit status: a request was sent, but had only part of its intended effect.
pub const INCOMPLETE: u8 = 4;

/// Seconds reserved for the BMC's response. Nothing is sent to a BMC this close to a request's
/// deadline.
pub const BMC_RESPONSE_S: u64 = 30;
/// The part of a power cycle's time limit, in seconds, that is reserved for keeping the power off
/// briefly and then switching it back on.
pub const POWER_ON_RESERVE_S: u64 = 70;
/// The part of a request's time limit, in seconds, during which sending to a BMC or an outlet may
/// begin.
const SEND_WINDOW_S: u64 = 30;

/// One request to a device, with everything that the probe needs for it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PreparedDeviceRequest {
    pub target: Target,
    /// The credentials needed to send the request.
    pub logins: DeviceCredentials,
    pub to: DeviceActionRequest,
    /// The permission to run a site program, or the reason why it is refused. The node that
    /// executes the request fills in this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Result<SiteProgramExecPermission, String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceActionRequest {
    /// Reboots the operating system with a command over SSH.
    Ssh,
    /// Powers the device off, confirms the power state within `down_s` seconds, then powers it on
    /// and confirms again. Switches the PDU outlets in `feeds`, or uses the BMC if `feeds` is
    /// empty.
    Cycle {
        down_s: u64,
        feeds: Vec<ResolvedPduOutlet>,
        /// Whether the BMC asks the system to shut down. From feature level 22 on.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        gentle: bool,
    },
    /// Switches outlets on.
    Feed(Vec<ResolvedPduOutlet>),
    /// Runs a site-defined program. `words` holds additional values for the placeholders in its
    /// arguments.
    Program { program: SiteDefinedDeviceProgram, words: BTreeMap<String, String> },
    /// Changes the state of `node` in Slurm. `reason` is the drain reason that this job sets, by
    /// which it later recognises its own drain.
    Slurm { change: SlurmDrainRequest, node: String, reason: String },
    /// One request of a firmware update. The output is a [`BmcFirmwareUpdateResponse`].
    Update(BmcFirmwareUpdateOperation),
    /// Moves a host into or out of maintenance mode. The action's target is the vCenter.
    Maintenance { host: String, enters: bool },
    /// Changes the device from which the machine boots next.
    Boot(BootOverride),
    /// One request to the BMC.
    #[serde(untagged)]
    Power(BmcPowerAction),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BootOverride {
    /// Boots once from the network. Without `uefi`, Redfish keeps its mode and IPMI asks for UEFI.
    Network { uefi: Option<bool> },
    /// Fails unless a network boot is still set.
    Verify,
    /// Takes back a network boot that is still set.
    Revert {
        previous: Option<serde_json::Value>,
        mode: Option<String>,
        /// Writes even if the BMC shows no network boot, because it may store one later.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        always: bool,
    },
}

/// The output of a [`BootOverride`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BootOverrideReport {
    /// The reason why the override may not be as requested.
    pub failure: Option<String>,
    /// The override before the request, if there was one.
    pub previous: Option<serde_json::Value>,
    /// Whether the BMC has set the network for every boot instead of one.
    pub is_permanent: bool,
    /// Whether a request was sent, and the BMC has not shown its values.
    pub is_unconfirmed: bool,
    /// Whether the BMC has refused because the machine is in its self-test.
    pub needs_power_off: bool,
    /// Redfish's boot mode before the request.
    pub previous_mode: Option<String>,
    /// Whether a revert has found the one boot from the network still to come.
    pub was_unused: bool,
}

/// A request to a BMC during a firmware update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BmcFirmwareUpdateOperation {
    /// Makes the BMC download an image from `url` for the firmware component at the Redfish path
    /// `item`. The BMC applies the image immediately if `at_once` is set, otherwise at the next
    /// restart.
    Fetch { url: String, item: String, at_once: bool },
    /// Upload the file in the request.
    Upload(BmcImageUploadRequest),
    /// The BMC restarts itself.
    RestartBmc,
    /// Deletes the BMC task at the Redfish path `task`, if the task is still waiting for a restart.
    Withdraw { task: String },
    /// Delete all jobs in the BMC's queue. With `force`, this includes a running job.
    ClearQueue { force: bool },
}

/// A file upload, for a BMC that cannot fetch images itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BmcImageUploadRequest {
    pub file: FirmwareImageFileInfo,
    /// The Redfish path of the firmware component that the file updates.
    pub item: String,
    /// Whether the BMC is to apply the file at once, or at the next restart.
    pub at_once: bool,
    /// The path of the complete local copy of the file on the executing node. That node fills in
    /// this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<PathBuf>,
}

impl BmcFirmwareUpdateOperation {
    /// The response timeout in seconds. Some BMCs fetch the image before they respond.
    pub const fn response_timeout_s(&self) -> u64 {
        match self {
            BmcFirmwareUpdateOperation::Fetch { .. }
            | BmcFirmwareUpdateOperation::ClearQueue { .. } => 120,
            BmcFirmwareUpdateOperation::Upload(_) => 900,
            BmcFirmwareUpdateOperation::RestartBmc
            | BmcFirmwareUpdateOperation::Withdraw { .. } => BMC_RESPONSE_S,
        }
    }
}

/// A BMC's response to an `BmcFirmwareUpdateOperation`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BmcFirmwareUpdateResponse {
    /// The HTTP status; `None` if there was no response.
    pub status: Option<u16>,
    /// The Redfish path of the task that the BMC returned.
    pub task: Option<String>,
    /// A summary of the response, for use in messages.
    pub said: String,
    /// The value of the `Retry-After` header, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
}

impl BmcFirmwareUpdateResponse {
    /// Whether the BMC accepted the request with a 2xx status; `None` if there was no response.
    pub fn is_accepted(&self) -> Option<bool> {
        self.status.map(|status| (200..300).contains(&status))
    }
}

/// A change of a node's state in Slurm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlurmDrainRequest {
    /// Prevents new Slurm jobs from starting on the node.
    Drain,
    /// Reverts this job's own drain.
    Undrain,
    /// Brings a restarted machine back into service.
    Resume,
}

/// The prefix of Tiebeam's drain reasons. The job's id follows.
pub const DRAIN_REASON_PREFIX: &str = "tiebeam job ";
/// Slurm's reason for an unresponsive node. Slurm may clear it by itself, so it does not count as a
/// drain.
pub const NOT_RESPONDING: &str = "Not responding";
/// The prefix of the message that is printed when a job leaves a Slurm node's drain reason
/// unchanged. A job does so if somebody else set that reason.
pub const REASON_KEPT: &str = "Slurm keeps its reason: ";

/// A power request to a BMC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BmcPowerAction {
    On,
    /// Powers off immediately.
    Off,
    /// Off after a graceful shutdown.
    SoftOff,
    /// A restart without a power cut.
    Reset,
}

impl BmcPowerAction {
    /// The resulting power state, spelled as the check `power` reports it.
    pub const fn resulting_power_state(self) -> &'static str {
        match self {
            BmcPowerAction::On | BmcPowerAction::Reset => "on",
            BmcPowerAction::Off | BmcPowerAction::SoftOff => "off",
        }
    }

    /// Parses `on` or `off`.
    pub fn from_name(word: &str) -> Option<BmcPowerAction> {
        [BmcPowerAction::On, BmcPowerAction::Off]
            .into_iter()
            .find(|power| power.resulting_power_state() == word)
    }
}

impl DeviceActionRequest {
    /// The request's time limit in seconds, counted from the raft log entry that announces the
    /// request. Nothing is sent to the device after the limit.
    pub fn time_limit_s(&self) -> u64 {
        match self {
            DeviceActionRequest::Ssh => 15,
            DeviceActionRequest::Power(_)
            | DeviceActionRequest::Feed(_)
            | DeviceActionRequest::Boot(_)
            | DeviceActionRequest::Maintenance { .. } => SEND_WINDOW_S + BMC_RESPONSE_S,
            DeviceActionRequest::Update(update) => SEND_WINDOW_S + update.response_timeout_s(),
            DeviceActionRequest::Cycle { down_s, .. } => {
                SEND_WINDOW_S + down_s + POWER_ON_RESERVE_S
            }
            DeviceActionRequest::Program { program, .. } => {
                SEND_WINDOW_S + program.effective_timeout_s()
            }
            DeviceActionRequest::Slurm { .. } => 30,
        }
    }

    /// The names of the credentials needed to send this request.
    pub fn required_credential_names<'a>(&'a self, target: &'a Target) -> Vec<&'a String> {
        let of_ssh = target.ssh.iter().flat_map(|ssh| &ssh.credential);
        match self {
            DeviceActionRequest::Cycle { feeds, .. } | DeviceActionRequest::Feed(feeds)
                if !feeds.is_empty() =>
            {
                feeds.iter().map(|feed| &feed.credential).collect()
            }
            DeviceActionRequest::Power(_)
            | DeviceActionRequest::Cycle { .. }
            | DeviceActionRequest::Update(_)
            | DeviceActionRequest::Boot(_)
            | DeviceActionRequest::Maintenance { .. } => {
                target.bmc.iter().flat_map(|bmc| &bmc.credential).collect()
            }
            DeviceActionRequest::Ssh => of_ssh.collect(),
            DeviceActionRequest::Program { program, .. } => {
                of_ssh.chain(&program.credential).collect()
            }
            DeviceActionRequest::Slurm { .. } | DeviceActionRequest::Feed(_) => Vec::new(),
        }
    }
}
