//! `file_get` and `file_list`: return the metadata of bucket files from the replicated state.

use super::shared_params::{self, path_param};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::bucket_files::{self, ReplicatedBucketFileMetadata};
use tiebeam_core::job::declaration::{Declaration, no_precheck};

const PAGE_FILES: usize = 1000;

pub(crate) static GET: Job = Job {
    declaration: Declaration {
        name: "file_get",
        summary: "Show a file's size, its SHA-256 and the job that put it",
        description: "`tiebeam bucket get` and HTTP return the bytes.",
        ..shared_params::READ_FILE
    },
    run: |run| Box::pin(async move { file_get(&run) }),
};

params! { struct Args<'a> {
    /// a bucket, or BUCKET/PREFIX
    path: &'a str = mandatory(Line);
    /// only files whose paths sort after this one
    after: Option<&'a str> = optional(Line);
    /// only files whose bytes are on no node that answers (default: false)
    missing: bool = optional(Bool);
}}

pub(crate) static LIST: Job = Job {
    declaration: Declaration {
        name: "file_list",
        summary: "List the files of a bucket",
        description: "Returns up to 1,000 files, sorted by path. For the next ones, give the last \
            path as `after`.",
        params: Args::PARAMS,
        examples: &[r#"{"path": "models"}"#],
        precheck: no_precheck,
        ..shared_params::READ_FILE
    },
    run: |run| Box::pin(async move { Ok(file_list(&run)) }),
};

fn describe_file(path: &str, file: &ReplicatedBucketFileMetadata) -> Value {
    json!({"path": path, "sha256": file.sha256, "bytes": file.bytes, "job": file.job})
}

fn file_get(run: &Run) -> Result<Value, JobError> {
    let path = path_param(run.params());
    let found = run.state().files.get(path).map(|file| describe_file(path, file));
    found.ok_or_else(|| JobError::failed(format!("there is no file {path}; see file_list")))
}

fn file_list(run: &Run) -> Value {
    let args = Args::read(run.params());
    let path = path_param(run.params());
    // Append a slash to a bare bucket name. Otherwise the prefix `logs` would also match the files
    // of the bucket `logs2`.
    let prefix = if path.contains('/') { path.to_owned() } else { format!("{path}/") };
    let only_missing = args.missing;
    let state = run.state();
    bucket_files::files_with_prefix(&state.files, &prefix, args.after)
        .filter(|(path, _)| !only_missing || run.environment().files().is_file_unavailable(path))
        .take(PAGE_FILES)
        .map(|(path, file)| describe_file(path, file))
        .collect()
}
