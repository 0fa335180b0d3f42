//! The declarations, parameters and checks that the jobs on buckets and files share.

use crate::framework::params::params;
use tiebeam_core::bucket_files::{self, SECTION};
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_proto::{Kind, RpcError};

/// The name of the only bucket file service (BucketFS). ConfD clients expect this name.
pub(super) const BUCKETFS: &str = "bfsdefault";

pub(super) const BUCKETFS_NAME: Param =
    Param::optional("bucketfs_name", ParamType::Line, "bfsdefault, which is the only BucketFS");
pub(super) const PATH: Param =
    Param::mandatory("path", ParamType::Line, "the file, as BUCKET/PATH");

pub(super) const READ: Declaration = Declaration {
    group: "files",
    groups: &["root", "exaadm", bucket_files::GROUP],
    since_level: feature_level::FILES,
    ..Declaration::READ
};

params! { struct Args<'a> {
    path: &'a str = PATH;
}}

pub(super) const READ_FILE: Declaration = Declaration {
    params: Args::PARAMS,
    bucket_param: Some(PATH.name),
    examples: &[r#"{"path": "models/README"}"#],
    precheck: |params| {
        bucket_files::check_file_path(path_param(params))
            .map_err(|rule| RpcError::invalid(PATH.name, rule))
    },
    state_check: |state, _, params| check_bucket_exists(state, PATH.name, path_param(params)),
    ..READ
};

pub(super) const MODIFY_FILE: Declaration = Declaration {
    kind: Kind::Modify,
    locks: |_, params| vec![PathLock::write(format!("{SECTION}/{}", path_param(params)))],
    ..READ_FILE
};

params! { struct SharedArgs<'a> {
    bucketfs_name: Option<&'a str> = BUCKETFS_NAME;
    path: &'a str = PATH;
}}

pub(super) fn path_param(params: &Params) -> &str {
    SharedArgs::read(params).path
}

pub(super) fn check_bucketfs_name(params: &Params) -> Result<(), RpcError> {
    match SharedArgs::read(params).bucketfs_name {
        None | Some(BUCKETFS) => Ok(()),
        Some(other) => Err(RpcError::no_such(BUCKETFS_NAME.name, "BucketFS", other, [BUCKETFS])),
    }
}

/// Checks that the first component of `path` names an existing bucket.
pub(super) fn check_bucket_exists(state: &State, field: &str, path: &str) -> Result<(), RpcError> {
    let bucket = bucket_files::bucket_of(path);
    if state.has_bucket(bucket) {
        return Ok(());
    }
    let known = bucket_files::configured_buckets(&state.config);
    Err(RpcError::no_such(field, "bucket", bucket, known.iter().map(|(name, _)| &**name)))
}
