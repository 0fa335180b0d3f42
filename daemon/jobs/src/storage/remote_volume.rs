//! The four ConfD-compatible jobs on remote volumes, which are file stores outside the cluster.

use crate::devices::shared_params;
use crate::error::check_param_range;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config_path::path;
use tiebeam_core::config_tree::merge_patch;
use tiebeam_core::job_declaration::{
    JobDeclaration, JobParamRedaction, Param, ParamType, Params, no_locks,
};
use tiebeam_core::path_lock::JobPathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_devices::device_config::check_name;
use tiebeam_devices::firmware::image_store_protocol::DirectoryOrS3Volume;
use tiebeam_devices::registry::{DeviceRegistry, find_entry};
use tiebeam_proto::{Kind, RpcError};

const SECTION: &str = "remote_volumes";
const NAME: &str = "remote_volume_name";
const ID: &str = "remote_volume_id";
/// The lowest id of a remote volume. The value is the same as in ConfD, for compatibility.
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
        description: "`firmware_image_load` can then read from `volume://NAME/…`. Returns `{name, \
            id}`.",
        params: &[
            Param::mandatory("vol_type", ParamType::Line, "the type of the volume: s3 or file"),
            Param::mandatory(
                "url",
                ParamType::Line,
                "the URL of the volume: https://HOST/BUCKET, https://BUCKET.HOST or file:///…",
            ),
            Param::optional(NAME, ParamType::Line, "a new name (default: r plus its number)"),
            Param::optional(ID, ParamType::Int, "an unused number for the volume, from 10000"),
            Param::optional(
                "credential",
                ParamType::Line,
                "the credential that holds the access key and the secret key",
            ),
            Param::optional("username", ParamType::Line, "the access key, for a new credential"),
            Param::optional("password", ParamType::Line, "the secret key, for a new credential")
                .with_secrecy(JobParamRedaction::Password),
            Param::optional(
                "region",
                ParamType::Line,
                "the region used to sign requests (default: us-east-1)",
            ),
            Param::optional(
                "authority",
                ParamType::Text,
                "the CA certificate for the server, in PEM format (default: the system's CA \
                    certificates)",
            ),
        ],
        examples: &[r#"{"vol_type": "s3", "url": "https://s3.example/fw"}"#],
        precheck: |params| check_param_range(params, ID, FIRST_ID.into()..=i32::MAX.into()),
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
        Box::pin(async move {
            let (name, volume) = find_volume(&run.state(), run.params())?;
            Ok(merge_patch(Some(json!({"name": name})), &json!(volume)))
        })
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
        description: "The volume's files and its credential are kept.",
        ..SINGLE_VOLUME
    },
    run: |run| {
        Box::pin(async move {
            let (name, _) = find_volume(&run.state(), run.params())?;
            run.remove_config(&path(&[SECTION, &name]))?;
            Ok(Value::Null)
        })
    },
};

fn find_volume(state: &State, params: &Params) -> Result<(String, DirectoryOrS3Volume), RpcError> {
    let volumes = DeviceRegistry::from_config(&state.config).volumes;
    let name = shared_params::str_param(params, NAME);
    let Some(id) = params.get(ID) else {
        return Ok((name.to_owned(), find_entry(&volumes, (NAME, "remote volume"), name)?.clone()));
    };
    let found = volumes.into_iter().find(|(_, volume)| *id == volume.id);
    found.ok_or_else(|| RpcError::invalid(ID, "no remote volume has this number"))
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
) -> Result<(String, DirectoryOrS3Volume), RpcError> {
    let DeviceRegistry { volumes, credentials, .. } = DeviceRegistry::from_config(&state.config);
    let text = |name: &str| Some(params.get(name)?.as_str()?.to_owned());
    let has = |name| params.contains_key(name);
    let next = volumes.values().map(|volume| volume.id + 1).max().unwrap_or(FIRST_ID);
    let id = params.get(ID).and_then(|id| id.as_u64()?.try_into().ok()).unwrap_or(next);
    let name = text(NAME).unwrap_or_else(|| format!("r{:04}", id - FIRST_ID));
    let kind = shared_params::str_param(params, "vol_type").to_owned();
    let url = shared_params::str_param(params, "url").to_owned();
    let new_credential = has("username").then(|| format!("volume-{name:.56}"));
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
        (has("username") == has("password"), "password", "give `username` and `password`"),
        (!(has("username") && has("credential")), "credential", "give this or `username`"),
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
        DirectoryOrS3Volume {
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
    if let Some((own, secret)) = volume.credential.as_ref().zip(run.param("password")) {
        let at = path(&["credentials", own]);
        run.set_config(&at, json!({"user": run.str_param("username"), "ipmi": false}))?;
        run.set_secret(&at.child("secret"), secret)?;
    }
    run.set_config(&path(&[SECTION, &name]), merge_patch(None, &json!(volume)))?;
    Ok(json!({"name": name, "id": volume.id}))
}
