//! The request that a job sends to the probe to change a device.
//!
//! An intent holds the digest of this JSON. A later field must therefore be left out where it has
//! its default, or a job that an older version began would end in doubt.

use crate::device_config::ProbeTarget;
use crate::firmware::image::ImageFile;
use crate::pdu::PowerFeed;
use crate::probe_protocol::{DeviceCredentials, ExecGrant};
use crate::program::SiteProgram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Exit status: certainly nothing was sent. After any other status a poll decides.
pub const NOT_SENT: u8 = 3;
/// Exit status: something was sent, and did not do all that it should.
pub const INCOMPLETE: u8 = 4;

/// Seconds at the end of a request's time in which a BMC gets nothing: its answer may take as long.
pub const BMC_RESPONSE_S: u64 = 30;
/// Seconds of a cycle's time that are kept for the pause and for switching on.
pub const POWER_ON_RESERVE_S: u64 = 70;
/// Seconds in which a request to a BMC or an outlet may begin.
const SEND_WINDOW_S: u64 = 30;

/// One request to a device, with everything that the probe needs for it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeviceAction {
    /// The device.
    pub target: ProbeTarget,
    /// The credentials that the step needs.
    pub logins: DeviceCredentials,
    pub to: DeviceRequest,
    /// The acting node's permission to run a program. That node adds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Result<ExecGrant, String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceRequest {
    /// Asks the system to reboot.
    Ssh,
    /// Off, read off within `down_s`, on, read on. By the BMC if there are no feeds.
    Cycle { down_s: u64, feeds: Vec<PowerFeed> },
    /// Switches outlets on.
    Feed(Vec<PowerFeed>),
    /// Runs a site's program with these further placeholders.
    Program { program: SiteProgram, words: BTreeMap<String, String> },
    /// Changes what Slurm does with its `node`; `reason` marks the drain of this job.
    Slurm { change: DrainRequest, node: String, reason: String },
    /// One request of a firmware update. The output is a [`UpdateResponse`].
    Update(UpdateRequest),
    /// Sends a host into maintenance mode or out of it. The act's target is the vCenter.
    Maintenance { host: String, enters: bool },
    /// One request to the BMC.
    #[serde(untagged)]
    Power(PowerRequest),
}

/// A request to a BMC during a firmware update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateRequest {
    /// Fetch `url` for the `item` at this path, and apply it `at_once` or at the next restart.
    Fetch { url: String, item: String, at_once: bool },
    /// Take the file with the request.
    Upload(ImageUpload),
    /// The BMC restarts itself.
    RestartBmc,
    /// Delete the `task` at this path, if it still waits for a restart.
    Withdraw { task: String },
    /// Delete all jobs; with `force` also one that runs.
    ClearQueue { force: bool },
}

/// A file for a BMC that does not fetch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageUpload {
    pub file: ImageFile,
    /// The path of the item that the file is for.
    pub item: String,
    /// Whether the BMC is to apply the file at once, or at the next restart.
    pub at_once: bool,
    /// The acting member's whole copy; added on that member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<PathBuf>,
}

impl UpdateRequest {
    /// Seconds for the answer. Some BMCs fetch the image before they answer.
    pub const fn response_timeout_s(&self) -> u64 {
        match self {
            UpdateRequest::Fetch { .. } | UpdateRequest::ClearQueue { .. } => 120,
            UpdateRequest::Upload(_) => 900,
            UpdateRequest::RestartBmc | UpdateRequest::Withdraw { .. } => BMC_RESPONSE_S,
        }
    }
}

/// A BMC's answer to an [`UpdateRequest`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UpdateResponse {
    /// `None` if no answer came.
    pub status: Option<u16>,
    /// The path of the task that the BMC named.
    pub task: Option<String>,
    /// For messages.
    pub said: String,
    /// The seconds of the header `Retry-After`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
}

impl UpdateResponse {
    /// Whether the BMC said yes; `None` without an answer. Every status but 2xx is a no.
    pub fn is_accepted(&self) -> Option<bool> {
        self.status.map(|status| (200..300).contains(&status))
    }
}

/// A change in the scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainRequest {
    /// Lets no new job begin.
    Drain,
    /// Takes this job's own drain back.
    Undrain,
    /// Brings a restarted machine back into service.
    Resume,
}

/// The prefix of Tiebeam's drain reasons. The job's id follows.
pub const DRAIN_REASON_PREFIX: &str = "tiebeam job ";
/// Slurm's reason for a silent node. Slurm may lift this one by itself, so it is no drain.
pub const NOT_RESPONDING: &str = "Not responding";
/// The prefix of the output when somebody else's drain reason was left unchanged.
pub const REASON_KEPT: &str = "Slurm keeps its reason: ";

/// A request to a BMC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PowerRequest {
    /// On.
    On,
    /// Off at once.
    Off,
    /// The system shuts down first.
    SoftOff,
    /// A restart without a power cut.
    Reset,
}

impl PowerRequest {
    /// The power that the request leads to, as cells say it.
    pub const fn as_str(self) -> &'static str {
        match self {
            PowerRequest::On | PowerRequest::Reset => "on",
            PowerRequest::Off | PowerRequest::SoftOff => "off",
        }
    }

    /// On or off, by its word.
    pub fn from_name(word: &str) -> Option<PowerRequest> {
        [PowerRequest::On, PowerRequest::Off].into_iter().find(|power| power.as_str() == word)
    }
}

impl DeviceRequest {
    /// Seconds from the intent after which the step sends nothing.
    pub fn time_limit_s(&self) -> u64 {
        match self {
            DeviceRequest::Ssh => 15,
            DeviceRequest::Power(_)
            | DeviceRequest::Feed(_)
            | DeviceRequest::Maintenance { .. } => SEND_WINDOW_S + BMC_RESPONSE_S,
            DeviceRequest::Update(update) => SEND_WINDOW_S + update.response_timeout_s(),
            DeviceRequest::Cycle { down_s, .. } => SEND_WINDOW_S + down_s + POWER_ON_RESERVE_S,
            DeviceRequest::Program { program, .. } => SEND_WINDOW_S + program.effective_timeout_s(),
            DeviceRequest::Slurm { .. } => 30,
        }
    }

    /// The names of the credentials that the step needs.
    pub fn credentials<'a>(&'a self, target: &'a ProbeTarget) -> Vec<&'a String> {
        let of_ssh = target.ssh.iter().flat_map(|ssh| &ssh.credential);
        match self {
            DeviceRequest::Cycle { feeds, .. } | DeviceRequest::Feed(feeds)
                if !feeds.is_empty() =>
            {
                feeds.iter().map(|feed| &feed.credential).collect()
            }
            DeviceRequest::Power(_)
            | DeviceRequest::Cycle { .. }
            | DeviceRequest::Update(_)
            | DeviceRequest::Maintenance { .. } => {
                target.bmc.iter().flat_map(|bmc| &bmc.credential).collect()
            }
            DeviceRequest::Ssh => of_ssh.collect(),
            DeviceRequest::Program { program, .. } => of_ssh.chain(&program.credential).collect(),
            DeviceRequest::Slurm { .. } | DeviceRequest::Feed(_) => Vec::new(),
        }
    }
}
