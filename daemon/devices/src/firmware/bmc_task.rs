//! A BMC's Redfish task or job. Tiebeam's jobs store these types in the log, so the fields must
//! stay backward compatible.

use crate::check::sanitized_string;
use crate::selector::json_array_strings;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The Redfish states of an unfinished task. In these states only, a task message that asks for a
/// restart marks the image as waiting for that restart ([`BmcTaskPhase::Staged`]).
const OPEN_STATES: [&str; 11] = [
    "New",
    "Starting",
    "Running",
    "Suspended",
    "Interrupted",
    "Pending",
    "Stopping",
    "Service",
    "UserIntervention",
    "PendingActivation",
    "RebootPending",
];

/// A task of a BMC.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BmcTask {
    /// The task's URI on the BMC.
    pub path: String,
    /// The phase, derived from the task's state and last message.
    pub phase: BmcTaskPhase,
    /// The BMC's description of the task: its name, state and last message.
    pub said: String,
    /// The progress, for display only. Many BMCs keep writing after they report 100.
    pub percent: Option<u8>,
    /// Whether the task stopped in a state that Tiebeam does not recognise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unclear: bool,
    /// Whether the new firmware becomes active only after an AC power cycle, which also cuts the
    /// machine's standby power.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_ac_cycle: bool,
    /// Whether this task was built from the overall status of the BMC's update service, rather than
    /// from a Redfish task. That status has no task id, so it may be left over from an earlier
    /// update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_service_state: bool,
}

/// A task's state, reduced to the cases that an update distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BmcTaskPhase {
    /// The task has not ended and is not waiting for a restart. Unknown Redfish states also map to
    /// this phase.
    Running,
    /// The image waits for a restart.
    Staged,
    /// The task succeeded.
    Done,
    /// The task failed.
    Failed,
}

fn task_messages(resource: &Value) -> &[Value] {
    resource["Messages"].as_array().map_or(&[], Vec::as_slice)
}

fn last_message(resource: &Value) -> &Value {
    task_messages(resource).last().unwrap_or(resource)
}

fn is_restart_required(message: &Value) -> bool {
    let words = format!("{} {}", message["MessageId"], message["Message"]).to_lowercase();
    let has = |signs: &[&str]| signs.iter().any(|sign| words.contains(sign));
    // Exclude negated messages. A message such as "Wait, and do not restart" would otherwise be
    // read as a request for a restart.
    has(&["awaittoactivate", "awaittoupdate", "successfully scheduled"])
        || has(&["restart", "reboot", "reset"])
            && has(&["pending", "required", "awaiting", "waiting for", "next "])
            && !has(&[" not ", "no re", "n't"])
}

/// Whether a message reports a failure. Some BMCs mark a task as completed despite such a last
/// message.
fn is_failure_message(message: &Value) -> bool {
    let id = message["MessageId"].as_str().unwrap_or_default();
    id.ends_with("Failed")
        || id.ends_with("Aborted")
        || [&message["Severity"], &message["MessageSeverity"]]
            .iter()
            .any(|word| *word == "Critical")
}

impl BmcTask {
    fn new(path: String, phase: BmcTaskPhase, message: String) -> BmcTask {
        BmcTask {
            path,
            phase,
            said: message,
            percent: None,
            is_unclear: false,
            needs_ac_cycle: false,
            is_service_state: false,
        }
    }

    /// Parses a Redfish task or job; `None` if the resource is neither.
    pub fn from_resource(path: &str, resource: &Value) -> Option<BmcTask> {
        let state =
            sanitized_string(&resource["TaskState"]).or(sanitized_string(&resource["JobState"]))?;
        let status = resource["TaskStatus"].as_str().or(resource["JobStatus"].as_str());
        let last = last_message(resource);
        let is_completed = state == "Completed";
        let has_failed = is_completed && (status == Some("Critical") || is_failure_message(last));
        let has_warned = is_completed && !has_failed && status == Some("Warning");
        let is_unclear = (has_warned || state == "UserIntervention") && !is_restart_required(last);
        let phase = match state.as_str() {
            "Completed" if !has_failed && !is_unclear => BmcTaskPhase::Done,
            "Completed" | "CompletedWithErrors" => BmcTaskPhase::Failed,
            "Exception" | "Killed" | "Cancelled" | "Failed" => BmcTaskPhase::Failed,
            "Scheduled" => BmcTaskPhase::Staged,
            open if OPEN_STATES.contains(&open) && is_restart_required(last) => {
                BmcTaskPhase::Staged
            }
            _ => BmcTaskPhase::Running,
        };
        let message = sanitized_string(&last["Message"]).or(sanitized_string(&last["MessageId"]));
        let parts = [sanitized_string(&resource["Name"]), Some(state), message];
        let summary = Vec::from_iter(parts.into_iter().flatten()).join(": ");
        let percent = resource["PercentComplete"].as_u64().and_then(|n| n.try_into().ok());
        Some(BmcTask { percent, is_unclear, ..BmcTask::new(path.to_owned(), phase, summary) })
    }

    /// Builds a `BmcTask` that represents the status reported by the Redfish update service itself.
    pub fn from_update_service(service: &Value, phase: BmcTaskPhase, message: String) -> BmcTask {
        let path = sanitized_string(&service["@odata.id"]).unwrap_or_default();
        BmcTask { is_service_state: true, ..BmcTask::new(path, phase, message) }
    }

    /// The `MessageId` of the task's last message; empty if there is none.
    pub fn last_message_id(resource: &Value) -> &str {
        last_message(resource)["MessageId"].as_str().unwrap_or_default()
    }

    /// The path of the job that continues a completed task, from its `OperationTransitionedToJob`
    /// message.
    pub fn successor_bmc_job_path(resource: &Value) -> Option<&str> {
        let mut arguments =
            task_messages(resource).iter().flat_map(|one| json_array_strings(&one["MessageArgs"]));
        let job = arguments.find(|path| path.starts_with('/') && path.contains("/Jobs/"));
        job.filter(|_| resource["TaskState"] == "Completed")
    }

    /// Whether a task is a firmware update. This matches keywords, because vendors label such tasks
    /// differently.
    pub fn is_firmware_update(resource: &Value) -> bool {
        let words = resource.to_string().to_lowercase();
        ["update", "firmware", "flash"].iter().any(|word| words.contains(word))
    }

    /// Whether a task writes BIOS settings now. One that is only queued must not delay the restart
    /// for which it waits.
    pub fn is_running_bios_setup(resource: &Value) -> bool {
        let words = resource.to_string().to_lowercase();
        words.contains("bios")
            && ["config", "setting"].iter().any(|word| words.contains(word))
            && ["TaskState", "JobState"].iter().any(|key| resource[key] == "Running")
    }

    /// Whether the BMC task is running or waiting for a restart, and so may still write firmware.
    pub fn is_unfinished(&self) -> bool {
        matches!(self.phase, BmcTaskPhase::Running | BmcTaskPhase::Staged)
    }

    /// Overrides the phase, for vendor profiles, and clears `is_unclear`.
    pub fn set_phase(&mut self, phase: BmcTaskPhase) {
        self.phase = phase;
        self.is_unclear = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_known_states_count_as_done_or_staged() {
        for (state, status, id, message, phase) in [
            ("New", "OK", "", "", BmcTaskPhase::Running),
            ("Pending", "OK", "", "", BmcTaskPhase::Running),
            (
                "Running",
                "OK",
                "",
                "Write pending. Do not restart the server.",
                BmcTaskPhase::Running,
            ),
            ("Running", "OK", "", "No reboot required.", BmcTaskPhase::Running),
            ("Pending", "OK", "", "A restart is required.", BmcTaskPhase::Staged),
            ("Blinking", "OK", "", "A restart is required.", BmcTaskPhase::Running),
            ("Starting", "OK", "", "Task successfully scheduled.", BmcTaskPhase::Staged),
            ("Completed", "Warning", "", "Restart pending", BmcTaskPhase::Done),
            ("Completed", "Warning", "", "Something else", BmcTaskPhase::Failed),
            ("Completed", "OK", "Update.1.0.ApplyFailed", "", BmcTaskPhase::Failed),
            ("Completed", "Critical", "", "", BmcTaskPhase::Failed),
            ("Exception", "OK", "", "", BmcTaskPhase::Failed),
        ] {
            let task = json!({
                "TaskState": state,
                "TaskStatus": status,
                "Messages": [{"MessageId": id, "Message": message}],
            });
            let task = BmcTask::from_resource("/1", &task).unwrap();
            assert_eq!(task.phase, phase, "{state} {message}");
            assert_eq!(task.is_unclear, message == "Something else");
        }
    }
}
