//! The result of an action on one device. The steps fill it in as they go, so that a job which
//! fails halfway still reports what it has done.

use serde::Serialize;
use serde_json::Value;

#[derive(Debug, Default, Serialize)]
pub(super) struct DeviceActionOutput {
    /// The job's outcome, or a more specific result such as `left off`, which means that the
    /// machine's power was cut and not restored.
    pub result: Option<String>,
    /// The means by which the action was performed: the BMC's protocol, the restart method or the
    /// program's name. It is null for a power action on a device without a BMC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<Value>,
    /// The number of power requests that were sent to the BMC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent: Option<u32>,
    /// The last power state that was read from the BMC. It is null between a power request and the
    /// next reading.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub power: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub down_after_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub up_after_s: Option<u64>,
    /// One line for each escalation step that did not work.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<String>,
    /// The end of a program's output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_still_run: bool,
    /// Whether it is declined for a hold or a reason in Slurm.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub put_aside: bool,
    /// Whether the job has failed without making the machine worse.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unharmed: bool,
    /// Whether it was off or hung before its restart.
    #[serde(skip)]
    pub was_down: bool,
    /// Whether the job has seen Slurm take the machine back into service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub resumed: bool,
    /// The machine's name in Slurm, if it has restarted and the job has not returned it to service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unresumed_node: Option<String>,
    /// The new ssh host key with which a reinstalled machine has taken a login.
    #[serde(skip)]
    pub host_key: Option<String>,
}

impl DeviceActionOutput {
    pub fn power_state(&self) -> &str {
        self.power.as_ref().and_then(Value::as_str).unwrap_or_default()
    }
}
