//! `config_get`: returns the configuration or a part of it, at the current or a retained revision.

use crate::framework::params::params;
use crate::shared::config_path_permits::covering_permits;
use crate::shared::old_secrets::Redactor;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::tree::TreeNode;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::phrases::NOTHING_AT;
use tiebeam_proto::{FailureCause, RpcError};

params! { struct Args {
    /// the path to show, such as app/web (default: everything)
    path: ConfigPath = optional(Path);
    /// a revision that is still kept (default: the newest)
    revision: Option<u64> = optional(Int).with_minimum(1);
    /// return the secrets below `app` in clear; only job_exec does so (default: false)
    reveal: bool = optional(Bool);
    /// return the maps this many levels below `path` empty (default: return everything)
    depth: Option<u64> = optional(Int).with_minimum(1);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_get",
        group: "configuration",
        summary: "Show the configuration or a part of it",
        description: "Returns the value at `path`, or the whole configuration, as it is now or as \
            it was at `revision`. A secret appears as `{\"secret\": \"sha256:…\"}`. This is \
            a salted hash that changes when the secret changes and reveals nothing \
            else. Password hashes are not in the configuration.",
        params: Args::PARAMS,
        examples: &["{}", r#"{"path": "app/web", "revision": 17}"#],
        precheck: check_params,
        scope: Some(|state, caller, params| covering_permits("config_get", state, caller, params)),
        ..Declaration::READ
    },
    run: |run| Box::pin(config_get(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    if args.reveal && args.revision.is_some() {
        return Err(RpcError::invalid(
            "reveal",
            "old revisions have no secrets; leave out `revision`",
        ));
    }
    Ok(())
}

async fn config_get(run: Run) -> Result<Value, JobError> {
    let Args { path, revision, depth, .. } = Args::read(run.params());
    let config = path_at_revision(&run, &path, revision)?;
    let value = config.get(&path).map(|node| value_to_depth(node, depth));
    let mut value = value.ok_or_else(|| missing_path_error(&path, revision))?;
    Redactor::new(&run).redact(&path, &mut value);
    Ok(value)
}

fn value_to_depth(node: &TreeNode, depth: Option<u64>) -> Value {
    match depth.filter(|_| node.as_map().is_some()) {
        None => node.to_redacted_value(),
        Some(0) => json!({}),
        Some(depth) => {
            let children = node.children();
            children.map(|(key, it)| (&**key, value_to_depth(it, Some(depth - 1)))).collect()
        }
    }
}

/// The current configuration, or the configuration at a retained revision. An older revision has
/// hashes (commitments) in place of secrets.
pub(crate) fn config_at_revision(run: &Run, revision: Option<u64>) -> Result<ConfigTree, JobError> {
    path_at_revision(run, &ConfigPath::root(), revision)
}

/// As [`config_at_revision`], but the values outside `path` may be those of any revision.
pub(crate) fn path_at_revision(
    run: &Run,
    path: &ConfigPath,
    revision: Option<u64>,
) -> Result<ConfigTree, JobError> {
    let newest = run.state().revision;
    match revision {
        Some(wanted) if wanted > newest => {
            let text = format!("there is no revision {wanted} yet; the newest is {newest}");
            Err(JobError::Failed(text))
        }
        Some(wanted) if wanted != newest => run.history().path_at_revision(path, wanted),
        _ => Ok(run.state().config.clone()),
    }
}

fn missing_path_error(path: &ConfigPath, revision: Option<u64>) -> JobError {
    let at = revision.map(|number| format!(" at revision {number}")).unwrap_or_default();
    let text = format!("{NOTHING_AT}{path}{at}; config_log shows its changes");
    JobError::caused(FailureCause::Absent, text)
}
