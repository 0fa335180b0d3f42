//! `plugin_add`: installs an archive from the bucket `plugins`, or replaces an older version.

use super::plugin_list_and_info::{self, plugin_os_user_by_node, schedules_using_jobs};
use crate::framework::params::params;
use crate::shared::app_config_writes::refuse_sealed_secret_key;
use crate::shared::plugin_job_definitions::{jobs_of_plugin, warn_if_plugin_feeds_template};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, FileDigestAndSize, PLUGIN_BUCKET};
use tiebeam_core::config::path::path;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::plugins::{self, InstalledPlugin, SECTION};
use tiebeam_core::saved_plans::is_redacted_secret;
use tiebeam_proto::plugin::{PluginManifest, PluginParamType};
use tiebeam_proto::{Kind, RpcError};

params! { struct Args<'a> {
    /// a tar archive in the bucket plugins
    file: &'a str = mandatory(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "plugin_add",
        kind: Kind::Modify,
        summary: "Install a plug-in, or another version of it",
        description: "`tiebeam plugin add` uploads a directory and runs this job. A job that has \
            begun keeps its version, and one that still waits ends in `conflict`. To go back, add \
            the older file.",
        params: Args::PARAMS,
        examples: &[r#"{"file": "disk-1.0.tar"}"#],
        locks: |_, _| vec![PathLock::write(SECTION)],
        state_check: |state, _, params| find_archive(state, params).map(drop),
        ..plugin_list_and_info::READ
    },
    run: |run| Box::pin(plugin_add(run)),
};

fn find_archive<'a>(
    state: &State,
    params: &'a Params,
) -> Result<(&'a str, FileDigestAndSize), RpcError> {
    let file = Args::read(params).file;
    let prefix = format!("{PLUGIN_BUCKET}/");
    let found = state.files.get(format!("{prefix}{file}").as_str());
    found.map(|found| (file, found.content())).ok_or_else(|| {
        let known = bucket_files::files_with_prefix(&state.files, &prefix, None);
        RpcError::no_such("file", "archive", file, known.map(|(path, _)| &path[prefix.len()..]))
    })
}

/// Warns about problems that installing the plug-in would cause: unknown user groups, templates
/// that its jobs can influence, schedules of jobs that this version drops, and nodes that refuse to
/// run it.
async fn warn_of_install_problems(run: &Run, manifest: &PluginManifest) {
    let state = run.state();
    for (name, job) in &manifest.jobs {
        let is_missing =
            |group: &&String| state.config.get_by_segments(&["groups", group]).is_none();
        for group in job.groups.iter().filter(is_missing) {
            run.warn(format!("{name} allows the group {group}, which does not exist"));
        }
    }
    for (name, template) in tiebeam_core::templates::all_templates(&state.config) {
        warn_if_plugin_feeds_template(
            run,
            &manifest.name,
            manifest.jobs.iter(),
            (&name, &template),
        );
    }
    let old = plugins::plugin_entry(&state.config, &manifest.name).map(|old| old.jobs);
    let is_dropped = |job: &str| {
        old.as_ref().is_some_and(|old| old.contains_key(job)) && !manifest.jobs.contains_key(job)
    };
    for schedule in schedules_using_jobs(run, is_dropped) {
        run.warn(format!("the schedule {schedule} will fail, because this version lacks its job"));
    }
    for (node, user) in plugin_os_user_by_node(run, &manifest.name).await {
        if let Err(why) = user {
            run.warn(format!("node {node} will not run it: {why}"));
        }
    }
}

/// What is wrong with a schedule's parameters for this version of its job.
fn misfit(job: &Declaration, mut params: Params) -> Option<String> {
    let spec = &job.plugin?.spec;
    let mut unmarked = None;
    // The secrets are encrypted, so only their names can be checked.
    for param in &spec.params {
        let Some(value) = params.get_mut(&param.name).filter(|it| is_redacted_secret(it)) else {
            continue;
        };
        *value = param.choices.first().cloned().unwrap_or_else(|| example_of(param.kind));
        let name = &param.name;
        if spec.exposes(name) {
            return Some(format!("will fail, because this version would show its secret `{name}`"));
        }
        if !param.secret {
            unmarked = Some(format!("keeps `{name}` secret, although this version does not"));
        }
    }
    check_params(job, &params).err().map(|it| format!("will fail: {}", it.message)).or(unmarked)
}

fn example_of(kind: PluginParamType) -> Value {
    match kind {
        PluginParamType::Int | PluginParamType::Float => json!(1),
        PluginParamType::Bool => json!(true),
        PluginParamType::List | PluginParamType::Dict => json!([]),
        _ => json!("a"),
    }
}

fn warn_of_schedules_that_misfit(run: &Run, plugin: &str) {
    let jobs = jobs_of_plugin(&run.config(), plugin);
    let schedules = run.get_config(&path(&[tiebeam_core::schedules::SECTION])).unwrap_or_default();
    for (name, schedule) in schedules.as_object().into_iter().flatten() {
        let job = jobs.iter().find(|job| schedule["job"] == job.declaration.name);
        let params = schedule["params"].as_str().and_then(|it| serde_json::from_str(it).ok());
        if let Some(why) = job.zip(params).and_then(|(job, it)| misfit(&job.declaration, it)) {
            run.warn(format!("the schedule {name} {why}"));
        }
    }
}

async fn plugin_add(run: Run) -> Result<Value, JobError> {
    let (file, archive) = find_archive(&run.state(), run.params())?;
    let manifest = run.environment().files().read_plugin_manifest(archive).await?;
    manifest.warnings().into_iter().for_each(|warning| run.warn(warning));
    warn_of_install_problems(&run, &manifest).await;
    let PluginManifest { name, version, jobs, .. } = manifest;
    let output = json!({"name": name, "version": version, "jobs": Vec::from_iter(jobs.keys())});
    let FileDigestAndSize { sha256, bytes } = archive;
    let entry = json!(InstalledPlugin { version, file: file.to_owned(), sha256, bytes, jobs });
    refuse_sealed_secret_key(&entry)?;
    run.set_config(&path(&[SECTION, &name]), entry)?;
    warn_of_schedules_that_misfit(&run, &name);
    super::warn_of_doomed_jobs(&run, &name);
    Ok(output)
}
