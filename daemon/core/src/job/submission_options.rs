//! The options that tie a job to a saved plan, a confirmation, a schedule or a plug-in.
//!
//! A submission has them only from feature level [`crate::feature_level::CHANGE_CONTROL`] on.

use crate::saved_plans::SavedPlanRef;
use crate::schedules::CronRunTrigger;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ChangeControl {
    /// A keyed digest of the job's name, its parameters and `confirm_within_s`. It is set for a dry
    /// run that is saved as a plan, and for a call that applies a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call_digest: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<SavedPlanRef>,
    /// The change is reverted unless it is confirmed within this many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirm_within_s: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<CronRunTrigger>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin: Option<crate::plugins::PluginVersionRef>,
}
