//! `bucket_add`, `bucket_modify` and `bucket_delete`: create, change and delete file buckets.

use super::shared_params::{self, BUCKETFS_NAME, check_bucket_exists};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::bucket_files::{
    self, BucketFileChange, PLUGIN_BUCKET, READ_PASSWORD_KEY, SECTION, WRITE_PASSWORD_KEY,
};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params, Redaction};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::{Kind, RpcError};

const NAME: Param = Param::mandatory("bucket_name", ParamType::Line, "the bucket's name");
const PUBLIC: Param =
    Param::mandatory("public", ParamType::Bool, "whether anybody may read it without a login");
const READ_PASSWORD: Param =
    Param::optional(READ_PASSWORD_KEY, ParamType::Line, "the password of the login r, which reads")
        .with_secrecy(Redaction::Password);
const WRITE_PASSWORD: Param = Param::optional(
    WRITE_PASSWORD_KEY,
    ParamType::Line,
    "the password of the login w, which reads, uploads and deletes",
)
.with_secrecy(Redaction::Password);

const DECLARATION: Declaration = Declaration {
    kind: Kind::Modify,
    locks: |_, params| vec![PathLock::write(bucket_config_path(params).as_str())],
    precheck: check_bucket_name_params,
    state_check: |state, _, params| {
        check_bucket_exists(state, NAME.name, DeleteArgs::read(params).bucket_name)
    },
    ..shared_params::READ
};

params! { struct AddArgs<'a> {
    bucket_name: &'a str = NAME;
    public: bool = PUBLIC;
    bucketfs_name: Option<&'a str> = BUCKETFS_NAME;
    read_password: Option<&'a str> = READ_PASSWORD;
    write_password: Option<&'a str> = WRITE_PASSWORD;
}}

pub(crate) static ADD: Job = Job {
    declaration: Declaration {
        name: "bucket_add",
        summary: "Create a bucket, whose files are kept on every node",
        description: "A login without a password is off. Passwords are taken as they are, and are \
            never decoded from base64.",
        params: AddArgs::PARAMS,
        examples: &[r#"{"bucket_name": "models", "public": false}"#],
        state_check: |_, _, _| Ok(()),
        ..DECLARATION
    },
    run: |run| Box::pin(async move { add_bucket(&run) }),
};

params! { struct ModifyArgs<'a> {
    bucket_name: &'a str = NAME;
    public: Option<bool> = Param { mandatory: false, ..PUBLIC };
    bucketfs_name: Option<&'a str> = BUCKETFS_NAME;
    read_password: Option<&'a str> = READ_PASSWORD;
    write_password: Option<&'a str> = WRITE_PASSWORD;
}}

pub(crate) static MODIFY: Job = Job {
    declaration: Declaration {
        name: "bucket_modify",
        summary: "Change a bucket's passwords, or who may read it",
        description: "What you do not give stays. An empty password turns that login off.",
        params: ModifyArgs::PARAMS,
        examples: &[r#"{"bucket_name": "models", "public": true}"#],
        ..DECLARATION
    },
    run: |run| Box::pin(async move { set_bucket_access(&run, &existing_bucket_path(&run)?) }),
};

params! { struct DeleteArgs<'a> {
    bucket_name: &'a str = NAME;
    bucketfs_name: Option<&'a str> = BUCKETFS_NAME;
    /// delete its files too (default: false)
    force: bool = optional(Bool);
}}

pub(crate) static DELETE: Job = Job {
    declaration: Declaration {
        name: "bucket_delete",
        summary: "Delete a bucket",
        description: "A bucket that has files is declined, unless you give `force`. Deleted files \
            cannot be brought back.",
        params: DeleteArgs::PARAMS,
        examples: &[r#"{"bucket_name": "models"}"#],
        runs_on_full_disk: true,
        ..DECLARATION
    },
    run: |run| Box::pin(async move { delete_bucket(&run) }),
};

fn bucket_config_path(params: &Params) -> ConfigPath {
    path(&[SECTION, DeleteArgs::read(params).bucket_name])
}

fn check_bucket_name_params(params: &Params) -> Result<(), RpcError> {
    shared_params::check_bucketfs_name(params)?;
    match DeleteArgs::read(params).bucket_name {
        PLUGIN_BUCKET => Err("the bucket plugins is built in; give another name"),
        name => bucket_files::check_bucket_name(name),
    }
    .map_err(|rule| RpcError::invalid(NAME.name, rule))
}

fn existing_bucket_path(run: &Run) -> Result<ConfigPath, JobError> {
    let entry = bucket_config_path(run.params());
    run.depend_on(&entry);
    check_bucket_exists(&run.state(), NAME.name, DeleteArgs::read(run.params()).bucket_name)?;
    Ok(entry)
}

fn add_bucket(run: &Run) -> Result<Value, JobError> {
    let entry = bucket_config_path(run.params());
    if run.has_config_path(&entry) {
        let name = DeleteArgs::read(run.params()).bucket_name;
        return Err(JobError::failed(format!("the bucket {name} exists; use bucket_modify")));
    }
    set_bucket_access(run, &entry)
}

fn set_bucket_access(run: &Run, entry: &ConfigPath) -> Result<Value, JobError> {
    let args = ModifyArgs::read(run.params());
    if let Some(public) = args.public {
        run.set_config(&entry.child(PUBLIC.name), json!(public))?;
    }
    for (key, password) in
        [(READ_PASSWORD_KEY, args.read_password), (WRITE_PASSWORD_KEY, args.write_password)]
    {
        let at = entry.child(key);
        match password {
            Some("") if run.has_config_path(&at) => run.remove_config(&at)?,
            Some("") | None => {}
            Some(password) => run.set_secret(&at, &json!(password))?,
        }
    }
    Ok(Value::Null)
}

fn delete_bucket(run: &Run) -> Result<Value, JobError> {
    run.remove_config(&existing_bucket_path(run)?)?;
    if DeleteArgs::read(run.params()).force {
        let bucket = DeleteArgs::read(run.params()).bucket_name.to_owned();
        if let count @ 1.. = run.state().bucket_file_count(&bucket) {
            run.warn(format!("files that are deleted with the bucket: {count}"));
        }
        run.add_state_write(PlannedStateWrite::File {
            change: BucketFileChange::DeleteAll { bucket },
        });
    }
    Ok(Value::Null)
}
