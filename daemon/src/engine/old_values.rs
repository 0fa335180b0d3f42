//! Rebuilds the old values of one path from its own changes, which the history's index finds.

use super::Engine;
use super::timeline_history_scan::HistoryScanner;
use std::ops::ControlFlow::{Break, Continue};
use tiebeam_core::apply::cluster_recovery::GAP;
use tiebeam_core::config::diff::config_before_changes;
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_jobs::JobError;
use tiebeam_jobs::reader::{ConfigChangeQuery, HistoryScanCoverage, JobHistoryReader};
use tiebeam_proto::path::overlap;
use tiebeam_proto::whole_floats::parse_record;

/// So few changes of all paths are reverted faster than the index is searched.
const RECENT_REVISIONS: u64 = 8;
/// For a path with more changes, a stored copy of the whole configuration is the nearer start.
const CHANGES_MAX: usize = 256;
/// Copies of a larger configuration lie further apart: one more change for so many of its bytes.
const BYTES_PER_CHANGE: usize = 1024;

/// The present configuration, with the values that `path` had at `revision`. Returns `None` if the
/// whole configuration must be rebuilt instead, which also tells why a revision is not kept.
///
/// # Errors
/// The history cannot be read.
pub fn revert_changes_of_path(
    engine: &Engine,
    path: &ConfigPath,
    revision: u64,
) -> Result<Option<ConfigTree>, JobError> {
    let state = engine.applied.state();
    let is_old = (1..state.revision.saturating_sub(RECENT_REVISIONS)).contains(&revision);
    // A restore skips revisions, and its record need not list every path that differs.
    if path.is_root() || !is_old || revision / GAP != state.revision / GAP {
        return Ok(None);
    }
    let query = ConfigChangeQuery {
        path: path.clone(),
        first_revision: revision + 1,
        last_revision: Some(state.revision),
        ..ConfigChangeQuery::default()
    };
    let (mut tree, mut count) = (Some(state.config.clone()), 0);
    let changes_max = CHANGES_MAX + state.config.size_bytes() / BYTES_PER_CHANGE;
    let coverage = HistoryScanner::new(engine, 0).scan_config_changes(&query, &mut |found| {
        count += 1;
        let newer = tree.take().filter(|_| count <= changes_max);
        tree = newer.zip(parse_record(found.canonical)).and_then(|(newer, record)| {
            let changes = record.change.iter().filter(|it| overlap(&it.path, path.as_str()));
            match record.result.result_revision? {
                made if made <= revision => Some(newer),
                made => config_before_changes(&newer, &Vec::from_iter(changes.cloned()), made).ok(),
            }
        });
        if tree.is_some() { Continue(()) } else { Break(()) }
    })?;
    Ok(tree.filter(|_| matches!(coverage, HistoryScanCoverage::Complete)))
}
