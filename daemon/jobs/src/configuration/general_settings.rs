//! `general_settings`: changes the cluster-wide settings.

use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::shared::approvals;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::general_settings::{Setting, SettingError};
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the settings to change, such as {jobs: {commit_wait_ms: 500}}
    changes: Option<&'a Params> = mandatory(Dict);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "general_settings",
        group: "configuration",
        summary: "Change general settings",
        description: "`changes` has the form `{section: {key: value}}`. A `null` value restores \
            the default. If any key or value is invalid, the job changes nothing and the \
            error names it. `settings_list` shows every setting with its type, limits and \
            default. Changes take effect on every node without a restart. Returns the diff.",
        params: Args::PARAMS,
        examples: &[
            r#"{"changes": {"jobs": {"commit_wait_ms": 500, "deadline_s": 120}}}"#,
            r#"{"changes": {"jobs": {"commit_wait_ms": null}}}"#,
        ],
        locks: |_, params| {
            let wanted = parse_setting_changes(params).unwrap_or_default();
            wanted
                .iter()
                .map(|(setting, _)| PathLock::write(setting.config_path().as_str()))
                .collect()
        },
        precheck: |params| parse_setting_changes(params).map(drop),
        state_check: |state, _, params| {
            let changes = parse_setting_changes(params)?;
            let is_early = state.feature_level < feature_level::LEASES;
            if is_early && changes.iter().any(|(it, _)| it.section == "locks") {
                return Err(RpcError::not_in_this_version("changes.locks"));
            }
            let mut of_rule = changes.iter().filter(|(it, _)| it.section == approvals::SECTION);
            of_rule.try_for_each(|(Setting { section, key, .. }, value)| {
                approvals::check_setting(state, key, value)
                    .map_err(|why| invalid_param(format!("changes.{section}.{key}"), why))
            })
        },
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(general_settings(run)),
};

/// Parses the `changes` parameter into settings and their new values. An error names the offending
/// key.
fn parse_setting_changes(params: &Params) -> Result<Vec<(&'static Setting, Value)>, RpcError> {
    let mut wanted = Vec::new();
    let sections = Args::read(params).changes.into_iter().flatten();
    for (section, keys) in sections {
        let field = format!("changes.{}", sanitize_key(section));
        let Some(keys) = keys.as_object() else {
            return Err(invalid_param(field, "a section's changes must be a map {key: value}"));
        };
        for (key, value) in keys {
            let field = format!("{field}.{}", sanitize_key(key));
            let setting = Setting::find(section, key).map_err(|_| {
                invalid_param(&field, format!("there is no setting {}", &field["changes.".len()..]))
                    .hint("settings_list shows them all")
            })?;
            if !value.is_null() {
                setting.validate_value(value).map_err(|error| setting_error(&field, &error))?;
            }
            wanted.push((setting, value.clone()));
        }
    }
    if wanted.is_empty() {
        return Err(
            invalid_param("changes", "there is nothing to change").hint("{section: {key: value}}")
        );
    }
    Ok(wanted)
}

fn setting_error(field: &str, error: &SettingError) -> RpcError {
    invalid_param(field, error.to_string())
}

/// Sanitizes and truncates a caller's key for use in an error message.
fn sanitize_key(name: &str) -> String {
    name.chars().filter(|c| !c.is_control()).take(64).collect()
}

async fn general_settings(run: Run) -> Result<Value, JobError> {
    let wanted =
        parse_setting_changes(run.params()).map_err(|error| JobError::failed(error.message))?;
    for (setting, value) in wanted {
        let at = setting.config_path();
        if !value.is_null() {
            run.set_config(&at, value)?;
        } else if run.has_config_path(&at) {
            run.remove_config(&at)?;
        }
    }
    Ok(json!(run.config_changes()))
}
