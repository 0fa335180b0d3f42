//! Parses the argument of `history_export`, which combines a search filter with the export options.

use crate::search_filter::HistoryRecordTypeFilter;
use crate::search_request::{HistorySearchRequest, invalid_value_error};
use serde_json::{Map, Value};
use tiebeam_proto::RpcError;

/// The search arguments that are also allowed when exporting a support bundle.
const BUNDLE_KEYS: [&str; 3] = ["since", "until", "cursor"];

#[derive(Clone, Debug)]
pub struct HistoryExportRequest {
    pub search: HistorySearchRequest,
    /// The export begins with the record after this one.
    pub after: Option<u64>,
    /// The export ends with this record at the latest.
    pub last: Option<u64>,
    pub is_bundle: bool,
    pub has_outputs: bool,
    /// Whether a page has `lines_zstd` in place of `lines`.
    pub is_compressed: bool,
}

impl HistoryExportRequest {
    /// Reads the argument: an object, or nothing.
    ///
    /// # Errors
    /// `invalid_arguments` with the offending key.
    pub fn from_json(argument: &Value) -> Result<HistoryExportRequest, RpcError> {
        let mut keys = match argument {
            Value::Null => Map::new(),
            Value::Object(keys) => keys.clone(),
            _ => return Err(invalid_value_error("filter", "an object")),
        };
        keys.retain(|_, value| !value.is_null());
        let is_bundle = take_flag(&mut keys, "bundle")?.unwrap_or(false);
        let has_outputs = take_flag(&mut keys, "outputs")?.unwrap_or(true);
        let is_compressed = take_flag(&mut keys, "compress")?.unwrap_or(false);
        let last = take_index(&mut keys, "last")?;
        let other = keys.keys().find(|key| is_bundle && !BUNDLE_KEYS.contains(&key.as_str()));
        if let Some(other) = other {
            let other: String = other.chars().filter(|c| !c.is_control()).take(64).collect();
            return Err(RpcError::invalid(other.as_str(), format!("a bundle takes no `{other}`"))
                .hint("a bundle has no gaps, so it takes only since and until"));
        }
        let after = take_index(&mut keys, "after")?;
        if let Some(key) = ["count", "limit"].into_iter().find(|key| keys.contains_key(*key)) {
            return Err(RpcError::invalid(key, format!("an export takes no `{key}`"))
                .hint("job_history counts and lists; an export has every record that matches"));
        }
        let mut search = HistorySearchRequest::from_json(&Value::Object(keys))?;
        search.filter.subjects = HistoryRecordTypeFilter::Exported;
        Ok(HistoryExportRequest { search, after, last, is_bundle, has_outputs, is_compressed })
    }
}

fn take_flag(keys: &mut Map<String, Value>, key: &str) -> Result<Option<bool>, RpcError> {
    let read =
        |value: Value| value.as_bool().ok_or_else(|| invalid_value_error(key, "true or false"));
    keys.remove(key).map(read).transpose()
}

fn take_index(keys: &mut Map<String, Value>, key: &str) -> Result<Option<u64>, RpcError> {
    let read = |value: Value| {
        let index = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        index.ok_or_else(|| invalid_value_error(key, "the index of a record"))
    };
    keys.remove(key).map(read).transpose()
}
