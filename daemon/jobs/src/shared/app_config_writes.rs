//! Writes to the `app` section of the configuration for the `config_*` jobs. This module checks the
//! path, and encrypts the values that a schema marks as secret.
//!
//! Shared by `config_set`, `config_merge`, `config_delete`, `config_rollback` and plug-ins. A job
//! writes to its own draft of the configuration, and its list of writes is then proposed to raft. A
//! value is written in two steps: first without its secret fields, then each secret in encrypted
//! form. The list of writes therefore never contains a plaintext secret.

use super::secret_marks;
use crate::framework::params::params;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::without_descendants;
use tiebeam_core::config::schema_check::{Secrets, check_bounded, check_secrets};
use tiebeam_core::config::schema_index::overlapping_schemas;
use tiebeam_core::config::transaction;
use tiebeam_core::config::tree::{
    SEALED, TreeError, TreeNode, encode_sealed_secret, sealed_secret_digest,
};
use tiebeam_core::job::declaration::Params;
use tiebeam_core::{ConfigPath, ConfigTree, config};
use tiebeam_proto::limits::{VALUE_PATH_BYTES_MAX, VALUES_BYTES_MAX};
use tiebeam_proto::{ErrorCode, FailureCause, RpcError};

/// An encrypted value has at least its hash, its nonce and its tag.
const SEALED_BYTES_MIN: usize = 128;

params! { struct SharedArgs<'a> {
    path: Option<&'a str> = optional(Path);
    expect_revision: Option<i64> = optional(Int);
}}

/// Refuses a path outside the `app` section. The error's hint names the jobs that can change that
/// path's section.
pub(crate) fn check_app_path(params: &Params) -> Result<(), RpcError> {
    let text = SharedArgs::read(params).path.unwrap_or_default();
    let path = ConfigPath::parse(text).unwrap_or_default();
    if path.section() == "app" {
        return Ok(());
    }
    let jobs =
        config::sections::find_section(path.section()).and_then(|section| section.changed_by);
    let jobs = jobs.unwrap_or("a path below app, such as app/web/port");
    Err(RpcError::new(ErrorCode::Forbidden, "only paths below `app` can be changed by this job")
        .field("path")
        .hint(format!("use {jobs}")))
}

pub(crate) fn setting(values: Vec<(ConfigPath, &Value)>) -> Writes<'_> {
    values.into_iter().map(|(at, value)| (at, Some(Cow::Borrowed(value)))).collect()
}

/// The paths that a call writes, each with its new value. `None` removes a path.
pub(crate) type Writes<'a> = Vec<(ConfigPath, Option<Cow<'a, Value>>)>;

/// Whether a record may show the values of these writes. A value that fails a schema with secrets
/// may be a secret under a misspelt key. A value whose check exceeds a limit is never shown.
pub(crate) fn may_record(config: &ConfigTree, writes: &Writes<'_>) -> bool {
    passes_schemas_at(writes.iter().map(|(at, _)| at), config, writes)
}

/// [`may_record`], by the schemas of these paths.
pub(crate) fn passes_schemas_at<'a>(
    paths: impl Iterator<Item = &'a ConfigPath>,
    config: &ConfigTree,
    writes: &Writes<'_>,
) -> bool {
    let schemas = BTreeMap::from_iter(paths.flat_map(|at| overlapping_schemas(config, at)));
    let changed = LazyCell::new(|| {
        writes.iter().try_fold(config.clone(), |tree, (at, value)| match value {
            Some(value) => {
                let mut secrets = secret_paths(config, at, value).into_iter();
                secrets.try_fold(tree.set(at, value, 0)?, |tree, secret| {
                    tree.set(&secret, &encode_sealed_secret("", "sha256:"), 0)
                })
            }
            None => tree.without_path(at, 0),
        })
    });
    schemas.iter().all(|(at, schema)| {
        match changed.as_ref().ok().map(|it| check_bounded(it, at, schema, Secrets::PassedOver)) {
            Some(Ok(Ok(()))) => true,
            Some(Ok(Err(_))) | None => !secret_marks::has_marks_within(config, at),
            Some(Err(_)) => false,
        }
    })
}

/// Returns a conflict error if the `expect_revision` parameter differs from the config revision of
/// the last change at `path`.
pub(crate) fn check_expected_revision(run: &Run, path: &ConfigPath) -> Result<(), JobError> {
    let Some(expected) = SharedArgs::read(run.params()).expect_revision else { return Ok(()) };
    let found = run.last_change_revision(path).unwrap_or(0);
    if u64::try_from(expected) == Ok(found) {
        return Ok(());
    }
    let text = format!("the last change at {path} was in revision {found}, not {expected}");
    Err(JobError::caused(FailureCause::IndexDiffers, text))
}

/// Refuses a caller's value that contains the key reserved for encrypted secrets.
pub(crate) fn refuse_sealed_secret_key(value: &Value) -> Result<(), JobError> {
    if transaction::contains_secret_marker(value) {
        return Err(JobError::failed(format!("the value uses the reserved name `{SEALED}`")));
    }
    Ok(())
}

/// The config path of the key `name` below `at`. Refuses a name that is invalid in a path, so that
/// every path in a job's list of writes can be parsed again.
pub(crate) fn child_path(at: &ConfigPath, name: &str) -> Result<ConfigPath, JobError> {
    if name.is_empty() {
        return Err(JobError::failed(format!("a name below {at} is empty")));
    }
    let below = at.child(name);
    ConfigPath::parse(below.as_str())
        .map_err(|why| JobError::failed(format!("a name below {at} cannot be used: {why}")))
}

/// Makes these writes, and encrypts the fields that a schema marks as secret. Users who read the
/// configuration see a hash in place of each secret. A field that holds the current secret's hash
/// leaves that secret unchanged, so a value can be read, edited and written back.
pub(crate) fn write_values(
    run: &Run,
    writes: &Writes<'_>,
    revealable: &BTreeSet<ConfigPath>,
) -> Result<(), JobError> {
    let (before, mut secrets) = (run.config(), BTreeMap::new());
    for (path, value) in writes {
        match value {
            Some(value) => write_value(run, (path, value), revealable, &mut secrets)?,
            None if run.has_config_path(path) => run.remove_config(path)?,
            None => {}
        }
    }
    Ok(check_secrets(&before, &run.config(), &secrets)?)
}

/// Adds the secrets that it encrypts to `secrets`.
fn write_value(
    run: &Run,
    (path, value): (&ConfigPath, &Value),
    revealable: &BTreeSet<ConfigPath>,
    secrets: &mut BTreeMap<ConfigPath, Value>,
) -> Result<(), JobError> {
    check_path_lengths(path.as_str().len(), value)?;
    // Otherwise a field that has just been marked as secret could be stored in plaintext.
    run.depend_on_schemas(path);
    let config = run.config();
    let marked = secret_paths(&config, path, value);
    check_secrets_can_fit(marked.len())?;
    let mut paths = marked.clone();
    collect_secret_commitment_paths(path, value, &mut paths);
    let mut sealed = Vec::new();
    for at in outermost_paths(paths) {
        if at != *path && at.covers(path) {
            return Err(JobError::Failed(format!("{at} is one secret: set it as a whole")));
        }
        let Some(given) = value_at(value, path, &at) else { continue };
        let now = config.get(&at).map(|node| node.to_sealed_value());
        let now = now.filter(|now| sealed_secret_digest(now).is_some());
        match (secret_commitment_digest(given), now) {
            (Some(shown), Some(now)) if sealed_secret_digest(&now) == Some(shown) => {
                sealed.push((validate_secret_path(&at)?, Some(now), given));
            }
            (Some(_), Some(_)) => return Err(secret_commitment_mismatch_error(&at)),
            (Some(_), None) if marked.binary_search(&at).is_ok() => {
                return Err(secret_commitment_mismatch_error(&at));
            }
            (Some(_), None) if config.redacted_value(&at).as_ref() != Some(given) => {
                return Err(JobError::Failed(format!(
                    "the value for {at} is only the hash of a secret. Rename a secret with \
                     `tiebeam config move`. To copy one, read it with --reveal, and set it with \
                     --secret"
                )));
            }
            (Some(_), None) => {}
            (None, _) => {
                secrets.insert(at.clone(), given.clone());
                sealed.push((validate_secret_path(&at)?, None, given));
            }
        }
    }
    let paths: Vec<ConfigPath> = sealed.iter().map(|(place, ..)| place.clone()).collect();
    run.set_config(path, without_secrets(value, path, &paths))?;
    for (at, existing, given) in sealed {
        match existing {
            Some(leaf) => {
                run.depend_on(&at);
                run.set_config(&at, leaf)?;
            }
            None if at.is_within(revealable) => run.set_secret(&at, given)?,
            // This caller may write the secret but not read it, so create a config revision even if
            // the secret is unchanged. Otherwise the caller could test a guess by writing it: no
            // new revision would mean that the guess was right.
            None => run.set_secret_even_if_unchanged(&at, given)?,
        }
    }
    Ok(())
}

/// The writes of a patch, which recurses only into existing maps. Each write is then as small as
/// the patch, and secrets that the patch does not name are never rewritten.
pub(crate) fn writes_of_patch<'a>(
    config: &ConfigTree,
    at: &ConfigPath,
    patch: &'a Value,
    keep_nulls: bool,
) -> Result<Writes<'a>, JobError> {
    let is_map = config.get(at).is_some_and(|node| node.as_map().is_some());
    let object = patch.as_object().filter(|_| is_map && secret_commitment_digest(patch).is_none());
    let Some(object) = object else {
        let value = match keep_nulls {
            true => Cow::Borrowed(patch),
            false => Cow::Owned(config::tree::merge_patch(None, patch)),
        };
        return Ok(vec![(at.clone(), Some(value))]);
    };
    let mut writes = Writes::new();
    for (name, value) in object {
        let below = child_path(at, name)?;
        if keep_nulls || !value.is_null() {
            writes.extend(writes_of_patch(config, &below, value, keep_nulls)?);
        } else {
            writes.push((below, None));
        }
    }
    Ok(writes)
}

pub(crate) fn apply_patch(
    run: &Run,
    at: &ConfigPath,
    patch: &Value,
    keep_nulls: bool,
    revealable: &BTreeSet<ConfigPath>,
) -> Result<(), JobError> {
    let writes = writes_of_patch(&run.config(), at, patch, keep_nulls)?;
    // A merge may lock only its keys, so another one could create the same map meanwhile.
    if writes.first().is_some_and(|(path, _)| path == at) {
        run.depend_on(at);
    }
    write_values(run, &writes, revealable)
}

/// Refuses too many secrets before the time is spent to check and encrypt each.
fn check_secrets_can_fit(count: usize) -> Result<(), TreeError> {
    match count * SEALED_BYTES_MIN {
        bytes if bytes > VALUES_BYTES_MAX => Err(TreeError::ChangeTooLarge),
        _ => Ok(()),
    }
}

/// Refuses a value that would create an overlong config path. A diff repeats the full path for
/// every value, so a very long key with many values below it could produce a diff of gigabytes.
pub(crate) fn check_path_lengths(bytes: usize, value: &Value) -> Result<(), JobError> {
    if bytes > VALUE_PATH_BYTES_MAX {
        return Err(JobError::failed(format!(
            "a path in `value` has more than {VALUE_PATH_BYTES_MAX} bytes; use shorter keys"
        )));
    }
    let mut members = value.as_object().into_iter().flatten();
    members.try_for_each(|(name, value)| check_path_lengths(bytes + 1 + name.len(), value))
}

fn validate_secret_path(path: &ConfigPath) -> Result<ConfigPath, JobError> {
    ConfigPath::parse(path.as_str())
        .map_err(|why| JobError::failed(format!("a secret cannot be stored at that path: {why}")))
}

fn secret_commitment_mismatch_error(path: &ConfigPath) -> JobError {
    JobError::failed(format!(
        "the value at {path} is the salted hash of another secret: give the secret itself, or \
         leave it out"
    ))
}

/// Extracts the digest from a secret's commitment, `{"secret": "sha256:…"}`, which is the form that
/// users see.
pub(crate) fn secret_commitment_digest(value: &Value) -> Option<&str> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    object.get("secret")?.as_str().filter(|text| text.starts_with("sha256:"))
}

fn collect_secret_commitment_paths(at: &ConfigPath, value: &Value, out: &mut Vec<ConfigPath>) {
    if secret_commitment_digest(value).is_some() {
        out.push(at.clone());
    } else if let Some(object) = value.as_object() {
        object
            .iter()
            .for_each(|(name, value)| collect_secret_commitment_paths(&at.child(name), value, out));
    }
}

/// The paths that are secrets if `value` is written at `path`: those that a schema marks, and those
/// that have a secret now.
pub(crate) fn secret_paths(
    config: &ConfigTree,
    path: &ConfigPath,
    value: &Value,
) -> Vec<ConfigPath> {
    let mut paths = Vec::new();
    config.get(path).into_iter().for_each(|node| collect_sealed(path, node, value, &mut paths));
    paths.extend(path.ancestors().filter(|at| config.get(at).is_some_and(|it| it.is_sealed())));
    paths.retain(|at| value_at(value, path, at).is_some() && !secret_marks::is_opened(config, at));
    for (covered, schema) in overlapping_schemas(config, path) {
        let Some(rebased) = value_relative_to_path(&covered, path, value) else { continue };
        config::validation::collect_secret_paths(&schema, &rebased, &covered, &mut paths);
    }
    outermost_paths(paths)
}

/// The secrets of `node` that `value` has a place for.
fn collect_sealed(at: &ConfigPath, node: &TreeNode, value: &Value, out: &mut Vec<ConfigPath>) {
    if node.is_sealed() {
        out.push(at.clone());
    }
    let Some((stored, given)) = node.as_map().zip(value.as_object()) else { return };
    for (name, value) in given {
        stored.get(name).into_iter().for_each(|it| collect_sealed(&at.child(name), it, value, out));
    }
}

/// Sorts the paths, and removes each that lies below another.
fn outermost_paths(places: Vec<ConfigPath>) -> Vec<ConfigPath> {
    Vec::from_iter(without_descendants(&places.into_iter().collect()))
}

/// Returns `value`, which is to be written at `path`, as seen from the path `covered`. If `covered`
/// is an ancestor of `path`, the value is wrapped in maps. If it is a descendant, that part of the
/// value is extracted.
fn value_relative_to_path(covered: &ConfigPath, path: &ConfigPath, value: &Value) -> Option<Value> {
    if path.covers(covered) {
        return value_at(value, path, covered).cloned();
    }
    let between: Vec<_> = path.segments().skip(covered.depth()).collect();
    Some(between.into_iter().rev().fold(value.clone(), |inner, name| json!({ name: inner })))
}

/// The part of `value` at `target`, given that `value` is rooted at `path`.
pub(crate) fn value_at<'a>(
    value: &'a Value,
    path: &ConfigPath,
    target: &ConfigPath,
) -> Option<&'a Value> {
    target.segments().skip(path.depth()).try_fold(value, |v, name| v.get(&*name))
}

/// Returns `value` without the fields at `secrets`. If the entire value is secret, returns null as
/// a temporary placeholder.
pub(crate) fn without_secrets(value: &Value, path: &ConfigPath, secrets: &[ConfigPath]) -> Value {
    let mut value = value.clone();
    for place in secrets {
        let names: Vec<_> = place.segments().skip(path.depth()).collect();
        let Some((last, above)) = names.split_last() else { return Value::Null };
        let parent = above.iter().try_fold(&mut value, |v, name| v.get_mut(&**name));
        if let Some(object) = parent.and_then(Value::as_object_mut) {
            object.remove(&**last);
        }
    }
    value
}
