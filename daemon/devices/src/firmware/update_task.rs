//! A BMC's task or job, as Redfish describes it. Jobs record these, so the fields are a format.

use crate::cell::text;
use crate::select::texts;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// States in which a task has not ended. Only in these can a message make it [`Phase::Staged`].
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
pub struct Task {
    /// The task's URI on the BMC.
    pub path: String,
    /// The meaning of its state and its last message.
    pub phase: Phase,
    /// The BMC's own words.
    pub said: String,
    /// Only for display: many BMCs write on at 100.
    pub percent: Option<u8>,
    /// Whether the task has come to a stop in a way that Tiebeam does not know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unclear: bool,
    /// Whether the image runs only after the machine has lost its standby power.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_ac_cycle: bool,
    /// Whether this is the state of the update service, which looks the same after each update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_service_state: bool,
}

/// A task's state, reduced to what an update must tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The task has not ended, and does not wait for a restart. An unknown state counts as this.
    Running,
    /// The image waits for a restart.
    Staged,
    /// The task has ended well.
    Done,
    /// The task has ended badly.
    Failed,
}

fn messages(resource: &Value) -> &[Value] {
    resource["Messages"].as_array().map_or(&[], Vec::as_slice)
}

fn last_message(resource: &Value) -> &Value {
    messages(resource).last().unwrap_or(resource)
}

fn asks_for_restart(message: &Value) -> bool {
    let words = format!("{} {}", message["MessageId"], message["Message"]).to_lowercase();
    let has = |signs: &[&str]| signs.iter().any(|sign| words.contains(sign));
    // "Wait, and do not restart" has all the words of a request for a restart.
    has(&["awaittoactivate", "awaittoupdate", "successfully scheduled"])
        || has(&["restart", "reboot", "reset"])
            && has(&["pending", "required", "awaiting", "waiting for", "next "])
            && !has(&[" not ", "no re", "n't"])
}

/// Some BMCs call a task completed whose last message reports a failure.
fn reports_failure(message: &Value) -> bool {
    let id = message["MessageId"].as_str().unwrap_or_default();
    id.ends_with("Failed")
        || id.ends_with("Aborted")
        || [&message["Severity"], &message["MessageSeverity"]]
            .iter()
            .any(|word| *word == "Critical")
}

impl Task {
    fn new(path: String, phase: Phase, said: String) -> Task {
        Task {
            path,
            phase,
            said,
            percent: None,
            is_unclear: false,
            needs_ac_cycle: false,
            is_service_state: false,
        }
    }

    /// Reads a task or a job; `None` if the resource is neither.
    pub fn of(path: &str, resource: &Value) -> Option<Task> {
        let state = text(&resource["TaskState"]).or(text(&resource["JobState"]))?;
        let status = resource["TaskStatus"].as_str().or(resource["JobStatus"].as_str());
        let last = last_message(resource);
        let is_completed = state == "Completed";
        let has_failed = is_completed && (status == Some("Critical") || reports_failure(last));
        let has_warned = is_completed && !has_failed && status == Some("Warning");
        let is_unclear = (has_warned || state == "UserIntervention") && !asks_for_restart(last);
        let phase = match state.as_str() {
            "Completed" if !has_failed && !is_unclear => Phase::Done,
            "Completed" | "CompletedWithErrors" => Phase::Failed,
            "Exception" | "Killed" | "Cancelled" | "Failed" => Phase::Failed,
            "Scheduled" => Phase::Staged,
            open if OPEN_STATES.contains(&open) && asks_for_restart(last) => Phase::Staged,
            _ => Phase::Running,
        };
        let message = text(&last["Message"]).or(text(&last["MessageId"]));
        let said = [text(&resource["Name"]), Some(state), message];
        let said = Vec::from_iter(said.into_iter().flatten()).join(": ");
        let percent = resource["PercentComplete"].as_u64().and_then(|n| n.try_into().ok());
        Some(Task { percent, is_unclear, ..Task::new(path.to_owned(), phase, said) })
    }

    /// The state of an update service, as a task.
    pub fn of_service(service: &Value, phase: Phase, said: String) -> Task {
        let path = text(&service["@odata.id"]).unwrap_or_default();
        Task { is_service_state: true, ..Task::new(path, phase, said) }
    }

    /// The id of the last message; empty without one.
    pub fn message_id(resource: &Value) -> &str {
        last_message(resource)["MessageId"].as_str().unwrap_or_default()
    }

    /// The job in which a completed task goes on, as `OperationTransitionedToJob` names it.
    pub fn successor(resource: &Value) -> Option<&str> {
        let mut arguments = messages(resource).iter().flat_map(|one| texts(&one["MessageArgs"]));
        let job = arguments.find(|path| path.starts_with('/') && path.contains("/Jobs/"));
        job.filter(|_| resource["TaskState"] == "Completed")
    }

    /// Whether a task writes firmware. Makers mark such tasks in their own words.
    pub fn is_update(resource: &Value) -> bool {
        let words = resource.to_string().to_lowercase();
        ["update", "firmware", "flash"].iter().any(|word| words.contains(word))
    }

    /// Whether the task may still write.
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Staged)
    }

    /// Sets the phase, by a maker's own knowledge.
    pub fn set(&mut self, phase: Phase) {
        self.phase = phase;
        self.is_unclear = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_what_is_known_counts_as_done_or_staged() {
        for (state, status, id, message, phase) in [
            ("New", "OK", "", "", Phase::Running),
            ("Pending", "OK", "", "", Phase::Running),
            ("Running", "OK", "", "Write pending. Do not restart the server.", Phase::Running),
            ("Running", "OK", "", "No reboot required.", Phase::Running),
            ("Pending", "OK", "", "A restart is required.", Phase::Staged),
            ("Blinking", "OK", "", "A restart is required.", Phase::Running),
            ("Starting", "OK", "", "Task successfully scheduled.", Phase::Staged),
            ("Completed", "Warning", "", "Restart pending", Phase::Done),
            ("Completed", "Warning", "", "Something else", Phase::Failed),
            ("Completed", "OK", "Update.1.0.ApplyFailed", "", Phase::Failed),
            ("Completed", "Critical", "", "", Phase::Failed),
            ("Exception", "OK", "", "", Phase::Failed),
        ] {
            let task = json!({
                "TaskState": state,
                "TaskStatus": status,
                "Messages": [{"MessageId": id, "Message": message}],
            });
            let task = Task::of("/1", &task).unwrap();
            assert_eq!(task.phase, phase, "{state} {message}");
            assert_eq!(task.is_unclear, message == "Something else");
        }
    }
}
