//! Job names that are reserved for later versions. A call to a reserved name gets a specific error
//! instead of being treated as a typo.
//!
//! These names must not be used for anything else. They are not listed and have no help. A job
//! lookup checks them before it reports an unknown job.

use tiebeam_proto::RpcError;

/// Exact reserved names, sorted for binary search.
const NAMES: [&str; 1] = ["token_issue"];

/// Retired job names, each with the job that replaces it. Current job names use the word `node`
/// only for a cluster member, and `device` for a managed machine.
const REPLACED: [(&str, &str); 12] = [
    ("firmware_rolling_update", "firmware_update"),
    ("hw_discover", "device_discover"),
    ("hw_register", "device_set"),
    ("node_history", "what_happened"),
    ("node_ping", "device_status"),
    ("node_power", "device_power"),
    ("node_power_status", "device_status"),
    ("node_reboot", "device_reboot"),
    ("node_report", "device_status"),
    ("node_sinfo", "device_status"),
    ("node_status", "device_status"),
    ("node_suggest", "device_status"),
];

/// Reserved prefixes of job names. Any name with such a prefix is reserved, unless a job with that
/// name exists.
const FAMILIES: [&str; 5] = [
    "firmware_action_",
    "firmware_image_",
    "firmware_snapshot_",
    "host_maintenance_",
    "remote_volume_",
];

/// The jobs of ConfD's API that Tiebeam does not implement, each with a hint for the error message.
/// A name that ends with `_` is a prefix. The first matching entry applies.
const UNSUPPORTED: [(&str, &str); 22] = [
    ("affinity_reset", "use node_modify"),
    ("bucketfs_add", ONE_BUCKETFS),
    ("bucketfs_delete", ONE_BUCKETFS),
    ("bucketfs_modify", ONE_BUCKETFS),
    ("conn_get_remote_nid", "use node_list"),
    ("db_backup_delete_unusable", "the next backup removes unfinished ones"),
    ("db_configure_kerberos", "databases take passwords only"),
    ("db_snapshot_", "use db_backup_start"),
    ("dlhc_config_add", "Tiebeam has no lakehouse"),
    ("infra_", "Tiebeam has no cloud resources"),
    ("license_", "Tiebeam needs no licence"),
    ("monitoring_start", "use feed_set or /metrics"),
    ("monitoring_stop", "use feed_remove"),
    ("node_add_batch", "use node_token"),
    ("node_clone_batch", "use node_token"),
    ("node_ip_batch", "use node_modify"),
    ("nodes_terminate", "use db_stop, then stop the service"),
    ("object_volume_", VOLUME_IS_DIRECTORY),
    ("st_volume_append_node", USE_RESERVES),
    ("st_volume_move_node", USE_RESERVES),
    ("st_", VOLUME_IS_DIRECTORY),
    ("update_system", "install the package, then use node_restart"),
];
const ONE_BUCKETFS: &str = "there is only bfsdefault, and each node's files.listen sets its port";
const USE_RESERVES: &str = "use db_add_reserve_nodes, then db_enlarge or db_suspend_nodes";
const VOLUME_IS_DIRECTORY: &str =
    "a volume is a directory on a disk of the setting databases.disks";

fn unsupported_job_hint(name: &str) -> Option<&'static str> {
    let matches = |own: &str| own == name || own.ends_with('_') && name.starts_with(own);
    let found = UNSUPPORTED.iter().find(|(own, _)| matches(own));
    found.map(|(_, hint)| *hint).filter(|_| crate::find_job(name).is_none())
}

fn replacement_job_name(name: &str) -> Option<&'static str> {
    REPLACED.iter().find(|(old, _)| *old == name).map(|(_, new)| *new)
}

/// Whether the name is reserved for a later version, or has been replaced by another job.
pub fn is_reserved_job_name(name: &str) -> bool {
    NAMES.binary_search(&name).is_ok()
        || replacement_job_name(name).is_some()
        || unsupported_job_hint(name).is_some()
        || FAMILIES.iter().any(|family| name.starts_with(family)) && crate::find_job(name).is_none()
}

/// The error for a call to a reserved job.
pub fn reserved_name_error(name: &str) -> RpcError {
    if let Some(job) = replacement_job_name(name) {
        let error = RpcError::invalid("name", format!("the job {name} has another name"));
        return error.hint(format!("use {job}"));
    }
    let shown = tiebeam_proto::error::shown(name);
    let error = RpcError {
        message: format!("the job {shown} is not available in this version"),
        ..RpcError::not_in_this_version("name")
    };
    match unsupported_job_hint(name) {
        Some(hint) => error.hint(hint),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_plugin_can_have_the_first_word_of_a_built_in_or_reserved_job() {
        let built_in = crate::JOBS.iter().map(|job| job.declaration.name);
        let retired = REPLACED.into_iter().chain(UNSUPPORTED).map(|(name, _)| name);
        for name in built_in.chain(NAMES).chain(FAMILIES).chain(retired) {
            let word = name.split('_').next().unwrap();
            assert!(tiebeam_proto::plugin::check_plugin_name(word).is_err(), "{name}");
        }
    }
    use tiebeam_proto::ErrorCode;

    #[test]
    fn reserved_names_are_rejected_with_a_specific_error() {
        assert!(NAMES.windows(2).all(|pair| pair[0] < pair[1]));
        for name in NAMES {
            assert!(is_reserved_job_name(name) && crate::find_job(name).is_none(), "{name}");
            let error = reserved_name_error(name);
            assert!(error.message.contains(name), "{}", error.message);
            assert_eq!(error.code, ErrorCode::InvalidParameter);
            assert_eq!(error.hint.as_deref(), Some("not in this version"));
        }
        for (old, new) in REPLACED {
            assert!(is_reserved_job_name(old) && crate::find_job(new).is_some(), "{old}");
            assert_eq!(reserved_name_error(old).hint, Some(format!("use {new}")));
        }
        for job in crate::JOBS {
            assert!(!is_reserved_job_name(job.declaration.name), "{}", job.declaration.name);
        }
        assert!(is_reserved_job_name("st_volume_enlarge") && !is_reserved_job_name("no_such_job"));
    }
}
