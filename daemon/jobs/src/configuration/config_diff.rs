//! `config_diff`: returns the difference between two revisions.

use super::config_get::path_at_revision;
use crate::framework::params::params;
use crate::framework::sizes::largest_keys;
use crate::shared::config_path_permits::{covering_permits, permitted_paths};
use crate::shared::old_secrets::Redactor;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::config::diff::{self, Difference};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_proto::FailureCause;
use tiebeam_proto::path::common_ancestor;

params! { struct Args {
    /// the earlier revision
    from: Option<u64> = mandatory(Int).with_minimum(1);
    /// the later revision (default: the newest)
    to: Option<u64> = optional(Int).with_minimum(1);
    /// compare only this path, such as app/web (default: everything)
    path: ConfigPath = optional(Path);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_diff",
        group: "configuration",
        summary: "Show what changed between two revisions",
        description: "Returns the changes from revision `from` to revision `to` as a list of \
            `{op, path, old, value}`. `op` is add, remove or replace. A map that was added \
            or removed is a single entry. A secret is shown as a salted hash.",
        params: Args::PARAMS,
        examples: &[r#"{"from": 17}"#, r#"{"from": 17, "to": 20}"#],
        scope: Some(|state, caller, params| covering_permits("config_diff", state, caller, params)),
        ..Declaration::READ
    },
    run: |run| Box::pin(config_diff(run)),
};

async fn config_diff(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let own = permitted_paths(&run, "config_diff").unwrap_or([ConfigPath::root()].into());
    let narrowed = |own: ConfigPath| match own.covers(&args.path) {
        true => Some(args.path.clone()),
        false => args.path.covers(&own).then_some(own),
    };
    let paths = Vec::from_iter(own.into_iter().filter_map(narrowed));
    if paths.is_empty() && !args.path.is_root() {
        return Err(JobError::Declined(format!("no permit of yours covers {}", args.path)));
    }
    let above = ConfigPath::from_unchecked(common_ancestor(paths.iter().map(ConfigPath::as_str)));
    let [old, new] = [args.from, args.to].map(|it| path_at_revision(&run, &above, it));
    let (old, new) = (old?, new?);
    let found = Vec::from_iter(paths.iter().flat_map(|at| diff::differences(&old, &new, at)));
    if diff::check_size(&found).is_err() {
        return Err(too_large_error(&found));
    }
    let mut changes = Vec::from_iter(found.iter().map(Difference::to_change));
    if ![args.from, args.to].into_iter().flatten().all(|it| run.state().has_number_types_at(it)) {
        changes.retain(|it| !tiebeam_proto::whole_floats::changes_only_type(it));
    }
    Ok(json!(Redactor::new(&run).redact_changes(changes)))
}

fn too_large_error(found: &[Difference]) -> JobError {
    let largest = found.iter().max_by_key(|it| it.size_bytes()).map(|it| {
        let keys = it.old.iter().chain(&it.new).find_map(|node| largest_keys(&it.at, node));
        keys.unwrap_or_else(|| it.at.to_string())
    });
    let text = format!(
        "the diff is too large for one answer: give nearer revisions, or a `path` such as {}",
        largest.unwrap_or_default()
    );
    JobError::caused(FailureCause::TooLarge, text)
}
