//! Finds the secrets that a call would remove without naming them. An export leaves secrets out, so
//! whoever writes a map back may never have seen them.

use super::app_config_writes::secret_commitment_digest;
use crate::framework::error::list_some;
use serde_json::Value;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::kept_secrets::sealed_paths;
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::{FailureCause, RpcError};

const NAMED_MAX: usize = 20;

/// The secrets below the given values' paths for which these values have no place.
pub(crate) fn unnamed_secrets(config: &ConfigTree, access: &ValueAccess<'_>) -> Vec<ConfigPath> {
    let mut found = Vec::new();
    access.given().iter().for_each(|(at, value)| collect(config, access, (at, value), &mut found));
    found
}

fn collect(
    config: &ConfigTree,
    access: &ValueAccess<'_>,
    (at, value): (&ConfigPath, &Value),
    found: &mut Vec<ConfigPath>,
) {
    let Some(stored) = config.get(at).and_then(|node| node.as_map()) else { return };
    let Some(given) = value.as_object().filter(|_| secret_commitment_digest(value).is_none())
    else {
        if !(access.null_removes && value.is_null()) {
            found.extend(sealed_paths(config, at));
        }
        return;
    };
    for (name, member) in given {
        if stored.get(name).is_some_and(|node| node.as_map().is_some()) {
            collect(config, access, (&at.child(name), member), found);
        }
    }
    if !access.merges {
        let dropped = stored.iter().filter(|(name, _)| !given.contains_key(&***name));
        found.extend(dropped.flat_map(|(name, _)| sealed_paths(config, &at.child(name))));
    }
}

pub(crate) fn refuse(field: &str, secrets: &[ConfigPath]) -> Result<(), RpcError> {
    let Some(first) = secrets.first() else { return Ok(()) };
    let why = format!("this would remove a stored secret: {}", list_some(secrets, NAMED_MAX));
    let hint = format!(
        "keep its key, with the hash that `tiebeam config get` shows. To remove it, first run \
         `tiebeam config delete {first} --yes`"
    );
    let error = RpcError::invalid(field, why).hint(hint);
    Err(RpcError { cause: Some(FailureCause::RemovesSecret), ..error })
}
