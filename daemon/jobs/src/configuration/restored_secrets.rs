//! Finds the ciphertexts for the secrets of an old value, of which the history has only hashes.

use crate::framework::error::list_some;
use crate::shared::config_path_permits::permitted_paths;
use crate::{JobError, Run};
use serde_json::Value;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::kept_secrets::{SealedByDigest, hidden_secrets, sealed_secrets};

/// The secrets that are now at or below these paths of `app`. One that was moved between them can
/// go back without being kept.
pub(super) fn present(run: &Run, paths: &[ConfigPath]) -> SealedByDigest {
    let state = run.state();
    let of_path = |at: &ConfigPath| {
        Some(sealed_secrets(&state.config, at.clone(), &state.config.redacted_value(at)?))
    };
    paths.iter().filter(|at| at.section() == "app").filter_map(of_path).flatten().collect()
}

/// Returns `old` with each secret that `sealed` has in place of its hash.
pub(super) fn fill_in(at: &ConfigPath, old: &Value, sealed: &SealedByDigest) -> Value {
    let mut filled = old.clone();
    for (path, digest) in hidden_secrets(at.clone(), old) {
        let mut names = path.segments().skip(at.depth());
        let place = names.try_fold(&mut filled, |map, name| map.get_mut(&*name));
        if let Some((place, secret)) = place.zip(sealed.get(digest)) {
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
    sealed: &SealedByDigest,
) -> Result<(), JobError> {
    let settable = permitted_paths(run, "config_set");
    for (path, digest) in hidden_secrets(at.clone(), old) {
        if settable.as_ref().is_some_and(|own| !path.is_within(own)) {
            return Err(JobError::Declined(format!(
                "to bring back the secret at {path}, your permit must also allow config_set there"
            )));
        }
        if !sealed.contains_key(digest) {
            return Err(JobError::Failed(format!(
                "the old secret of {path} is not kept any more, so nothing was changed. Undo \
                 without `secrets`, and set it again"
            )));
        }
    }
    Ok(())
}

/// Warns of the secrets that this job puts at a path, and that an older cluster key encrypts.
pub(super) fn warn_of_old_keys(run: &Run) {
    let Ok(keys) = run.secrets().rotation() else { return };
    let config = run.config();
    let is_old = |path: &ConfigPath| {
        let stored = config.get(path).map(|node| node.to_sealed_value()).unwrap_or_default();
        sealed_ciphertext(&stored).is_some_and(|text| keys.has_old_key(text))
    };
    let mut old = Vec::new();
    for change in run.config_changes() {
        let Some(value) = &change.value else { continue };
        let secrets = hidden_secrets(ConfigPath::from_unchecked(&change.path), value);
        old.extend(secrets.into_iter().map(|(path, _)| path).filter(is_old));
    }
    if !old.is_empty() {
        run.warn(format!(
            "a former cluster key encrypts this secret, so whoever has that key may know it: {}. \
             Replace it; until then `tiebeam cert info` lists it under `old_secrets`",
            list_some(&old, 20)
        ));
    }
}
