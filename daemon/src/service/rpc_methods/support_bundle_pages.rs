//! Builds the pages of `history_export` for a support bundle. A bundle holds every history record
//! between two signed checkpoints of the history's hash chain.

use super::history_export::{HistoryExportPage, PAGE_BYTES, ranges_within};
use crate::engine::Engine;
use crate::engine::paged_history_search::to_rpc_error;
use crate::engine::support_bundle_header::support_bundle_header;
use std::ops::{ControlFlow, RangeInclusive};
use tiebeam_history::bundle::{BundleCheckpointSelector, BundleHeader};
use tiebeam_history::export_line::{HistoryExportLineOptions, write_pruned};
use tiebeam_history::export_request::HistoryExportRequest;
use tiebeam_proto::{RpcError, proof};
use tiebeamd_store::history::{
    FullOrPrunedRecord, History, HistoryError, HistoryFilter, HistoryRecordIndexFields,
};

/// Determines the range of history records that the bundle covers, and returns the first page: the
/// bundle's header line and the first records.
pub(super) fn first_page(
    engine: &Engine,
    request: &HistoryExportRequest,
    newest: u64,
) -> Result<HistoryExportPage, RpcError> {
    let state = engine.applied.state();
    let history = &engine.history;
    let proven_from = state.chain.proof.first;
    let period =
        records_of_period(history, &request.search.filter, newest).map_err(to_rpc_error)?;
    let Some((first, last)) = period.filter(|(_, last)| (1..=*last).contains(&proven_from)) else {
        let error = RpcError::invalid("since", "no record of that period can be verified");
        return Err(error.hint("widen the period, or export without `bundle`"));
    };
    let mut header = support_bundle_header(&state);
    header.to = last;
    let is_closed = widen_to_checkpoints(history, first, &mut header).map_err(to_rpc_error)?;
    let records = header.from..=header.to;
    let missing = ranges_within(history.gaps(header.from), records.clone());
    if !missing.is_empty() {
        return Ok(HistoryExportPage { missing, ..HistoryExportPage::default() });
    }
    let mut page = next_page(engine, request, records)?;
    page.lines.insert_str(0, &header.to_line());
    if first < proven_from {
        let text = format!("records before {proven_from} are left out: they have no second chain");
        page.warnings.push(text);
    }
    if !is_closed {
        page.warnings.push("no checkpoint closes the bundle, so its end is not signed".to_owned());
    }
    Ok(page)
}

/// The first and the last record in the filter's period, up to record `newest`.
fn records_of_period(
    history: &History,
    filter: &HistoryFilter,
    newest: u64,
) -> Result<Option<(u64, u64)>, HistoryError> {
    if filter.since.is_none() && filter.until.is_none() {
        return Ok(Some((history.retention_floor(), newest)));
    }
    let mut found: Option<(u64, u64)> = None;
    let mut next = Some(newest);
    while let Some(start) = next {
        next = history.visit_matches(filter, None, start, &mut |index, _| {
            found = Some((index, found.map_or(index, |(_, last)| last)));
            ControlFlow::Continue(())
        })?;
    }
    Ok(found.map(|(first, last)| (first, if filter.until.is_some() { last } else { newest })))
}

/// Widens the range of history records in the support bundle's header to the nearest signed
/// checkpoints of the hash chain. The range then starts right after the last checkpoint before
/// record `first`, and ends at the first checkpoint at or after the range's current end. Returns
/// whether that closing checkpoint exists.
fn widen_to_checkpoints(
    history: &History,
    first: u64,
    header: &mut BundleHeader,
) -> Result<bool, HistoryError> {
    let last = header.to;
    let mut is_closed = false;
    history.visit_checkpoints(header.from..=u64::MAX, |signed| {
        let checkpoint = signed.checkpoint;
        if checkpoint.index >= last {
            header.to = checkpoint.index;
            is_closed = true;
        }
        if checkpoint.index >= first {
            return ControlFlow::Continue(());
        }
        if checkpoint.index >= header.from {
            header.from = checkpoint.index + 1;
            header.previous = checkpoint.link;
        }
        ControlFlow::Break(())
    })?;
    Ok(is_closed)
}

/// Builds the next page of a bundle from the start of `records`. The last page ends with a trailer
/// line that lists the signed checkpoints.
pub(super) fn next_page(
    engine: &Engine,
    request: &HistoryExportRequest,
    records: RangeInclusive<u64>,
) -> Result<HistoryExportPage, RpcError> {
    let last = *records.end();
    let mut page = read_records(engine, request, records).map_err(to_rpc_error)?;
    if page.rest.is_none() && page.missing.is_empty() {
        let mut trailer = BundleCheckpointSelector::new(last);
        let visited = engine.history.visit_checkpoints(1..=u64::MAX, |signed| {
            trailer.add_older(signed);
            ControlFlow::Continue(())
        });
        visited.map_err(to_rpc_error)?;
        page.lines.push_str(&trailer.into_line());
    }
    Ok(page)
}

fn read_records(
    engine: &Engine,
    request: &HistoryExportRequest,
    records: RangeInclusive<u64>,
) -> Result<HistoryExportPage, HistoryError> {
    let state = engine.applied.state();
    // The record of a read-only job may have expired and still be on disk. Export only the digest
    // of such a record. The index below which these records have expired comes from the newest
    // signed checkpoint of the history, or from the replicated state if there is no checkpoint.
    let signed = state.last_checkpoint.as_ref().map(|last| last.checkpoint.reads_from);
    let reads_from = signed.unwrap_or(state.chain.reads_below);
    let is_pruned = |index: u64, canonical: &[u8]| {
        index < reads_from && HistoryRecordIndexFields::from_json(canonical).is_read_job()
    };
    let format = HistoryExportLineOptions { has_digests: true, has_outputs: request.has_outputs };
    let last = *records.end();
    let floor = engine.history.retention_floor();
    let mut page = HistoryExportPage::default();
    let mut reader = engine.history.record_reader();
    for index in records {
        if page.lines.len() >= PAGE_BYTES {
            page.rest = Some(index..=last);
            break;
        }
        match reader.read(index)?.filter(|_| index >= floor) {
            Some(FullOrPrunedRecord::Full(canonical)) if is_pruned(index, canonical) => {
                write_pruned(&mut page.lines, index, &proof::digest(canonical));
            }
            Some(FullOrPrunedRecord::Full(canonical)) => {
                format.write_record(&mut page.lines, index, canonical);
            }
            Some(FullOrPrunedRecord::Pruned(Some(digest))) => {
                write_pruned(&mut page.lines, index, &digest);
            }
            Some(FullOrPrunedRecord::Pruned(None)) | None => {
                page.missing.push((index, index.max(floor - 1)));
                break;
            }
        }
    }
    Ok(page)
}
