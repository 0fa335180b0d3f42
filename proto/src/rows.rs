//! Tables of the form `{columns, rows}` as people see them, alike on a terminal and on a page.

use serde_json::Value;

/// Why a cell should catch the eye.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// Something is wrong.
    Bad,
    /// Something is unknown, or may be meant so.
    Doubtful,
}

/// The names of a table's columns.
pub fn columns(table: &Value) -> Vec<&str> {
    table["columns"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// The text of a cell.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// The concern of a cell's text. Slurm puts a star behind the state of a silent node.
pub fn concern(text: &str) -> Option<Concern> {
    match text.trim_end_matches('*') {
        "hung" | "bad" | "silent" | "refused" | "down" => Some(Concern::Bad),
        "unknown" | "partly" | "off" | "failed" | "drained" | "draining" => Some(Concern::Doubtful),
        _ => None,
    }
}
