//! Job names that are reserved for later versions. A call to a reserved name gets a specific error
//! instead of being treated as a typo.
//!
//! These names must not be used for anything else. They are not listed and have no help. A job
//! lookup checks them before it reports an unknown job.

use tiebeam_proto::RpcError;

/// Exact reserved names, sorted for binary search.
const NAMES: [&str; 21] = [
    "config_confirm",
    "db_create",
    "db_delete",
    "db_info",
    "db_start",
    "db_state",
    "db_stop",
    "file_delete",
    "file_get",
    "file_list",
    "file_put",
    "plugin_add",
    "plugin_list",
    "plugin_remove",
    "schedule_add",
    "schedule_list",
    "schedule_pause",
    "schedule_remove",
    "token_issue",
    "token_list",
    "token_revoke",
];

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

/// The prefixes of reserved families of jobs.
const FAMILIES: [&str; 7] = [
    "db_backup_",
    "firmware_action_",
    "firmware_image_",
    "firmware_snapshot_",
    "host_maintenance_",
    "remote_volume_",
    "st_volume_",
];

fn replacement_job_name(name: &str) -> Option<&'static str> {
    REPLACED.iter().find(|(old, _)| *old == name).map(|(_, new)| *new)
}

/// Whether the name is reserved for a later version, or has been replaced by another job.
pub fn is_reserved_job_name(name: &str) -> bool {
    NAMES.binary_search(&name).is_ok()
        || replacement_job_name(name).is_some()
        || FAMILIES.iter().any(|family| name.starts_with(family)) && crate::find_job(name).is_none()
}

/// The error for a call to a reserved job.
pub fn reserved_name_error(name: &str) -> RpcError {
    if let Some(job) = replacement_job_name(name) {
        let error = RpcError::invalid("name", format!("the job {name} has another name"));
        return error.hint(format!("use {job}"));
    }
    let shown = tiebeam_proto::error::shown(name);
    RpcError {
        message: format!("the job {shown} is not available in this version"),
        ..RpcError::not_in_this_version("name")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        assert!(is_reserved_job_name("st_volume_create") && !is_reserved_job_name("no_such_job"));
    }
}
