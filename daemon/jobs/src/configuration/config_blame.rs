//! `config_blame`: names the job that wrote each value.

use crate::framework::params::params;
use crate::shared::config_path_permits::covering_permits;
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::tree::TreeNode;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_proto::FailureCause;
use tiebeam_proto::phrases::NOTHING_AT;

/// Maximum number of values in the job's output, which is limited because the history stores it.
const VALUES_MAX: usize = 5_000;

params! { struct Args {
    /// the path to show, such as app/web, or an empty string for everything
    path: ConfigPath = mandatory(Path);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_blame",
        group: "configuration",
        summary: "Show which job last wrote each value",
        description: "Returns `{path: {revision, job, user, time}}` for each value at or below \
            `path`. Values from revision 1 were created by `init` and have no job. For a \
            revision that is no longer in the history, only the number is known.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "app/web"}"#, r#"{"path": "users/alice"}"#],
        scope: Some(|state, caller, params| {
            covering_permits("config_blame", state, caller, params)
        }),
        ..Declaration::READ
    },
    run: |run| Box::pin(config_blame(run)),
};

async fn config_blame(run: Run) -> Result<Value, JobError> {
    let path = Args::read(run.params()).path;
    let state = run.state();
    let Some(node) = state.config.get(&path) else {
        return Err(JobError::caused(FailureCause::Absent, format!("{NOTHING_AT}{path}")));
    };
    let mut values = Vec::new();
    collect_leaves(node, &path, &mut values);
    if values.len() > VALUES_MAX {
        let text = format!("there are more than {VALUES_MAX} values below {path}; narrow `path`");
        return Err(JobError::Failed(text));
    }
    let mut known: BTreeMap<u64, Value> = BTreeMap::new();
    let mut blame = Map::new();
    for (at, revision) in values {
        let author = match known.get(&revision) {
            Some(author) => author.clone(),
            None => known.entry(revision).or_insert(revision_author(&run, revision)?).clone(),
        };
        blame.insert(at.as_str().to_owned(), author);
    }
    Ok(Value::Object(blame))
}

/// Collects the path and revision of each value and empty map below `node`. Stops once `VALUES_MAX`
/// is exceeded.
fn collect_leaves(node: &TreeNode, at: &ConfigPath, out: &mut Vec<(ConfigPath, u64)>) {
    match node.as_map().filter(|map| !map.is_empty()) {
        _ if out.len() > VALUES_MAX => {}
        None => out.push((at.clone(), node.revision())),
        Some(map) => {
            map.iter().for_each(|(name, below)| collect_leaves(below, &at.child(name), out))
        }
    }
}

fn revision_author(run: &Run, revision: u64) -> Result<Value, JobError> {
    Ok(match run.history().record_of_revision(revision)? {
        Some(record) => json!({
            "revision": revision,
            "job": record.job,
            "user": record.user,
            "time": record.stages.finished,
        }),
        None if revision <= 1 => json!({"revision": revision, "job": "", "user": "root"}),
        None => json!({"revision": revision}),
    })
}
