//! Renders a job file from a record.
//!
//! `tiebeam_proto::jobfile` defines the layout, which the client shares. This module adds the
//! record's chain link and its addenda from the history. The same records yield the same bytes on
//! every node. This code serves requests, so it returns errors and never panics.

use crate::history::{History, HistoryError};
use serde_json::Value;
use tiebeam_proto::jobfile;
use tiebeam_proto::record::{Archived, ChainLink};

/// Renders an archived job and its addenda as YAML. Returns `None` if the history has no such job.
///
/// # Errors
/// Fails if the history cannot be read.
pub fn render_job_yaml(history: &History, id: &str) -> Result<Option<String>, HistoryError> {
    let record = history.job_record(id)?;
    record.map(|record| Ok(render_record_yaml(&record, &history.job_addenda(id)?))).transpose()
}

/// Renders a record with its chain link and its addenda.
pub fn render_record_yaml(record: &Archived, addenda: &[Archived]) -> String {
    render_parsed_record(&parse_record(&record.canonical), &record.link, addenda)
}

pub(super) fn render_parsed_record(
    record: &Value,
    link: &ChainLink,
    addenda: &[Archived],
) -> String {
    let addenda: Vec<Value> =
        addenda.iter().map(|addendum| parse_record(&addendum.canonical)).collect();
    jobfile::render(record, &addenda, Some(link))
}

/// Parses a record's JSON. Only valid JSON is ever archived, and any other input yields an empty
/// record.
pub(super) fn parse_record(canonical: &[u8]) -> Value {
    serde_json::from_str(std::str::from_utf8(canonical).unwrap_or_default()).unwrap_or_default()
}
