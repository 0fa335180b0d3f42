//! Converts a plug-in's config entry into job definitions like those of the built-in jobs.
//!
//! A job declaration holds `&'static str` references. Each version of a plug-in is therefore
//! converted once and leaked, which costs about as much memory as its `plugin.yaml`.

use super::batch_limits;
use crate::Run;
use crate::framework::definition::Job;
use crate::framework::error::JobError;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Redaction};
use tiebeam_core::plugins::{self, InstalledPlugin, InstalledPluginJob, PluginVersionRef};
use tiebeam_core::templates::Template;
use tiebeam_core::{ConfigTree, feature_level};
use tiebeam_proto::Kind;
use tiebeam_proto::batch::size_text;
use tiebeam_proto::plugin::{PluginJob, PluginJobAccessMode, PluginParam, PluginParamType};

static JOBS_BY_ARCHIVE: Mutex<BTreeMap<FileDigest, &'static [Job]>> = Mutex::new(BTreeMap::new());

const NODES: Param = Param::optional(
    "nodes",
    ParamType::Nodes,
    "which of the plug-in's nodes: an id, a name, `label=value`, `group:g`, or a list of these",
);

fn build_param_declaration(param: &'static PluginParam) -> Param {
    let kind = match param.kind {
        PluginParamType::Line => ParamType::Line,
        PluginParamType::Text => ParamType::Text,
        PluginParamType::Name => ParamType::Name,
        PluginParamType::Int => ParamType::Int,
        PluginParamType::Float => ParamType::Float,
        PluginParamType::Bool => ParamType::Bool,
        PluginParamType::Lines => ParamType::Lines,
        PluginParamType::List => ParamType::List,
        PluginParamType::Dict => ParamType::Dict,
        _ => ParamType::Object,
    };
    let secrecy = if param.secret { Redaction::Password } else { Redaction::Open };
    let mut about = param.about.clone();
    if !param.choices.is_empty() {
        about.push_str(&format!(" (one of {})", Value::from(param.choices.clone())));
    }
    if let Some(default) = &param.default {
        about.push_str(&format!(" (default: {default})"));
    }
    let optional = Param::optional(&param.name, kind, about.leak().trim_start());
    let declared = Param { mandatory: param.is_mandatory(), secrecy, ..optional };
    let words = Vec::from_iter(param.choices.iter().filter_map(Value::as_str));
    if words.is_empty() { declared } else { declared.with_choices(words.leak()) }
}

fn build_job_definition(job: &'static InstalledPluginJob) -> Job {
    let spec = &job.spec;
    let mut params = Vec::from_iter(spec.params.iter().map(build_param_declaration).chain([NODES]));
    if !spec.runs_on_single_node() {
        let about = size_text(&spec.batch).map_or(batch_limits::BATCH.about, |usual| {
            format!("how many nodes to run on at once: a number or \"20%\" (default: {usual})")
                .leak()
        });
        params.extend([Param { about, ..batch_limits::BATCH }, batch_limits::STOP_AFTER_FAILURES]);
    }
    let groups = Declaration::READ.groups.iter().copied();
    let groups = Vec::from_iter(groups.chain(spec.groups.iter().map(String::as_str)));
    let examples = spec.examples.iter().map(|example| Value::from(example.clone()).to_string());
    let mut examples = Vec::from_iter(examples.map(|text| &*text.leak()));
    if examples.is_empty() && spec.params.iter().all(|param| !param.is_mandatory()) {
        examples.push("{}");
    }
    let declaration = Declaration {
        name: &job.name,
        group: &job.plugin.name,
        kind: match spec.kind {
            PluginJobAccessMode::Read => Kind::Read,
            PluginJobAccessMode::Modify => Kind::Modify,
            _ => Kind::Act,
        },
        summary: &spec.summary,
        description: &spec.description,
        params: params.leak(),
        groups: groups.leak(),
        examples: examples.leak(),
        precheck: batch_limits::check_batch_params,
        has_preview: spec.dry_run,
        plugin: Some(job),
        since_level: feature_level::PLUGINS,
        ..Declaration::ACT
    };
    // The field `run` is a placeholder. `execution` runs a plug-in's job from its declaration,
    // and never calls this closure.
    Job { declaration, run: |_| Box::pin(async { Err(JobError::failed("it has no function")) }) }
}

fn build_job_definitions(name: &str, entry: InstalledPlugin) -> &'static [Job] {
    let InstalledPlugin { version, sha256, bytes, jobs, .. } = entry;
    let plugin = PluginVersionRef { name: name.to_owned(), version, sha256 };
    let declare = |(name, spec)| {
        let job = InstalledPluginJob { plugin: plugin.clone(), archive_bytes: bytes, name, spec };
        build_job_definition(Box::leak(Box::new(job)))
    };
    Vec::from_iter(jobs.into_iter().map(declare)).leak()
}

/// Returns the job definitions of a plug-in, or an empty slice if the plug-in is not installed.
pub(crate) fn jobs_of_plugin(config: &ConfigTree, plugin: &str) -> &'static [Job] {
    let Some(archive) = plugins::plugin_archive(config, plugin) else { return &[] };
    let mut known = JOBS_BY_ARCHIVE.lock();
    let declare =
        || plugins::plugin_entry(config, plugin).map(|entry| build_job_definitions(plugin, entry));
    known.entry(archive.sha256).or_insert_with(|| declare().unwrap_or_default())
}

/// Warns if a file template reads the plug-in's config section `app/PLUGIN`, and the plug-in lets
/// additional user groups run a job that modifies that section. Members of those groups could then
/// control the files that the template renders on the nodes.
pub(crate) fn warn_if_plugin_feeds_template<'a>(
    run: &Run,
    plugin: &str,
    jobs: impl Iterator<Item = (&'a String, &'a PluginJob)>,
    (name, template): (&str, &Template),
) {
    if !template.depends_on_path(&tiebeam_core::config::path::path(&["app", plugin])) {
        return;
    }
    for (job, spec) in
        jobs.filter(|(_, it)| it.kind == PluginJobAccessMode::Modify && !it.groups.is_empty())
    {
        let groups = spec.groups.join(", ");
        run.warn(format!(
            "by {job}, {groups} can write into the files of the template {name}; limit the \
             values with a schema"
        ));
    }
}

/// Looks up a job in a specific version of a plug-in. Finds any version that this daemon process
/// has loaded, even one that is no longer installed.
pub(crate) fn find_job_by_plugin_version(
    version: &PluginVersionRef,
    name: &str,
) -> Option<&'static Job> {
    let known = JOBS_BY_ARCHIVE.lock();
    known.get(&version.sha256)?.iter().find(|job| job.declaration.name == name)
}

pub(crate) fn find_plugin_job(config: &ConfigTree, name: &str) -> Option<&'static Job> {
    let (plugin, _) = name.split_once('_')?;
    jobs_of_plugin(config, plugin).iter().find(|job| job.declaration.name == name)
}
