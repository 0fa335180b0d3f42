//! Deletes a firmware snapshot once the time in its `expires` field has passed.

use super::controller_job_runner::ControllerJobRequest;
use serde_json::json;
use tiebeam_core::State;
use tiebeam_proto::time::Time;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FirmwareSnapshotDeletionDeadline {
    name: String,
    expires: Time,
}

pub(super) fn snapshots_with_expiry(
    state: &State,
) -> impl Iterator<Item = FirmwareSnapshotDeletionDeadline> {
    let snapshots =
        state.config.get_by_segments(&["firmware", "snapshots"]).and_then(|node| node.as_map());
    snapshots.into_iter().flat_map(|map| map.iter()).filter_map(|(name, entry)| {
        let expires = Time::parse(entry.string_field("expires")?)?;
        Some(FirmwareSnapshotDeletionDeadline { name: name.to_string(), expires })
    })
}

impl FirmwareSnapshotDeletionDeadline {
    pub fn has_expired(&self, now: Time) -> bool {
        now >= self.expires
    }

    pub fn to_delete_job(&self) -> ControllerJobRequest {
        ControllerJobRequest {
            name: "firmware_snapshot_delete",
            params: json!({"name": self.name}),
            reason: "expired".to_owned(),
            problem: None,
        }
    }
}
