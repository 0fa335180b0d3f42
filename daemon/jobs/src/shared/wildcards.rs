//! A path has no wildcards. One with `*` would be accepted, and would then select nothing.

use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::RpcError;

/// Refuses a path with `*`, unless a key really has that name, as a wildcard host may.
///
/// # Errors
/// `invalid_parameter` for `field`.
pub fn refuse(config: &ConfigTree, field: &str, path: &str) -> Result<(), RpcError> {
    let Some(star) = path.rfind('*') else { return Ok(()) };
    let key = &path[..path[star..].find('/').map_or(path.len(), |slash| star + slash)];
    if ConfigPath::parse(key).is_ok_and(|key| config.get(&key).is_some()) {
        return Ok(());
    }
    let why = format!("`*` is no wildcard, and there is no value at {key}");
    Err(RpcError::invalid(field, why).hint(
        "a path covers all below it, so give a parent or each path. In a schema, \
         `additionalProperties` stands for every key. If the key has this name, set its value \
         first",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_star_passes_only_as_the_name_of_a_key() {
        let hosts = json!({"app": {"hosts": {"*.example.org": {}}}});
        let config = ConfigTree::new().set(&ConfigPath::root(), &hosts, 1).unwrap();
        for (path, passes) in [
            ("app/new/port", true),
            ("app/hosts/*.example.org", true),
            ("app/hosts/*.example.org/key", true),
            ("app/hosts/*", false),
            ("app/*/port", false),
            ("app/hosts/*.example.org/web-*/key", false),
        ] {
            assert_eq!(refuse(&config, "path", path).is_ok(), passes, "{path}");
        }
    }
}
