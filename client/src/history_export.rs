//! Exports the records of the history, and counts its jobs.

use crate::async_client::{Client, malformed_reply};
use crate::error::Error;
use crate::http_transport::RESPONSE_BYTES_MAX;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use tiebeam_history::job_counts::{GroupedJobCounts, JobCountGroupKey};

/// One page of an export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ExportPage {
    /// About 1 MiB of JSON Lines, oldest record first.
    pub lines: String,
    /// The filter's `cursor` for the next page; `None` on the last one.
    pub cursor: Option<String>,
    /// The ranges of records that this page should have, but that the node lacks.
    #[serde(default)]
    pub missing: Vec<(u64, u64)>,
    /// Warnings for the user, for example that no signed checkpoint covers a bundle's last records.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The names of the nodes, by node id. Empty unless the request sets `details: true`.
    #[serde(default)]
    pub nodes: BTreeMap<u32, String>,
}

/// Counts of ended jobs, grouped by one or two keys such as `day` and `outcome`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryCounts {
    /// One object for each combination, with its keys and `count`, sorted by the keys.
    pub counts: Vec<Value>,
    /// The ranges of records that the master lacks, and has not counted.
    pub missing: Vec<(u64, u64)>,
}

#[derive(Deserialize)]
struct HistoryJobCountsPage {
    counts: Vec<Value>,
    cursor: Option<String>,
    #[serde(default)]
    missing: Vec<(u64, u64)>,
}

impl Client {
    /// One page of `history_export`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn history_export(&self, filter: &Map<String, Value>) -> Result<ExportPage, Error> {
        let mut filter = filter.clone();
        filter.insert("compress".to_owned(), json!(true));
        let mut reply = self.call("history_export", json!([filter]), true).await?;
        if let Some(compressed) = reply["lines_zstd"].as_str() {
            let lines = decompress_lines(compressed, RESPONSE_BYTES_MAX as u64)
                .ok_or_else(|| malformed_reply("history_export", "damaged lines"))?;
            reply["lines"] = lines.into();
        }
        serde_json::from_value(reply).map_err(|_| malformed_reply("history_export", "no lines"))
    }

    /// Counts the jobs that match a filter by one or two keys, such as `day` and `outcome`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn history_counts(
        &self,
        keys: &[&str],
        filter: &Map<String, Value>,
    ) -> Result<HistoryCounts, Error> {
        let mut filter = filter.clone();
        filter.insert("count".to_owned(), json!(keys));
        let mut total =
            GroupedJobCounts::new(&JobCountGroupKey::parse_list(&json!(keys)).map_err(Error::Rpc)?);
        let mut missing = Vec::new();
        loop {
            let reply = self.call("job_history", json!([filter]), true).await?;
            let page: HistoryJobCountsPage = serde_json::from_value(reply)
                .map_err(|_| malformed_reply("job_history", "no counts"))?;
            total.add_rows(&page.counts);
            if missing.is_empty() {
                missing = page.missing;
            }
            let Some(cursor) = page.cursor else {
                return Ok(HistoryCounts { counts: total.to_rows(), missing });
            };
            filter.insert("cursor".to_owned(), json!(cursor));
        }
    }
}

/// Returns `None` if the text is damaged, or if it holds more than `bytes_max`.
fn decompress_lines(base64: &str, bytes_max: u64) -> Option<String> {
    let frame = STANDARD.decode(base64).ok()?;
    let decoder = zstd::Decoder::with_buffer(frame.as_slice()).ok()?;
    let mut lines = String::new();
    decoder.take(bytes_max + 1).read_to_string(&mut lines).ok()?;
    (lines.len() as u64 <= bytes_max).then_some(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_lines_are_returned_whole_or_not_at_all() {
        let lines = "{\"index\":1}\n".repeat(100);
        let size = lines.len() as u64;
        let frame = zstd::bulk::compress(lines.as_bytes(), 1).unwrap();
        assert_eq!(decompress_lines(&STANDARD.encode(&frame), size), Some(lines));
        assert_eq!(decompress_lines(&STANDARD.encode(&frame), size - 1), None);
        assert_eq!(decompress_lines(&STANDARD.encode(&frame[..frame.len() - 1]), size), None);
        assert_eq!(decompress_lines("not base64", size), None);
    }
}
