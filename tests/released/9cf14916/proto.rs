//! The additions to `tiebeam_proto`.

use serde_json::Value;
use tiebeam_proto::chain::Hash;
use tiebeam_proto::plugin::{PluginJob, PluginManifest, PluginParam};
use tiebeam_proto::rollout::TemplateRolloutStepResult;
use tiebeam_proto::{chain, limits, sign_on};

const _: fn(&[&[u8]]) -> Hash = chain::sha256;
const _: usize = limits::OIDC_BODY_BYTES_MAX;
const _: usize = limits::WATCHERS_MAX;

// tiebeam_proto::plugin::PluginJob
const _: fn(&PluginJob, &str) -> bool = PluginJob::exposes;

// tiebeam_proto::plugin::PluginManifest
const _: fn(&PluginManifest) -> Vec<String> = PluginManifest::warnings;

// tiebeam_proto::plugin::PluginParam
fn plugin_param_fields(this: PluginParam) {
    let _: Option<Value> = this.default;
    let _: Vec<Value> = this.choices;
}

const _: fn(&PluginParam) -> bool = PluginParam::is_mandatory;
const _: fn(&PluginParam, &Value) -> bool = PluginParam::allows;

// tiebeam_proto::rollout::TemplateRolloutStepResult
fn template_rollout_step_result_fields(this: TemplateRolloutStepResult) {
    let _: Vec<String> = this.warnings;
}

const _: &str = sign_on::REFUSED;
const _: &str = sign_on::UNAVAILABLE;
const _: fn(&str) -> String = sign_on::challenge;
