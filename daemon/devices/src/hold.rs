//! A hold (reservation) on a device, placed by a user or by a job that has taken the machine out of
//! service.

use crate::check::kind::CheckKind;
use crate::signs_of_life::{Sign, Signs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tiebeam_core::ConfigTree;
use tiebeam_core::access::user_name_reuse;

/// A hold (reservation) on a device, as stored in the device's `held` field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The user who placed the hold. If `job` is unset, only this user may run actions on the
    /// device.
    pub by: String,
    /// The reason that the user gave.
    pub why: String,
    /// The job that holds the device. Only that job's child jobs may run actions on the device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The evacuation steps that the job `device_return` undoes. Each step is recorded before it is
    /// performed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub undo: BTreeSet<EvacuationStep>,
    /// The device state that the job `device_return` waits for: `up`, `on` or `off`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<String>,
    /// A user's earlier hold (reservation), which the job's hold replaced. It is restored when the
    /// job's hold ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over: Option<Box<Hold>>,
    /// Whether a user's hold also stops that user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// `None` in a user's hold, and in that of an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Baseline>,
}

/// A machine before its firmware update. It must be as well again before it returns to service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    pub signs: Signs,
    /// The device's own checks that passed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckKind>,
    pub healthy: bool,
    /// The checks of the update's parameter `require`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub require: Vec<String>,
    /// A hash of all firmware versions.
    pub versions: String,
}

/// A step that took a machine out of service, and that `device_return` undoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EvacuationStep {
    /// The host was put into vCenter's maintenance mode.
    Vcenter,
    /// The node was drained in Slurm.
    Scheduler,
    /// The cluster node was suspended.
    Node,
}

impl Hold {
    /// Reads a device's hold from the configuration.
    pub fn for_device(config: &ConfigTree, device: &str) -> Option<Hold> {
        let node = config.get_by_segments(&["devices", device, "held"])?;
        let mut hold: Hold = node.parse()?;
        // The user who placed the hold (reservation) may have been deleted since. A new account
        // with the same name must not inherit the hold.
        let personal = if hold.job.is_some() { hold.over.as_deref_mut() } else { Some(&mut hold) };
        if let Some(Hold { by, .. }) = personal
            && user_name_reuse::account_creation_revision(config, by) > Some(node.revision())
        {
            by.push_str(" (deleted)");
        }
        Some(hold)
    }

    /// What the machine must be like to return to service.
    pub fn baseline(&self) -> Baseline {
        let signs = match self.was.as_deref() {
            Some("up") => [Sign::Power, Sign::Up].into(),
            Some("on") => [Sign::Power, Sign::NoSelfTest].into(),
            _ => [Sign::NoSelfTest].into(),
        };
        self.before.clone().unwrap_or(Baseline { signs: Signs(signs), ..Baseline::default() })
    }

    /// The hold that a user placed: either `self`, or the hold that a job's hold temporarily
    /// replaced.
    pub fn user_hold(&self) -> Option<&Hold> {
        if self.job.is_some() { self.over.as_deref() } else { Some(self) }
    }

    /// Whether a job of this user may act on the device. `parent` is that job's parent job, if any.
    pub fn allows_action(&self, user: &str, parent: Option<&str>) -> bool {
        self.job.as_deref().map_or(self.by == user && !self.strict, |job| Some(job) == parent)
    }
}

impl std::fmt::Display for Hold {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "held by {}: {}", self.by, crate::check::sanitize_line(&self.why))?;
        if self.strict {
            out.write_str(" (strict)")?;
        }
        self.job.iter().try_for_each(|job| write!(out, " (job {job})"))
    }
}
