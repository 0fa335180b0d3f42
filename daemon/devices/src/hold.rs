//! A claim on a device: a person's, or that of a job which has taken the machine out of service.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tiebeam_core::{Tree, account};

/// The field `held`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// Without `job`, the one user who may still act.
    pub by: String,
    /// In that user's words.
    pub why: String,
    /// The job that holds the device. Only its child jobs may act on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The steps that `device_return` undoes. Each is recorded before it is done.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub undo: BTreeSet<EvacuationStep>,
    /// `up`, `on` or `off`: what `device_return` waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// The person's hold that comes back afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over: Option<Box<Hold>>,
}

/// A way in which a machine was taken out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EvacuationStep {
    /// Maintenance mode.
    Vcenter,
    /// A drain.
    Scheduler,
    /// The member is suspended.
    Node,
}

impl Hold {
    /// The hold on a device.
    pub fn for_device(config: &Tree, device: &str) -> Option<Hold> {
        let node = config.at(&["devices", device, "held"])?;
        let mut hold: Hold = serde_json::from_value(node.to_value()).ok()?;
        // A later account of the holder's name must not pass the hold.
        let personal = if hold.job.is_some() { hold.over.as_deref_mut() } else { Some(&mut hold) };
        if let Some(Hold { by, .. }) = personal
            && account::creation_revision(config, by) > Some(node.revision())
        {
            by.push_str(" (deleted)");
        }
        Some(hold)
    }

    /// The part of the hold that a person made.
    pub fn user_hold(&self) -> Option<&Hold> {
        if self.job.is_some() { self.over.as_deref() } else { Some(self) }
    }

    /// Whether a job of this user may act. `whole` is its parent job, if any.
    pub fn allows_action(&self, user: &str, parent: Option<&str>) -> bool {
        self.job.as_deref().map_or(self.by == user, |job| Some(job) == parent)
    }
}

impl std::fmt::Display for Hold {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "held by {}: {}", self.by, crate::check_result::sanitize_line(&self.why))?;
        self.job.iter().try_for_each(|job| write!(out, " (job {job})"))
    }
}
