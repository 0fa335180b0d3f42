//! The result of one firmware target, in plans and in the outputs of updates.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The result of one firmware target. Plan rows are sorted by this value, so the variants are in
/// alphabetical order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "&'static str")]
pub enum FirmwareTargetOutcome {
    /// The default for a row that the caller supplied without a result.
    #[default]
    Unset,
    /// The target was already running the image's version.
    Already,
    /// A precondition failed, and nothing was written.
    Declined,
    /// The write or its confirmation failed.
    Failed,
    /// No stored image matches the firmware target.
    NoImage,
    /// The update never started.
    NotRun,
    /// The plan will update the target.
    Ready,
    /// The update was still running when its parent job ended.
    Running,
    /// It is unknown whether the image was written.
    Unknown,
    /// Polls confirmed the image's version.
    Updated,
}

const RESULT_NAMES: [(FirmwareTargetOutcome, &str); 9] = [
    (FirmwareTargetOutcome::Already, "already"),
    (FirmwareTargetOutcome::Declined, "declined"),
    (FirmwareTargetOutcome::Failed, "failed"),
    (FirmwareTargetOutcome::NoImage, "no_image"),
    (FirmwareTargetOutcome::NotRun, "not_run"),
    (FirmwareTargetOutcome::Ready, "ready"),
    (FirmwareTargetOutcome::Running, "running"),
    (FirmwareTargetOutcome::Unknown, "unknown"),
    (FirmwareTargetOutcome::Updated, "updated"),
];

impl FirmwareTargetOutcome {
    /// Parses the field `result` of a job's output, if present.
    pub fn from_output(output: &Value) -> Option<FirmwareTargetOutcome> {
        FirmwareTargetOutcome::deserialize(&output["result"]).ok()
    }

    pub fn as_str(self) -> &'static str {
        RESULT_NAMES.iter().find(|(result, _)| *result == self).map_or("", |(_, word)| word)
    }

    /// Whether the target runs the image's version.
    pub fn is_up_to_date(self) -> bool {
        matches!(self, FirmwareTargetOutcome::Updated | FirmwareTargetOutcome::Already)
    }
}

impl From<String> for FirmwareTargetOutcome {
    fn from(text: String) -> FirmwareTargetOutcome {
        let known = RESULT_NAMES.iter().find(|(_, word)| *word == text);
        known.map_or(FirmwareTargetOutcome::Unset, |(result, _)| *result)
    }
}

impl From<FirmwareTargetOutcome> for &'static str {
    fn from(result: FirmwareTargetOutcome) -> &'static str {
        result.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn results_sort_by_name_and_round_trip_through_json() {
        assert!(RESULT_NAMES.is_sorted_by_key(|(result, _)| *result));
        assert!(RESULT_NAMES.is_sorted_by_key(|(_, word)| *word));
        for (result, word) in RESULT_NAMES {
            assert_eq!(json!(result), word);
            assert_eq!(FirmwareTargetOutcome::from_output(&json!({"result": word})), Some(result));
        }
        assert_eq!(FirmwareTargetOutcome::from_output(&json!({})), None);
    }
}
