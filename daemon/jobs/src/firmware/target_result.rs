//! The result of one firmware target, in plans and in the outputs of updates.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The result of one firmware target. Plan rows are sorted by this value, so the variants are in
/// alphabetical order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "&'static str")]
pub enum RowResult {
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

const RESULT_NAMES: [(RowResult, &str); 9] = [
    (RowResult::Already, "already"),
    (RowResult::Declined, "declined"),
    (RowResult::Failed, "failed"),
    (RowResult::NoImage, "no_image"),
    (RowResult::NotRun, "not_run"),
    (RowResult::Ready, "ready"),
    (RowResult::Running, "running"),
    (RowResult::Unknown, "unknown"),
    (RowResult::Updated, "updated"),
];

impl RowResult {
    /// Parses the field `result` of a job's output, if present.
    pub fn from_output(output: &Value) -> Option<RowResult> {
        RowResult::deserialize(&output["result"]).ok()
    }

    pub fn as_str(self) -> &'static str {
        RESULT_NAMES.iter().find(|(result, _)| *result == self).map_or("", |(_, word)| word)
    }

    /// Whether the target runs the image's version.
    pub fn is_up_to_date(self) -> bool {
        matches!(self, RowResult::Updated | RowResult::Already)
    }
}

impl From<String> for RowResult {
    fn from(text: String) -> RowResult {
        let known = RESULT_NAMES.iter().find(|(_, word)| *word == text);
        known.map_or(RowResult::Unset, |(result, _)| *result)
    }
}

impl From<RowResult> for &'static str {
    fn from(result: RowResult) -> &'static str {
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
            assert_eq!(RowResult::from_output(&json!({"result": word})), Some(result));
        }
        assert_eq!(RowResult::from_output(&json!({})), None);
    }
}
