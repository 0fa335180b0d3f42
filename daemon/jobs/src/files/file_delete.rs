//! `file_delete`: removes a file from its bucket.

use super::precondition::{self, IF_MATCH, IF_NONE_MATCH};
use super::shared_params::{self, PATH, path_param};
use crate::framework::params::params;
use crate::{Job, Run};
use serde_json::{Value, json};
use tiebeam_core::bucket_files::BucketFileChange;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::raft_proposal::PlannedStateWrite;

params! { struct Args<'a> {
    path: &'a str = PATH;
    if_match: Option<&'a str> = IF_MATCH;
    if_none_match: Option<&'a str> = IF_NONE_MATCH;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "file_delete",
        summary: "Delete a file from a bucket, on every node",
        description: "If there is no such file, the job ends ok with a warning. A deleted file \
            cannot be brought back.",
        params: Args::PARAMS,
        runs_on_full_disk: true,
        ..shared_params::MODIFY_FILE
    },
    run: |run| {
        Box::pin(async move { precondition::check_params(&run).map(|()| file_delete(&run)) })
    },
};

fn file_delete(run: &Run) -> Value {
    let path = path_param(run.params()).to_owned();
    let exists = run.state().files.contains_key(path.as_str());
    if !exists {
        run.warn(format!("there is no file {path}"));
    }
    let output = json!({"path": path, "deleted": exists});
    run.add_state_write(PlannedStateWrite::File { change: BucketFileChange::Delete { path } });
    output
}
