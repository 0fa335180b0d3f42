//! The ConfD-compatible jobs on remote volumes, which are file stores outside the cluster.

use crate::backup_store_lookup::{self, SECTION};
use crate::data_volume_access::{self, ignored_legacy_param};
use crate::devices::shared_params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config_path::path;
use tiebeam_core::config_tree::merge_patch;
use tiebeam_core::job_declaration::{
    JobDeclaration, JobParamRedaction, Param, ParamType, Params, no_locks,
};
use tiebeam_core::path_lock::JobPathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_databases::database_config;
use tiebeam_devices::device_config::check_name;
use tiebeam_devices::firmware::image_store_protocol::RemoteVolumeConfig;
use tiebeam_devices::registry::{DeviceRegistry, find_entry};
use tiebeam_proto::{Kind, RpcError};

const ACCESS_KEY: [&str; 2] = ["username", "s3_access_key"];
const SECRET_KEY: [&str; 2] = ["password", "s3_secret_key"];
const NAME: &str = "remote_volume_name";
const ID: &str = "remote_volume_id";
/// The lowest id of a remote volume. ConfD, the Exasol daemon whose API these jobs are compatible
/// with, uses the same value.
const FIRST_ID: u32 = 10_000;

const MODIFY: JobDeclaration = JobDeclaration {
    group: "storage",
    since_level: feature_level::FIRMWARE,
    ..JobDeclaration::MODIFY
};

const SINGLE_VOLUME: JobDeclaration = JobDeclaration {
    params: &[
        Param::mandatory(NAME, ParamType::Line, "the volume's name").with_alternative_params(&[ID]),
        Param::optional(ID, ParamType::Int, "the volume's number"),
    ],
    examples: &[r#"{"remote_volume_name": "depot"}"#],
    locks: |_, _| vec![JobPathLock::write(SECTION), JobPathLock::write("credentials")],
    state_check: |state, _, params| find_volume(state, params).map(drop),
    ..MODIFY
};

pub(crate) static ADD: Job = Job {
    declaration: JobDeclaration {
        name: "remote_volume_add",
        summary: "Add a remote volume: an S3 bucket or a directory",
        description: "Databases can then be backed up to it, and `firmware_image_load` can read \
            from `volume://NAME/…`. Returns `{name, id}`.",
        params: &[
            Param::mandatory("vol_type", ParamType::Line, "the type of the volume: s3 or file")
                .with_choices(&["s3", "file"]),
            Param::mandatory(
                "url",
                ParamType::Line,
                "the URL of the volume: https://HOST/BUCKET, https://BUCKET.HOST or file:///…",
            ),
            Param::optional(NAME, ParamType::Line, "a new name (default: r plus its number)"),
            Param::optional(ID, ParamType::Int, "an unused number for the volume, from 10000")
                .with_range(FIRST_ID as i64, i32::MAX as i64),
            Param::optional(
                "credential",
                ParamType::Line,
                "the credential that holds the access key and the secret key",
            ),
            Param::optional("username", ParamType::Line, "the access key, for a new credential")
                .with_alternative_params(&["s3_access_key"]),
            Param::optional("password", ParamType::Line, "the secret key, for a new credential")
                .with_alternative_params(&["s3_secret_key"])
                .with_secrecy(JobParamRedaction::Password),
            Param::optional("s3_access_key", ParamType::Line, "the same as `username`"),
            Param::optional("s3_secret_key", ParamType::Line, "the same as `password`")
                .with_secrecy(JobParamRedaction::Password),
            Param::optional(
                "region",
                ParamType::Line,
                "the region used to sign requests (default: that in Amazon's URL, or us-east-1)",
            ),
            Param::optional(
                "authority",
                ParamType::Text,
                "the CA certificate for the server, in PEM format (default: the system's CA \
                    certificates)",
            ),
            ignored_legacy_param("owner"),
            ignored_legacy_param("allowed_users"),
            ignored_legacy_param("labels"),
            ignored_legacy_param("options"),
        ],
        examples: &[r#"{"vol_type": "s3", "url": "https://s3.example/fw"}"#],
        state_check: |state, _, params| volume_from_params(state, params).map(drop),
        ..SINGLE_VOLUME
    },
    run: |run| Box::pin(remote_volume_add(run)),
};

pub(crate) static INFO: Job = Job {
    declaration: JobDeclaration {
        name: "remote_volume_info",
        kind: Kind::Read,
        summary: "Show a remote volume",
        description: "Returns `{name, id, type, url, credential, region, authority}`.",
        locks: no_locks,
        ..SINGLE_VOLUME
    },
    run: |run| {
        Box::pin(async move { Ok(describe_volume(find_volume(&run.state(), run.params())?)) })
    },
};

pub(crate) static STATE: Job = Job {
    declaration: JobDeclaration {
        name: "remote_volume_state",
        summary: "Check whether a remote volume can be read",
        description: "A node with a database lists the volume by pgBackRest. Returns \
            `[\"Online\"]`, or `[\"Offline\"]` with the reason as a warning.",
        since_level: feature_level::BACKUPS,
        ..INFO.declaration
    },
    run: |run| Box::pin(remote_volume_state(run)),
};

pub(crate) static LIST_DETAILS: Job = Job {
    declaration: JobDeclaration {
        name: "remote_volume_list_details",
        summary: "Show all remote volumes",
        description: "Returns the result of `remote_volume_info` for each volume.",
        since_level: feature_level::BACKUPS,
        ..LIST.declaration
    },
    run: |run| {
        let volumes = backup_store_lookup::remote_volumes(&run.state());
        Box::pin(async move { Ok(volumes.into_iter().map(describe_volume).collect()) })
    },
};

pub(crate) static LIST: Job = Job {
    declaration: JobDeclaration {
        name: "remote_volume_list",
        group: SINGLE_VOLUME.group,
        kind: Kind::Read,
        summary: "List the remote volumes",
        description: "Returns the names of the remote volumes.",
        ..MODIFY
    },
    run: |run| {
        Box::pin(async move {
            Ok(DeviceRegistry::from_config(&run.state().config).volumes.into_keys().collect())
        })
    },
};

pub(crate) static REMOVE: Job = Job {
    declaration: JobDeclaration {
        name: "remote_volume_remove",
        summary: "Remove a remote volume",
        description: "The volume's files and its credential are kept. Databases stop \
            archiving their WAL to it.",
        ..SINGLE_VOLUME
    },
    run: |run| Box::pin(remote_volume_remove(run)),
};

fn find_volume(state: &State, params: &Params) -> Result<(String, RemoteVolumeConfig), RpcError> {
    backup_store_lookup::find_remote_volume(state, params, [NAME, ID])
}

fn describe_volume((name, volume): (String, RemoteVolumeConfig)) -> Value {
    merge_patch(Some(json!({"name": name})), &json!(volume))
}

async fn remote_volume_state(run: Run) -> Result<Value, JobError> {
    let (name, volume) = find_volume(&run.state(), run.params())?;
    if !backup_store_lookup::can_hold_backups(&volume) {
        return Err(JobError::failed("only a directory or a URL with https can be checked"));
    }
    let node = backup_store_lookup::choose_pgbackrest_node(&run);
    match backup_store_lookup::list_stored_backups(&run, node, &name, None).await? {
        Ok(_) => Ok(json!(["Online"])),
        Err(why) => {
            run.warn(format!("{}: {why}", run.state().node_name(node)));
            Ok(json!(["Offline"]))
        }
    }
}

async fn remote_volume_remove(run: Run) -> Result<Value, JobError> {
    let (name, _) = find_volume(&run.state(), run.params())?;
    run.last_change_revision(&path(&["databases"]));
    for (database, resolved) in database_config::databases(&run.state()) {
        if resolved.config.archive.is_some_and(|archive| archive.volume == name) {
            run.remove_config(&path(&["databases", &database, "archive"]))?;
            run.warn(format!("{database} archives its WAL no more; remove its backup schedules"));
        }
    }
    run.remove_config(&path(&[SECTION, &name]))?;
    Ok(Value::Null)
}

/// The value of a parameter that has two names.
fn param_by_either_name<'a>(params: &'a Params, names: [&str; 2]) -> Option<&'a Value> {
    names.into_iter().find_map(|name| params.get(name))
}

fn is_valid_volume_url(kind: &str, url: &str) -> bool {
    match (kind, url.split_once("://")) {
        ("file", Some(("file", folder))) => folder.starts_with('/'),
        ("s3", Some(("http" | "https", rest))) => {
            !rest.is_empty()
                && !rest.contains(['@', '?', ' '])
                && rest.trim_end_matches('/').matches('/').count() <= 1
        }
        _ => false,
    }
}

fn volume_from_params(
    state: &State,
    params: &Params,
) -> Result<(String, RemoteVolumeConfig), RpcError> {
    let DeviceRegistry { volumes, credentials, .. } = DeviceRegistry::from_config(&state.config);
    let text = |name: &str| Some(params.get(name)?.as_str()?.to_owned());
    let has_access_key = param_by_either_name(params, ACCESS_KEY).is_some();
    let has_secret_key = param_by_either_name(params, SECRET_KEY).is_some();
    let next = volumes.values().map(|volume| volume.id + 1).max().unwrap_or(FIRST_ID);
    let id = params.get(ID).and_then(|id| id.as_u64()?.try_into().ok()).unwrap_or(next);
    let name = text(NAME).unwrap_or_else(|| format!("r{:04}", id - FIRST_ID));
    let kind = shared_params::str_param(params, "vol_type").to_owned();
    let url = shared_params::str_param(params, "url").to_owned();
    let new_credential = has_access_key.then(|| format!("volume-{name:.56}"));
    check_name(NAME, &name)?;
    text("credential")
        .map(|name| find_entry(&credentials, ("credential", "credential"), &name))
        .transpose()?;
    let rules = [
        (["s3", "file"].contains(&kind.as_str()), "vol_type", "this version knows s3 and file"),
        (
            is_valid_volume_url(&kind, &url),
            "url",
            "give https://HOST/BUCKET without credentials, or file:///…",
        ),
        (!volumes.contains_key(&name), NAME, "a remote volume has this name already"),
        (volumes.values().all(|other| other.id != id), ID, "a remote volume has this number"),
        (has_access_key == has_secret_key, "password", "give `username` and `password`"),
        (
            !(has_access_key && params.contains_key("credential")),
            "credential",
            "give this or `username`",
        ),
        (
            new_credential.iter().all(|own| !credentials.contains_key(own)),
            "username",
            "the credential volume-NAME exists; name it, or remove it",
        ),
    ];
    if let Some((_, field, why)) = rules.into_iter().find(|(holds, ..)| !holds) {
        return Err(RpcError::invalid(field, why));
    }
    let credential = new_credential.or(text("credential"));
    Ok((
        name,
        RemoteVolumeConfig {
            id,
            kind,
            url,
            credential,
            region: text("region"),
            authority: text("authority"),
        },
    ))
}

async fn remote_volume_add(run: Run) -> Result<Value, JobError> {
    run.last_change_revision(&path(&[SECTION]));
    let (name, volume) = volume_from_params(&run.state(), run.params())?;
    data_volume_access::warn_about_ignored_params(&run, ADD.declaration.params);
    let secret_key = param_by_either_name(run.params(), SECRET_KEY);
    if let Some((own, secret)) = volume.credential.as_ref().zip(secret_key) {
        let at = path(&["credentials", own]);
        run.set_config(
            &at,
            json!({"user": param_by_either_name(run.params(), ACCESS_KEY), "ipmi": false}),
        )?;
        run.set_secret(&at.child("secret"), secret)?;
    }
    run.set_config(&path(&[SECTION, &name]), merge_patch(None, &json!(volume)))?;
    Ok(json!({"name": name, "id": volume.id}))
}
