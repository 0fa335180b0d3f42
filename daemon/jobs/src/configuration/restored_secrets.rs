//! Finds the ciphertexts for the secrets of an old value, of which the history has only hashes.

use crate::framework::error::list_some;
use crate::shared::app_config_writes::secret_paths;
use crate::shared::config_path_permits::permitted_paths;
use crate::shared::secret_warnings::marking_advice;
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::ConfigPath;
use tiebeam_core::config::tree::{ConfigTree, sealed_ciphertext, sealed_secret_digest};
use tiebeam_core::kept_secrets::{SealedByPath, hidden_secrets, sealed_secrets};
use tiebeam_proto::record::JobRecord;

fn present_at(run: &Run, at: &ConfigPath) -> SealedByPath {
    let state = run.state();
    let value = state.config.redacted_value(at).filter(|_| at.section() == "app");
    value.map(|it| sealed_secrets(&state.config, at.clone(), &it)).unwrap_or_default()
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

/// The secrets at or below `at` that a rollback to `old` can put back, by their paths in `old`.
pub(super) fn for_rollback(run: &Run, at: &ConfigPath, old: &ConfigTree) -> SealedByPath {
    let mut present = present_at(run, at);
    let digests = BTreeSet::from_iter(present.values().filter_map(sealed_secret_digest));
    let value = old.redacted_value(at).unwrap_or_default();
    let has_moved_secret = hidden_secrets(at.clone(), &value)
        .iter()
        .any(|(path, digest)| digests.contains(digest) && find(&present, path, digest).is_none());
    // Only a moved secret needs the search of all of `app` for its copies.
    if has_moved_secret {
        let app = ConfigPath::root().child("app");
        let values = old.redacted_value(&app).unwrap_or_default();
        present.extend(at_old_paths(&present, hidden_secrets(app, &values)));
    }
    present
}

/// The secrets that an undo can put back although it does not ask for the kept ones, by their old
/// paths: those that the revision has left in place, or has only moved among `paths`.
pub(super) fn for_undo(
    run: &Run,
    (revision, record): (u64, &JobRecord),
    paths: &[ConfigPath],
    kept: &SealedByPath,
) -> SealedByPath {
    let mut present: SealedByPath = paths.iter().flat_map(|at| present_at(run, at)).collect();
    let texts = BTreeSet::from_iter(present.values().filter_map(sealed_ciphertext));
    let mut moved = kept.clone();
    moved.retain(|_, secret| sealed_ciphertext(secret).is_some_and(|it| texts.contains(it)));
    // A secret that the revision has put somewhere came from another of its paths, unless it came
    // from the kept ones. So a move can be undone also when nothing is kept any more.
    if record.parameters.get("secrets") != Some(&Value::Bool(true)) {
        let config = &run.state().config;
        let mut placed = present.clone();
        placed
            .retain(|at, _| config.revision_at(&ConfigPath::from_unchecked(at)) == Some(revision));
        let old = record.change.iter().filter_map(|change| {
            Some(hidden_secrets(ConfigPath::from_unchecked(&change.path), change.old.as_ref()?))
        });
        moved.extend(at_old_paths(&placed, old.flatten().collect()));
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

/// Checks that the caller can and may bring back every secret of `old`.
pub(super) fn check_complete(
    run: &Run,
    at: &ConfigPath,
    old: &Value,
    sealed: &SealedByPath,
) -> Result<(), JobError> {
    let settable = permitted_paths(run, "config_set");
    for (path, digest) in hidden_secrets(at.clone(), old) {
        if settable.as_ref().is_some_and(|own| !path.is_within(own)) {
            return Err(JobError::Declined(format!(
                "to bring back the secret at {path}, your permit must also allow config_set there"
            )));
        }
        if find(sealed, &path, digest).is_none() {
            return Err(JobError::Failed(format!(
                "the old secret of {path} is not kept any more, so nothing was changed. Undo \
                 without `secrets`, and set it again"
            )));
        }
    }
    Ok(())
}

/// Warns of the secrets that this job puts at a path whose mark has been removed since.
pub(super) fn warn_of_missing_marks(run: &Run) {
    let config = run.config();
    let mut unmarked = Vec::new();
    for change in run.config_changes() {
        let at = ConfigPath::from_unchecked(&change.path);
        let Some(value) = change.value.as_ref().filter(|_| at.section() == "app") else { continue };
        let placed = sealed_secrets(&config, at.clone(), value).into_keys();
        let marked = BTreeSet::from_iter(secret_paths(run, &at, value));
        let placed = placed.map(|path| ConfigPath::from_unchecked(&path));
        unmarked.extend(placed.filter(|path| !marked.contains(path)));
    }
    if !unmarked.is_empty() {
        run.warn(format!(
            "no schema marks this secret any more, so its next value would be stored in clear: \
             {}. Before you change it, {}",
            list_some(&unmarked, 20),
            marking_advice(&unmarked)
        ));
    }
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
