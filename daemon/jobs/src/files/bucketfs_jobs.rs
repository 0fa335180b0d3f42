//! `bucketfs_list` and `bucketfs_info`: describe the bucket file service, with output that is
//! compatible with ConfD's API.

use super::shared_params::{self, BUCKETFS, BUCKETFS_NAME};
use crate::framework::params::params;
use crate::{Job, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::bucket_files;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static LIST: Job = Job {
    declaration: Declaration {
        name: "bucketfs_list",
        summary: "List the BucketFS services",
        description: "There is always one, bfsdefault.",
        ..shared_params::READ
    },
    run: |_| Box::pin(async { Ok(json!([BUCKETFS])) }),
};

params! { struct Args<'a> {
    bucketfs_name: Option<&'a str> = BUCKETFS_NAME;
}}

pub(crate) static INFO: Job = Job {
    declaration: Declaration {
        name: "bucketfs_info",
        summary: "Show the buckets, and the port for BucketFS clients",
        description: "`https_port` is that of the master's `files.listen`, or 0 if it has none. \
            Passwords are never shown.",
        params: Args::PARAMS,
        precheck: shared_params::check_bucketfs_name,
        ..shared_params::READ
    },
    run: |run| Box::pin(async move { Ok(describe_bucketfs(&run)) }),
};

fn describe_bucketfs(run: &Run) -> Value {
    let state = run.state();
    let mut buckets = Map::new();
    for (name, _) in bucket_files::configured_buckets(&state.config) {
        let bucket = json!({"name": name, "public": state.is_public_bucket(&name)});
        buckets.insert(name.to_string(), bucket);
    }
    let port = run.environment().files().bucketfs_port().unwrap_or(0);
    json!({"name": BUCKETFS, "http_port": 0, "https_port": port, "buckets": buckets})
}
