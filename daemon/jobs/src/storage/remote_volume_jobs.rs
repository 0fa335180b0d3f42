//! The ConfD-compatible jobs on remote volumes, which are file stores outside the cluster.

use crate::framework::params::params;
use crate::shared::backup_store_lookup::{self, SECTION};
use crate::shared::data_volume_access::{self, IGNORED};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::config::tree::merge_patch;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction, no_locks};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_databases::config;
use tiebeam_devices::config::check_name;
use tiebeam_devices::firmware::image_store_protocol::RemoteVolumeConfig;
use tiebeam_devices::registry::{DeviceRegistry, find_entry};
use tiebeam_proto::{Kind, RpcError};

const NAME: &str = AddArgs::remote_volume_name.name;
const ID: &str = AddArgs::remote_volume_id.name;
/// The lowest id of a remote volume. ConfD, the Exasol daemon whose API these jobs are compatible
/// with, uses the same value.
const FIRST_ID: u32 = 10_000;
const PASSPHRASE_CHARS_MIN: usize = 12;

const MODIFY: Declaration =
    Declaration { group: "storage", since_level: feature_level::FIRMWARE, ..Declaration::MODIFY };

params! { struct SingleVolumeArgs<'a> {
    /// the volume's name
    remote_volume_name: Option<&'a str> = mandatory(Line).with_alternative_params(&[ID]);
    /// the volume's number
    remote_volume_id: Option<i64> = optional(Int);
}}

const SINGLE_VOLUME: Declaration = Declaration {
    params: SingleVolumeArgs::PARAMS,
    examples: &[r#"{"remote_volume_name": "depot"}"#],
    locks: |_, _| vec![PathLock::write(SECTION), PathLock::write("credentials")],
    state_check: |state, _, params| find_volume(state, params).map(drop),
    ..MODIFY
};

params! { struct AddArgs<'a> {
    /// the type of the volume: s3 or file
    vol_type: &'a str = mandatory(Line).with_choices(&["s3", "file"]);
    /// the URL of the volume: https://HOST/BUCKET, https://BUCKET.HOST or file:///…
    url: &'a str = mandatory(Line);
    /// a new name (default: r plus its number)
    remote_volume_name: Option<&'a str> = optional(Line);
    /// an unused number for the volume, from 10000
    remote_volume_id: Option<i64> = optional(Int).with_range(FIRST_ID as i64, i32::MAX as i64);
    /// the credential that holds the access key and the secret key
    credential: Option<&'a str> = optional(Line);
    /// the access key, for a new credential
    username: Option<&'a str> = optional(Line).with_alternative_params(&["s3_access_key"]);
    /// the secret key, for a new credential
    password: Option<&'a str> = optional(Line)
        .with_alternative_params(&["s3_secret_key"])
        .with_secrecy(Redaction::Password);
    /// the same as `username`
    s3_access_key: Option<&'a str> = optional(Line);
    /// the same as `password`
    s3_secret_key: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    /// the region used to sign requests (default: that in Amazon's URL, or us-east-1)
    region: Option<&'a str> = optional(Line);
    /// the CA certificate for the server, in PEM format (default: the system's CA certificates)
    authority: Option<&'a str> = optional(Text);
    /// encrypts the backups of databases; keep a copy outside the cluster (default: none)
    passphrase: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    owner: Option<&'a Value> = IGNORED;
    allowed_users: Option<&'a Value> = IGNORED;
    labels: Option<&'a Value> = IGNORED;
    options: Option<&'a Value> = IGNORED;
}}

pub(crate) static ADD: Job = Job {
    declaration: Declaration {
        name: "remote_volume_add",
        summary: "Add a remote volume: an S3 bucket or a directory",
        description: "Databases can then be backed up to it, and `firmware_image_load` can read \
            from `volume://NAME/…`. Returns `{name, id}`.",
        params: AddArgs::PARAMS,
        examples: &[r#"{"vol_type": "s3", "url": "https://s3.example/fw"}"#],
        state_check: |state, _, params| volume_from_params(state, params).map(drop),
        ..SINGLE_VOLUME
    },
    run: |run| Box::pin(remote_volume_add(run)),
};

pub(crate) static INFO: Job = Job {
    declaration: Declaration {
        name: "remote_volume_info",
        kind: Kind::Read,
        summary: "Show a remote volume",
        description: "Returns `{name, id, type, url, credential, region, authority, encrypted}`.",
        locks: no_locks,
        ..SINGLE_VOLUME
    },
    run: |run| {
        Box::pin(async move { Ok(describe_volume(find_volume(&run.state(), run.params())?)) })
    },
};

pub(crate) static STATE: Job = Job {
    declaration: Declaration {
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
    declaration: Declaration {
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
    declaration: Declaration {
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
    declaration: Declaration {
        name: "remote_volume_remove",
        summary: "Remove a remote volume",
        description: "The volume's files and its credential are kept. Databases stop \
            archiving their WAL to it.",
        runs_on_full_disk: true,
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
    let (name, volume) = find_volume(&run.state(), run.params())?;
    if volume.encrypted {
        run.warn("the cluster forgets the passphrase, without which no backup there can be read");
    }
    run.depend_on(&path(&["databases"]));
    for (database, resolved) in config::databases(&run.state()) {
        if let Some(mut archive) = resolved.config.archive.filter(|it| it.volume == name) {
            // A later restore must know that the archive lacks the commits from now on.
            archive.ended.get_or_insert_with(|| run.clock().now().to_rfc3339());
            archive.is_given_up = true;
            run.set_config(&path(&["databases", &database, "archive"]), json!(archive))?;
            run.warn(format!("{database} archives its WAL no more; remove its backup schedules"));
        }
    }
    run.remove_config(&path(&[SECTION, &name]))?;
    Ok(Value::Null)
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

fn check_passphrase(state: &State, text: &str) -> Result<(), RpcError> {
    // pgBackRest's file of options cannot hold blanks at the ends of a value.
    let is_usable = text == text.trim() && !text.contains(char::is_control);
    let why = if !is_usable || text.chars().count() < PASSPHRASE_CHARS_MIN {
        "give at least 12 characters, with no blank at either end"
    } else if state.feature_level < feature_level::STORE_PASSPHRASES {
        "older nodes would not encrypt; finish the upgrade first"
    } else {
        return Ok(());
    };
    Err(RpcError::invalid("passphrase", why))
}

fn volume_from_params(
    state: &State,
    params: &Params,
) -> Result<(String, RemoteVolumeConfig), RpcError> {
    let args = AddArgs::read(params);
    let DeviceRegistry { volumes, credentials, .. } = DeviceRegistry::from_config(&state.config);
    let has_access_key = args.username.or(args.s3_access_key).is_some();
    let has_secret_key = args.password.or(args.s3_secret_key).is_some();
    let next = volumes.values().map(|volume| volume.id + 1).max().unwrap_or(FIRST_ID);
    let id = args.remote_volume_id.and_then(|id| id.try_into().ok()).unwrap_or(next);
    let name = args
        .remote_volume_name
        .map(str::to_owned)
        .unwrap_or_else(|| format!("r{:04}", id - FIRST_ID));
    let kind = args.vol_type.to_owned();
    let url = args.url.to_owned();
    let new_credential = has_access_key.then(|| format!("volume-{name:.56}"));
    check_name(NAME, &name)?;
    args.credential
        .map(str::to_owned)
        .map(|name| find_entry(&credentials, ("credential", "credential"), &name))
        .transpose()?;
    args.passphrase.map(|text| check_passphrase(state, text)).transpose()?;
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
        (!(has_access_key && args.credential.is_some()), "credential", "give this or `username`"),
        (
            new_credential.iter().all(|own| !credentials.contains_key(own)),
            "username",
            "the credential volume-NAME exists; name it, or remove it",
        ),
    ];
    if let Some((_, field, why)) = rules.into_iter().find(|(holds, ..)| !holds) {
        return Err(RpcError::invalid(field, why));
    }
    let credential = new_credential.or(args.credential.map(str::to_owned));
    Ok((
        name,
        RemoteVolumeConfig {
            id,
            kind,
            url,
            credential,
            region: args.region.map(str::to_owned),
            authority: args.authority.map(str::to_owned),
            encrypted: args.passphrase.is_some(),
        },
    ))
}

async fn remote_volume_add(run: Run) -> Result<Value, JobError> {
    run.depend_on(&path(&[SECTION]));
    let (name, volume) = volume_from_params(&run.state(), run.params())?;
    data_volume_access::warn_about_ignored_params(&run, ADD.declaration.params);
    let bucket = volume.url.strip_prefix("https://").and_then(|address| address.split_once('/'));
    if bucket.is_some_and(|(_, bucket)| bucket.contains('.')) {
        run.warn(
            "pgBackRest 2.45 refuses a bucket with a dot in its name: for backups of databases, \
             take another bucket",
        );
    }
    let args = AddArgs::read(run.params());
    let secret_key = args.password.or(args.s3_secret_key).map(Value::from);
    if let Some((own, secret)) = volume.credential.as_ref().zip(secret_key) {
        let at = path(&["credentials", own]);
        run.set_config(&at, json!({"user": args.username.or(args.s3_access_key), "ipmi": false}))?;
        run.set_secret(&at.child("secret"), &secret)?;
    }
    run.set_config(&path(&[SECTION, &name]), merge_patch(None, &json!(volume)))?;
    if let Some(passphrase) = args.passphrase {
        run.set_secret(&path(&[SECTION, &name, "passphrase"]), &passphrase.into())?;
    }
    Ok(json!({"name": name, "id": volume.id}))
}
