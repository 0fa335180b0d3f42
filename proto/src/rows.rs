//! Display helpers for tables of the form `{columns, rows}`, shared by the terminal and the web
//! console.

use serde_json::Value;

/// The severity with which a cell is highlighted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// The value indicates a failure.
    Bad,
    /// The value is unknown, or unusual but possibly intended.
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

/// The severity of a cell's value. Ignores the `*` that Slurm appends to the state of an
/// unresponsive node.
pub fn concern(text: &str) -> Option<Concern> {
    match text.trim_end_matches('*') {
        "hung" | "bad" | "silent" | "refused" | "down" => Some(Concern::Bad),
        "unknown" | "partly" | "off" | "failed" | "drained" | "draining" => Some(Concern::Doubtful),
        _ => None,
    }
}
