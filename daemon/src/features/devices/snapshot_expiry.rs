//! Deletes a firmware snapshot once the time in its `expires` field has passed.

use crate::features::DueJob;
use serde_json::json;
use tiebeam_core::State;
use tiebeam_history::cause::Trigger;
use tiebeam_proto::time::Time;

pub(super) struct Expiry {
    name: String,
    expires: Time,
}

pub(super) fn snapshots_with_expiry(state: &State) -> impl Iterator<Item = Expiry> {
    state.config.children(&["firmware", "snapshots"]).filter_map(|(name, entry)| {
        let expires = Time::parse(entry.string_field("expires")?)?;
        Some(Expiry { name: name.to_string(), expires })
    })
}

impl Expiry {
    pub fn has_expired(&self, now: Time) -> bool {
        now >= self.expires
    }

    pub fn to_delete_job(&self) -> DueJob {
        DueJob {
            name: "firmware_snapshot_delete",
            key: format!("{} {}", self.name, self.expires.0),
            params: json!({"name": self.name}),
            reason: "expired".to_owned(),
            triggers: vec![Trigger::Due(self.expires)],
            problem: None,
        }
    }
}
