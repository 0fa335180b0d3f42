//! `tiebeam_history`: searches, counts and exports.

use super::value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use std::fmt::{Debug, Display};
use tiebeam_history::content_filter::{HistoryContentFilter, HistorySearchHit, TextSearchExcerpt};
use tiebeam_history::export_line::{
    HistoryExportLine, HistoryExportLineOptions, HistoryExportLineType,
};
use tiebeam_history::export_request::HistoryExportRequest;
use tiebeam_history::index_fields::{HistoryRecordIndexFields, HistoryRecordType, JobId};
use tiebeam_history::job_counts::{GroupedJobCounts, JobCountGroupKey};
use tiebeam_history::search_filter::{HistoryFilter, HistoryRecordTypeFilter};
use tiebeam_history::search_request::{HistorySearchRequest, JobListingOptions};
use tiebeam_history::{export_line, index_fields, search_filter, search_request};
use tiebeam_proto::chain::Hash;
use tiebeam_proto::error::RpcError;
use tiebeam_proto::outcome::{Kind, Outcome, Stage};
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::time::Time;

// tiebeam_history::content_filter::HistoryContentFilter
const _: fn(&HistoryContentFilter) -> bool = HistoryContentFilter::is_empty;
const _: fn(&HistoryContentFilter, &[u8]) -> Option<HistorySearchHit> =
    HistoryContentFilter::match_record;

fn history_content_filter_traits()
where
    HistoryContentFilter: Clone + Debug + Default + Send + Sync,
{
}

// tiebeam_history::content_filter::HistorySearchHit
fn history_search_hit_literal() -> HistorySearchHit {
    HistorySearchHit { text: value::<Option<TextSearchExcerpt>>() }
}

const _: fn(&HistorySearchHit, &mut Value) = HistorySearchHit::add_to_summary;

fn history_search_hit_traits()
where
    HistorySearchHit: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::content_filter::TextSearchExcerpt
fn text_search_excerpt_literal() -> TextSearchExcerpt {
    TextSearchExcerpt { field: value::<&'static str>(), excerpt: value::<String>() }
}

fn text_search_excerpt_traits()
where
    TextSearchExcerpt: Clone + Debug + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_history::export_line::HistoryExportLineType
fn history_export_line_type_match(this: HistoryExportLineType) {
    match this {
        HistoryExportLineType::Job => {}
        HistoryExportLineType::Access => {}
        HistoryExportLineType::Event => {}
        HistoryExportLineType::Addendum => {}
        HistoryExportLineType::Tree => {}
        HistoryExportLineType::Pruned => {}
    }
}

const fn history_export_line_type_name(this: HistoryExportLineType) -> &'static str {
    HistoryExportLineType::name(this)
}

fn history_export_line_type_traits()
where
    HistoryExportLineType:
        Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_history::export_line::HistoryExportLine
fn history_export_line_literal<'a>() -> HistoryExportLine<'a> {
    HistoryExportLine {
        index: value::<u64>(),
        kind: value::<HistoryExportLineType>(),
        time: value::<Option<Time>>(),
        digest: value::<Option<&'a str>>(),
        record: value::<Option<&'a RawValue>>(),
    }
}

fn history_export_line_parse<'a>(line: &'a [u8]) -> Option<HistoryExportLine<'a>> {
    HistoryExportLine::parse(line)
}

fn history_export_line_canonical<'a>(this: &HistoryExportLine<'a>) -> Option<&'a [u8]> {
    HistoryExportLine::canonical(this)
}

fn history_export_line_traits()
where
    HistoryExportLine<'static>: Debug + Deserialize<'static> + Send + Sync,
{
}

const _: fn(&str) -> (HistoryExportLineType, Time) = export_line::type_and_time;

// tiebeam_history::export_line::HistoryExportLineOptions
fn history_export_line_options_literal() -> HistoryExportLineOptions {
    HistoryExportLineOptions { has_digests: value::<bool>(), has_outputs: value::<bool>() }
}

const _: fn(HistoryExportLineOptions, &mut String, u64, &[u8]) =
    HistoryExportLineOptions::write_record;

fn history_export_line_options_traits()
where
    HistoryExportLineOptions: Clone + Copy + Debug + Send + Sync,
{
}

const _: fn(&mut String, u64, &Hash) = export_line::write_pruned;

// tiebeam_history::export_request::HistoryExportRequest
fn history_export_request_literal() -> HistoryExportRequest {
    HistoryExportRequest {
        search: value::<HistorySearchRequest>(),
        after: value::<Option<u64>>(),
        last: value::<Option<u64>>(),
        is_bundle: value::<bool>(),
        has_outputs: value::<bool>(),
        is_compressed: value::<bool>(),
    }
}

const _: fn(&Value) -> Result<HistoryExportRequest, RpcError> = HistoryExportRequest::from_json;

fn history_export_request_traits()
where
    HistoryExportRequest: Clone + Debug + Send + Sync,
{
}

// tiebeam_history::index_fields::JobId
fn job_id_literal() -> JobId {
    JobId { node: value::<u32>(), sequence: value::<u64>() }
}

const _: fn(&str) -> Option<JobId> = JobId::parse;

fn job_id_traits()
where
    JobId:
        Clone + Copy + Debug + Default + Display + Eq + Ord + PartialEq + PartialOrd + Send + Sync,
{
}

// tiebeam_history::index_fields::HistoryRecordType
fn history_record_type_match(this: HistoryRecordType) {
    match this {
        HistoryRecordType::Job(..) => {}
        HistoryRecordType::Addendum(..) => {}
        HistoryRecordType::Audit => {}
        HistoryRecordType::Tree => {}
        HistoryRecordType::Other => {}
    }
}

fn history_record_type_variants() {
    HistoryRecordType::Job(value::<JobId>());
    HistoryRecordType::Addendum(value::<JobId>());
}

fn history_record_type_traits()
where
    HistoryRecordType: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::index_fields::HistoryRecordIndexFields
fn history_record_index_fields_literal() -> HistoryRecordIndexFields {
    HistoryRecordIndexFields {
        subject: value::<HistoryRecordType>(),
        kind: value::<Option<Kind>>(),
        outcome: value::<Option<Outcome>>(),
        committed: value::<bool>(),
        name: value::<String>(),
        user: value::<String>(),
        nodes: value::<Vec<u32>>(),
        begun: value::<i64>(),
        ended: value::<i64>(),
        revision: value::<Option<u64>>(),
        note: value::<String>(),
        event: value::<String>(),
        clock_offset_us: value::<i64>(),
    }
}

const _: fn(&[u8]) -> HistoryRecordIndexFields = HistoryRecordIndexFields::from_json;
const _: fn(&Value) -> HistoryRecordIndexFields = HistoryRecordIndexFields::from_value;
const _: fn(&JobRecord) -> HistoryRecordIndexFields = HistoryRecordIndexFields::from_job;
const _: fn(&HistoryRecordIndexFields) -> i64 = HistoryRecordIndexFields::end_time_by_master_clock;
const _: fn(&HistoryRecordIndexFields) -> &str = HistoryRecordIndexFields::job_or_event_name;
const _: fn(&HistoryRecordIndexFields) -> bool = HistoryRecordIndexFields::may_be_event;
const _: fn(&HistoryRecordIndexFields) -> Option<JobId> = HistoryRecordIndexFields::job_id;
const _: fn(i64) -> HistoryRecordIndexFields = HistoryRecordIndexFields::for_pruned_record;
const _: fn(&HistoryRecordIndexFields) -> bool = HistoryRecordIndexFields::is_read_job;
const _: fn(&HistoryRecordIndexFields) -> Option<JobId> =
    HistoryRecordIndexFields::job_or_addendum_id;
const _: fn(&HistoryRecordIndexFields) -> Option<Stage> = HistoryRecordIndexFields::job_stage;
const _: fn(&HistoryRecordIndexFields) -> &'static str = HistoryRecordIndexFields::chain_line_kind;
const _: fn(&HistoryRecordIndexFields, u64) -> Value = HistoryRecordIndexFields::to_summary_json;

fn history_record_index_fields_traits()
where
    HistoryRecordIndexFields: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&mut Value, &JobRecord) = index_fields::add_parent_fields;
const _: fn(&mut Value, &JobRecord) = index_fields::add_unindexed_fields;

// tiebeam_history::job_counts::JobCountGroupKey
fn job_count_group_key_match(this: JobCountGroupKey) {
    match this {
        JobCountGroupKey::Name => {}
        JobCountGroupKey::User => {}
        JobCountGroupKey::Outcome => {}
        JobCountGroupKey::Kind => {}
        JobCountGroupKey::Day => {}
        JobCountGroupKey::Hour => {}
    }
}

const _: fn(&Value) -> Result<Vec<JobCountGroupKey>, RpcError> = JobCountGroupKey::parse_list;

fn job_count_group_key_traits()
where
    JobCountGroupKey:
        Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_history::job_counts::GroupedJobCounts
const _: fn(&[JobCountGroupKey]) -> GroupedJobCounts = GroupedJobCounts::new;
const _: fn(&mut GroupedJobCounts, &HistoryRecordIndexFields) = GroupedJobCounts::add;
const _: fn(&mut GroupedJobCounts, &[Value]) = GroupedJobCounts::add_rows;
const _: fn(&GroupedJobCounts) -> Vec<Value> = GroupedJobCounts::to_rows;

fn grouped_job_counts_traits()
where
    GroupedJobCounts: Debug + Send + Sync,
{
}

// tiebeam_history::search_filter::HistoryRecordTypeFilter
fn history_record_type_filter_match(this: HistoryRecordTypeFilter) {
    match this {
        HistoryRecordTypeFilter::Listed => {}
        HistoryRecordTypeFilter::Exported => {}
        HistoryRecordTypeFilter::Notable => {}
        HistoryRecordTypeFilter::Changes => {}
        HistoryRecordTypeFilter::Events(..) => {}
    }
}

fn history_record_type_filter_variants() {
    HistoryRecordTypeFilter::Events(value::<&'static [&'static str]>());
}

fn history_record_type_filter_traits()
where
    HistoryRecordTypeFilter: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&[&str], &str) -> bool = search_filter::may_match_event_name;
const _: fn(&str) -> bool = search_filter::is_device_job;

// tiebeam_history::search_filter::HistoryFilter
fn history_filter_literal() -> HistoryFilter {
    HistoryFilter {
        name: value::<Option<String>>(),
        user: value::<Option<String>>(),
        node: value::<Option<u32>>(),
        outcome: value::<Option<Outcome>>(),
        stage: value::<Option<Stage>>(),
        since: value::<Option<Time>>(),
        until: value::<Option<Time>>(),
        revision: value::<Option<u64>>(),
        job: value::<Option<String>>(),
        device: value::<Option<String>>(),
        parent: value::<Option<String>>(),
        kinds: value::<Vec<Kind>>(),
        subjects: value::<HistoryRecordTypeFilter>(),
        first_record: value::<u64>(),
        first_own_job: value::<u64>(),
    }
}

const _: fn(&HistoryFilter, &HistoryRecordIndexFields, Option<&str>) -> bool =
    HistoryFilter::matches;
const _: fn(&HistoryFilter, (i64, i64)) -> bool = HistoryFilter::overlaps_time_range;

fn history_filter_traits()
where
    HistoryFilter: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

const _: usize = search_request::PAGE_RECORDS_MAX;

// tiebeam_history::search_request::HistorySearchRequest
fn history_search_request_literal() -> HistorySearchRequest {
    HistorySearchRequest {
        filter: value::<HistoryFilter>(),
        content: value::<HistoryContentFilter>(),
        count: value::<Vec<JobCountGroupKey>>(),
        cursor: value::<Option<String>>(),
        limit: value::<usize>(),
        listing: value::<JobListingOptions>(),
    }
}

const _: fn(&Value) -> Result<HistorySearchRequest, RpcError> = HistorySearchRequest::from_json;
const _: fn(&HistorySearchRequest) -> bool = HistorySearchRequest::needs_records;
const _: fn(&HistorySearchRequest, &[u8]) -> Option<HistorySearchHit> =
    HistorySearchRequest::match_record;

fn history_search_request_traits()
where
    HistorySearchRequest: Clone + Debug + Default + Send + Sync,
{
}

// tiebeam_history::search_request::JobListingOptions
fn job_listing_options_literal() -> JobListingOptions {
    JobListingOptions {
        hides_child_jobs: value::<bool>(),
        hides_dry_runs: value::<bool>(),
        hides_bookkeeping: value::<bool>(),
        has_details: value::<bool>(),
    }
}

fn job_listing_options_traits()
where
    JobListingOptions: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

const _: fn(&str, &str) -> RpcError = search_request::invalid_value_error;
