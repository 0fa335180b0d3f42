//! Finds the ciphertexts for the secrets of an old value, of which the history has only hashes.

use crate::framework::error::list_some;
use crate::shared::app_config_writes::value_at;
use crate::shared::config_path_permits::permitted_paths;
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::tree::{sealed_ciphertext, sealed_secret_digest};
use tiebeam_core::kept_secrets::{SealedByPath, hidden_secrets, sealed_secrets, secret_nodes};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::record::JobRecord;

const KEEP_PRESENT: &str =
    "With --secrets=false, the other values return and the present secrets stay";

fn present_at(run: &Run, at: &ConfigPath) -> SealedByPath {
    let state = run.state();
    let secrets = if at.section() == "app" { secret_nodes(&state.config, at) } else { Vec::new() };
    let sealed = secrets.into_iter().filter(|(_, node)| node.is_sealed());
    sealed.map(|(at, node)| (at.to_string(), node.to_sealed_value())).collect()
}

/// The secrets that this revision and the later ones have taken away, by path and hash.
fn kept_since<'a>(
    run: &Run,
    state: &'a State,
    revision: u64,
) -> BTreeMap<(&'a str, &'a str), &'a Value> {
    let kept = state.kept_secrets.since(revision, run.caller_and_time().now);
    kept.filter_map(|(path, it)| Some(((&**path, sealed_secret_digest(it)?), it))).collect()
}

/// Gives each secret the old path that had its hash. A hash with several paths has been copied.
fn at_old_paths(secrets: &SealedByPath, old: Vec<(ConfigPath, &str)>) -> SealedByPath {
    let mut places = BTreeMap::<&str, Vec<ConfigPath>>::new();
    old.into_iter().for_each(|(path, digest)| places.entry(digest).or_default().push(path));
    let moved = |secret: &Value| match places.get(sealed_secret_digest(secret)?)?.as_slice() {
        [only] => Some((only.as_str().to_owned(), secret.clone())),
        _ => None,
    };
    secrets.values().filter_map(moved).collect()
}

/// The secrets that a rollback to these old values can put back, by their old paths.
pub(super) fn for_rollback(
    run: &Run,
    revision: u64,
    olds: &[(ConfigPath, Option<Value>)],
) -> Result<SealedByPath, JobError> {
    let mut present: SealedByPath = olds.iter().flat_map(|(at, _)| present_at(run, at)).collect();
    let digests = BTreeSet::from_iter(present.values().filter_map(sealed_secret_digest));
    let has_moved_secret = secrets_of(olds).any(|(path, digest, _)| {
        digests.contains(digest) && find(&present, &path, digest).is_none()
    });
    // Only a moved secret needs the search of all of `app` for its copies.
    if has_moved_secret {
        let app = ConfigPath::root().child("app");
        let all = super::config_get::path_at_revision(run, &app, Some(revision))?;
        let nodes = secret_nodes(&all, &app).into_iter();
        let old = nodes.filter_map(|(path, node)| Some((path, node.secret_digest()?)));
        present.extend(at_old_paths(&present, old.collect()));
    }
    Ok(present)
}

/// The path, the hash and the shown form of each secret in these values.
fn secrets_of(
    olds: &[(ConfigPath, Option<Value>)],
) -> impl Iterator<Item = (ConfigPath, &str, Option<&Value>)> {
    let values = olds.iter().filter_map(|(at, old)| Some((at, old.as_ref()?)));
    values.flat_map(|(at, old)| {
        hidden_secrets(at.clone(), old).into_iter().map(move |(path, digest)| {
            let shown = value_at(old, at, &path);
            (path, digest, shown)
        })
    })
}

/// The secrets that an undo can put back without the kept ones, by their old paths: those that the
/// revision has left in place, or has only moved among `paths`.
pub(super) fn for_undo(
    run: &Run,
    (revision, record): (u64, &JobRecord),
    paths: &[ConfigPath],
) -> SealedByPath {
    let mut present: SealedByPath = paths.iter().flat_map(|at| present_at(run, at)).collect();
    let texts = BTreeSet::from_iter(present.values().filter_map(sealed_ciphertext));
    let old = record.change.iter().filter_map(|change| {
        Some(hidden_secrets(ConfigPath::from_unchecked(&change.path), change.old.as_ref()?))
    });
    let old = Vec::from_iter(old.flatten());
    let state = run.state();
    let kept = kept_since(run, &state, revision);
    let elsewhere = |(path, digest): &(ConfigPath, &str)| {
        let secret = *kept.get(&(path.as_str(), *digest))?;
        texts.contains(sealed_ciphertext(secret)?).then(|| (path.to_string(), secret.clone()))
    };
    let mut moved: SealedByPath = old.iter().filter_map(elsewhere).collect();
    // A secret that the revision has put somewhere and taken from elsewhere was moved. So a move
    // can be undone and redone also when nothing is kept any more.
    if record.parameters.get("secrets") != Some(&Value::Bool(true)) {
        let config = &state.config;
        let mut placed = present.clone();
        placed
            .retain(|at, _| config.revision_at(&ConfigPath::from_unchecked(at)) == Some(revision));
        moved.extend(at_old_paths(&placed, old));
    }
    present.extend(moved);
    present
}

fn find<'a>(sealed: &'a SealedByPath, path: &ConfigPath, digest: &str) -> Option<&'a Value> {
    sealed.get(path.as_str()).filter(|secret| sealed_secret_digest(secret) == Some(digest))
}

/// Returns `old` with each secret that `sealed` has in place of its hash.
pub(super) fn fill_in(at: &ConfigPath, old: &Value, sealed: &SealedByPath) -> Value {
    let mut filled = old.clone();
    for (path, digest) in hidden_secrets(at.clone(), old) {
        let mut names = path.segments().skip(at.depth());
        let place = names.try_fold(&mut filled, |map, name| map.get_mut(&*name));
        if let Some((place, secret)) = place.zip(find(sealed, &path, digest)) {
            place.clone_from(secret);
        }
    }
    filled
}

/// Adds to `sealed` the other secrets of `olds`, from those that `revision` or a later one has
/// taken away. Fails unless the caller can and may bring back each.
pub(super) fn add_kept(
    run: &Run,
    revision: u64,
    olds: &[(ConfigPath, Option<Value>)],
    sealed: &mut SealedByPath,
) -> Result<(), JobError> {
    let state = run.state();
    // A hash that was stored as a value is no secret.
    let wanted = Vec::from_iter(secrets_of(olds).filter(|(path, digest, shown)| {
        path.section() == "app"
            && find(sealed, path, digest).is_none()
            && state.config.redacted_value(path).as_ref() != *shown
    }));
    if wanted.is_empty() {
        return Ok(());
    }
    let kept = kept_since(run, &state, revision);
    let settable = permitted_paths(run, "config_set");
    let mut missing = Vec::new();
    for (path, digest, _) in &wanted {
        if settable.as_ref().is_some_and(|own| !path.is_within(own)) {
            return Err(JobError::Declined(format!(
                "to bring back the secret at {path}, your permit must also allow config_set there. \
                 {KEEP_PRESENT}"
            )));
        }
        match kept.get(&(path.as_str(), *digest)) {
            Some(secret) => drop(sealed.insert(path.to_string(), Value::clone(secret))),
            None => missing.push(path),
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(JobError::Failed(format!(
        "nothing was changed, because this old secret is not kept any more: {}. {KEEP_PRESENT}",
        list_some(&missing, 20)
    )))
}

/// Warns of the secrets that this job puts at a path, and that an older cluster key encrypts.
pub(super) fn warn_of_old_keys(run: &Run) {
    let Ok(keys) = run.secrets().rotation() else { return };
    let config = run.config();
    let is_old = |secret: &Value| sealed_ciphertext(secret).is_some_and(|it| keys.has_old_key(it));
    let mut old = Vec::new();
    for change in run.config_changes() {
        let Some(value) = &change.value else { continue };
        let placed = sealed_secrets(&config, ConfigPath::from_unchecked(&change.path), value);
        old.extend(placed.into_iter().filter(|(_, secret)| is_old(secret)).map(|(path, _)| path));
    }
    if !old.is_empty() {
        run.warn(format!(
            "a former cluster key encrypts this secret, so whoever has that key may know it: {}. \
             Replace it; until then `tiebeam cert info` lists it under `old_secrets`",
            list_some(&old, 20)
        ));
    }
}
