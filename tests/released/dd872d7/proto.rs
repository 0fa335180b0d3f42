//! The additions to `tiebeam_proto`.

use super::value;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Debug;
use tiebeam_proto::checkpoint::{Checkpoint, PublicKeys, SignedCheckpoint};
use tiebeam_proto::plugin::{
    PluginJob, PluginJobAccessMode, PluginManifest, PluginParam, PluginParamType,
    PluginProgramFileProperties, PluginResultFile,
};
use tiebeam_proto::record::Change;
use tiebeam_proto::rollout::{TemplateRolloutStep, TemplateRolloutStepResult};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::order::Placed;
use tiebeam_proto::timeline::rows::Row;
use tiebeam_proto::timeline::{Names, Seen, TimelineRowCounts, answers, rows};
use tiebeam_proto::yaml::{Node, YamlError};
use tiebeam_proto::{
    checkpoint, json, limits, placeholders, plugin, proof, record, rollout, timeline, yaml,
};

const _: &str = checkpoint::EVENT;
const _: &str = checkpoint::LINES_NAME;

// tiebeam_proto::checkpoint::PublicKeys
fn public_keys_alias(same: PublicKeys) -> BTreeMap<u32, String> {
    same
}

// tiebeam_proto::checkpoint::Checkpoint
fn checkpoint_literal() -> Checkpoint {
    Checkpoint {
        cluster: value::<String>(),
        incarnation: value::<u32>(),
        index: value::<u64>(),
        link: value::<String>(),
        computed_from: value::<u64>(),
        floor: value::<u64>(),
        reads_from: value::<u64>(),
        time: value::<Time>(),
        voters: value::<PublicKeys>(),
        later_members: value::<Map<String, Value>>(),
    }
}

const _: fn(&Checkpoint) -> Vec<u8> = Checkpoint::signed_bytes;

fn checkpoint_traits()
where
    Checkpoint: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::checkpoint::SignedCheckpoint
fn signed_checkpoint_literal() -> SignedCheckpoint {
    SignedCheckpoint {
        checkpoint: value::<Checkpoint>(),
        signatures: value::<BTreeMap<u32, String>>(),
    }
}

const _: fn(&[u8]) -> Option<SignedCheckpoint> = SignedCheckpoint::from_record;
const _: fn(&SignedCheckpoint) -> String = SignedCheckpoint::to_line;

fn signed_checkpoint_traits()
where
    SignedCheckpoint: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

const fn checkpoint_is_majority(count: usize, voters: usize) -> bool {
    checkpoint::is_majority(count, voters)
}

const _: fn(&Value) -> usize = json::weight;
const _: fn(&Map<String, Value>) -> usize = json::weight_of_members;
const _: usize = limits::HOLD_WHY_BYTES_MAX;
const _: usize = limits::CONFIG_RESERVE_BYTES;
const _: usize = limits::VALUE_PATH_BYTES_MAX;
const _: usize = limits::SMALL_CALL_BYTES;
const _: (usize, usize) = limits::OPEN_CALLS_BYTES_MAX;
const _: (usize, usize) = limits::WAITING_JOBS_BYTES_MAX;
const _: usize = limits::READ_PARAMETERS_BYTES_PER_HOUR;
const _: usize = limits::PERMITS_BYTES_MAX;
const _: usize = limits::RECORDS_READ_MAX;
const _: usize = limits::CHANGES_SCANNED_MAX;
const _: i64 = limits::PROBE_MAX_AGE_S_MAX;
const _: i64 = limits::PROBE_TIMEOUT_S_MAX;

fn placeholders_expand<E>(
    template: &str,
    value_of: impl FnMut(&str) -> Option<Result<String, E>>,
) -> Result<String, E> {
    placeholders::expand(template, value_of)
}

const _: fn(&str, &str) -> bool = placeholders::mentions;
const _: fn(&str, &str) -> bool = placeholders::causes_option_injection;

// tiebeam_proto::plugin::PluginProgramFileProperties
const _: fn(u32, &[u8]) -> PluginProgramFileProperties = PluginProgramFileProperties::new;

fn plugin_program_file_properties_traits()
where
    PluginProgramFileProperties: Clone + Copy + Debug + Send + Sync,
{
}

const _: fn(&str) -> Result<(), String> = plugin::check_plugin_name;
const _: &str = plugin::MANIFEST_FILE;
const _: usize = plugin::MANIFEST_BYTES_MAX;
const _: u64 = plugin::ARCHIVE_BYTES_MAX;
const _: usize = plugin::ARCHIVE_ENTRIES_MAX;
const _: usize = plugin::RESULT_BYTES_MAX;

// tiebeam_proto::plugin::PluginManifest
fn plugin_manifest_fields(this: PluginManifest) {
    let _: String = this.name;
    let _: String = this.version;
    let _: BTreeMap<String, PluginJob> = this.jobs;
}

fn plugin_manifest_parse(
    bytes: &[u8],
    file: impl Fn(&str) -> Option<PluginProgramFileProperties>,
) -> Result<PluginManifest, YamlError> {
    PluginManifest::parse(bytes, file)
}

fn plugin_manifest_traits()
where
    PluginManifest: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::plugin::PluginJobAccessMode
fn plugin_job_access_mode_match(this: PluginJobAccessMode) {
    match this {
        PluginJobAccessMode::Read => {}
        PluginJobAccessMode::Modify => {}
        PluginJobAccessMode::Act => {}
        _ => {}
    }
}

fn plugin_job_access_mode_traits()
where
    PluginJobAccessMode:
        Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::plugin::PluginJob
fn plugin_job_fields(this: PluginJob) {
    let _: PluginJobAccessMode = this.kind;
    let _: String = this.summary;
    let _: Vec<String> = this.run;
    let _: String = this.description;
    let _: Vec<PluginParam> = this.params;
    let _: Vec<Map<String, Value>> = this.examples;
    let _: Vec<String> = this.groups;
    let _: Value = this.nodes;
    let _: Option<Vec<String>> = this.locks;
    let _: Vec<String> = this.writes;
    let _: bool = this.once;
    let _: bool = this.dry_run;
    let _: u64 = this.timeout_s;
    let _: u64 = this.memory_mib;
    let _: u64 = this.processes;
}

const _: fn(&PluginJob) -> bool = PluginJob::runs_on_single_node;
const _: fn(&PluginJob) -> Option<Vec<String>> = PluginJob::node_selectors;

fn plugin_job_traits()
where
    PluginJob: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::plugin::PluginParam
fn plugin_param_fields(this: PluginParam) {
    let _: String = this.name;
    let _: PluginParamType = this.kind;
    let _: String = this.about;
    let _: bool = this.secret;
    let _: bool = this.optional;
}

fn plugin_param_traits()
where
    PluginParam: Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::plugin::PluginParamType
fn plugin_param_type_match(this: PluginParamType) {
    match this {
        PluginParamType::Line => {}
        PluginParamType::Text => {}
        PluginParamType::Name => {}
        PluginParamType::Int => {}
        PluginParamType::Float => {}
        PluginParamType::Bool => {}
        PluginParamType::Lines => {}
        PluginParamType::List => {}
        PluginParamType::Dict => {}
        PluginParamType::Object => {}
        _ => {}
    }
}

fn plugin_param_type_traits()
where
    PluginParamType: Clone
        + Copy
        + Debug
        + Default
        + DeserializeOwned
        + Eq
        + PartialEq
        + Send
        + Serialize
        + Sync,
{
}

// tiebeam_proto::plugin::PluginResultFile
fn plugin_result_file_fields(this: PluginResultFile) {
    let _: Option<Value> = this.output;
    let _: Option<String> = this.error;
    let _: Vec<String> = this.warnings;
    let _: Option<Map<String, Value>> = this.merge;
    let _: Vec<Vec<String>> = this.secret_paths;
}

fn plugin_result_file_traits()
where
    PluginResultFile:
        Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync,
{
}

const _: fn(&[u8]) -> Option<Vec<u8>> = proof::erased_form;
const _: &str = record::JOB_ID_PATTERN;
const _: fn(&Value) -> bool = record::is_hidden_secret;

// tiebeam_proto::rollout::TemplateRolloutStep
fn template_rollout_step_match(this: TemplateRolloutStep) {
    match this {
        TemplateRolloutStep::Prepare => {}
        TemplateRolloutStep::Diff => {}
        TemplateRolloutStep::Install => {}
        TemplateRolloutStep::Restore => {}
        _ => {}
    }
}

fn template_rollout_step_traits()
where
    TemplateRolloutStep:
        Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_proto::rollout::TemplateRolloutStepResult
fn template_rollout_step_result_fields(this: TemplateRolloutStepResult) {
    let _: bool = this.is_changed;
    let _: bool = this.needs_install;
    let _: String = this.diff;
    let _: Option<String> = this.error;
}

const _: fn(&TemplateRolloutStepResult, &str) -> Option<String> =
    TemplateRolloutStepResult::output_of_failed_command;

fn template_rollout_step_result_traits()
where
    TemplateRolloutStepResult:
        Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

const _: &str = rollout::HEADING_PREFIX;
const _: fn(&[Placed], &Names) -> Vec<String> = answers::incidents;
const _: fn(&[Placed], &Names) -> Vec<String> = answers::hand_edits;
const _: &str = answers::NOTHING;
const _: &str = answers::NO_CHANGE;
const _: fn(&Seen) -> String = answers::author;
const _: fn(u32, &[Placed], &Names) -> Vec<String> = answers::describe_node_incidents;
const _: &str = answers::UNCHANGED;

// tiebeam_proto::timeline::rows::Row
fn row_traits()
where
    TimelineRowCounts: FromIterator<&'static Row>,
{
}

const _: fn(&Row, &Row) -> bool = rows::folds;
const _: fn(&Placed, &Names) -> Option<Row> = rows::row;
const _: fn(&str, usize) -> String = rows::ellipsize;
const _: fn(&Change, &str) -> Option<Change> = timeline::narrow_change_to_path;
const _: fn(&[Change], &str) -> Vec<Change> = timeline::narrow_changes_to_path;

// tiebeam_proto::timeline::Seen
const _: fn(&Seen) -> Option<&str> = Seen::cancelled_by;
const _: fn(&mut Seen, &Names) = Seen::condense;

fn seen_command(this: Seen) {
    let command = this.command.unwrap();
    let _: bool = command.has_failed();
    let _: String = command.last_line;
}

fn seen_scheduling(this: Seen) {
    let _: Option<Time> = this.scheduling.not_before;
}

// tiebeam_proto::timeline::TimelineRowCounts
const _: fn(&mut TimelineRowCounts, &Row) = TimelineRowCounts::add;
const _: fn(&mut TimelineRowCounts, &Row) = TimelineRowCounts::count_read_only_job_row;
const _: fn(&TimelineRowCounts) -> bool = TimelineRowCounts::is_empty;
const _: fn(&TimelineRowCounts) -> Option<String> = TimelineRowCounts::sentence;
const _: fn(&TimelineRowCounts, &str) -> String = TimelineRowCounts::summary_sentence_for_user;

fn timeline_row_counts_traits()
where
    TimelineRowCounts: Clone + Debug + Default + FromIterator<&'static Row> + Send + Sync,
{
}

// tiebeam_proto::yaml::Node
fn node_stringify_scalars_at(this: &mut Node, pointers: &[impl AsRef<str>]) {
    Node::stringify_scalars_at(this, pointers)
}

fn node_warnings_for_ambiguous_numbers(
    this: &Node,
    source: &str,
    strings: &[impl AsRef<str>],
) -> Vec<String> {
    Node::warnings_for_ambiguous_numbers(this, source, strings)
}

const _: fn(&str) -> Result<Node, YamlError> = yaml::read_value;
