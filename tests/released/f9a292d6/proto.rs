//! The additions to `tiebeam_proto`.

use serde_json::Value;
use std::borrow::Cow;
use std::sync::Arc;
use tiebeam_proto::record::{Change, JobRecord, RequestFacts, TreeRecord};
use tiebeam_proto::rollout::TemplateRolloutStepResult;
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::yaml::{Node, YamlError};
use tiebeam_proto::{likely_secrets, limits, path, record, rollout, timeline, whole_floats, yaml};

const _: fn(&str) -> bool = likely_secrets::has_private_key;
const _: fn(&str, &Value) -> bool = likely_secrets::looks_secret;

const _: usize = limits::CHANGE_PATHS_MAX;
const _: usize = limits::VALUES_PATHS_MAX;

const _: fn(&str) -> Cow<'_, str> = path::escape;
const _: fn(&str) -> Cow<'_, str> = path::unescape;
const _: fn(&str, &str) -> bool = path::covers;
const _: fn(&str, &str) -> bool = path::overlap;

// tiebeam_proto::record::RequestFacts
const _: &str = RequestFacts::INTERNAL;
const _: fn(&RequestFacts) -> bool = RequestFacts::is_internal;
const _: fn(&RequestFacts) -> Option<(&str, &str)> = RequestFacts::part_of;

const _: fn(&str) -> Option<&str> = record::locked_device;

// tiebeam_proto::rollout::TemplateRolloutStepResult
fn template_rollout_step_result_fields(this: TemplateRolloutStepResult) {
    let _: bool = this.keeps_new_files;
}

const _: u64 = rollout::COMMAND_TIMEOUT_S;
const _: u64 = rollout::COMMAND_TIMEOUT_S_MAX;
const _: usize = rollout::REPORT_ERROR_BYTES_MAX;
const _: usize = rollout::REPORT_NAME_BYTES_MAX;

fn rollout_values_version(
    digests: impl Iterator<Item = impl AsRef<[u8]>>,
    released: Option<u64>,
) -> String {
    rollout::values_version(digests, released)
}

// tiebeam_proto::timeline::Seen
const _: fn(&Seen) -> Option<(&'static str, &str)> = Seen::problem_subject;
const _: fn(&Seen, &Seen) -> bool = Seen::is_earlier_success_of;

const _: fn(&Value) -> String = timeline::rows::literal;

const _: fn(Option<&Value>, Option<&Value>) -> bool = whole_floats::are_equivalent;
const _: fn(&Change) -> bool = whole_floats::changes_only_type;
const _: fn(&mut Arc<JobRecord>) = whole_floats::mark_record;
const _: fn(&mut JobRecord) = whole_floats::restore_record;
const _: fn(&[u8]) -> Option<TreeRecord> = whole_floats::read_tree;

fn whole_floats_places<'a>(values: impl IntoIterator<Item = &'a Value>) -> String {
    whole_floats::places(values)
}

fn whole_floats_restore<'a>(values: impl IntoIterator<Item = &'a mut Value>, places: &str) {
    whole_floats::restore(values, places)
}

const _: fn(&str) -> usize = yaml::count_documents;
const _: fn(&str, usize) -> Result<Option<Node>, YamlError> = yaml::read_document;
