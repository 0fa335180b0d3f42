//! The catalogue: the built-in jobs, and those of a cluster's plug-ins.

use crate::framework::definition::Job;
use crate::framework::error::JobError;
use crate::shared::owners::is_owners_job;
use crate::shared::plugin_job_definitions;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::raft_proposal::RequiredJobRights;
use tiebeam_core::{State, bucket_files, feature_level};

/// Every public job, sorted by name.
pub static JOBS: &[&Job] = &[
    &crate::jobs::approval_grant::JOB,
    &crate::jobs::approval_requests::LIST,
    &crate::jobs::approval_requests::REJECT_JOB,
    &crate::jobs::approval_requests::REQUEST_JOB,
    &crate::files::bucket_jobs::ADD,
    &crate::files::bucket_jobs::DELETE,
    &crate::files::bucket_jobs::MODIFY,
    &crate::files::bucketfs_jobs::INFO,
    &crate::files::bucketfs_jobs::LIST,
    &crate::certificates::cert_info::JOB,
    &crate::certificates::cert_rotate::JOB,
    &crate::certificates::cert_update::JOB,
    &crate::jobs::clock_accept::JOB,
    &crate::definition::APPLY,
    &crate::definition::DIFF,
    &crate::definition::EXPORT,
    &crate::cluster::freezes::ADD,
    &crate::cluster::freezes::LIST,
    &crate::cluster::freezes::OVERRIDE,
    &crate::cluster::freezes::REMOVE,
    &crate::cluster::cluster_info::JOB,
    &crate::certificates::cluster_key_rotate::JOB,
    &crate::nodes::command_run::JOB,
    &crate::configuration::config_blame::JOB,
    &crate::configuration::config_change::JOB,
    &crate::configuration::confirm_and_revert::CONFIRM,
    &crate::configuration::config_delete::JOB,
    &crate::configuration::config_diff::JOB,
    &crate::configuration::config_get::JOB,
    &crate::configuration::config_log::JOB,
    &crate::configuration::config_merge::JOB,
    &crate::configuration::config_move::JOB,
    &crate::configuration::config_promote::JOB,
    &crate::configuration::confirm_and_revert::REVERT,
    &crate::configuration::config_rollback::JOB,
    &crate::configuration::config_schema_set::JOB,
    &crate::configuration::config_set::JOB,
    &crate::configuration::config_undo::JOB,
    &crate::configuration::config_wait::JOB,
    &crate::devices::credential_remove::JOB,
    &crate::devices::credential_set::JOB,
    &crate::database::node_change_jobs::ADD_RESERVES,
    &crate::database::backup_progress_and_abort::ABORT,
    &crate::database::backup_schedule_jobs::ADD,
    &crate::database::backup_delete_and_expiry::CHANGE_EXPIRATION,
    &crate::database::db_backup_list::JOB,
    &crate::database::backup_schedule_jobs::CHANGE,
    &crate::database::backup_progress_and_abort::PROGRESS,
    &crate::database::backup_schedule_jobs::REMOVE,
    &crate::database::db_backup_start::JOB,
    &crate::database::backup_delete_and_expiry::DELETE,
    &crate::database::db_configure::JOB,
    &crate::database::db_create::JOB,
    &crate::database::db_delete::JOB,
    &crate::database::node_change_jobs::ENLARGE,
    &crate::database::db_failover::JOB,
    &crate::database::db_import::JOB,
    &crate::database::db_info::JOB,
    &crate::database::db_list::JOB,
    &crate::database::node_change_jobs::REMOVE_RESERVES,
    &crate::database::db_reset::JOB,
    &crate::database::db_restart::JOB,
    &crate::database::db_restore::JOB,
    &crate::database::node_change_jobs::RESUME,
    &crate::database::db_start::JOB,
    &crate::database::db_state::JOB,
    &crate::database::db_stop::JOB,
    &crate::database::node_change_jobs::SUSPEND,
    &crate::database::db_switchover::JOB,
    &crate::nodes::debug_collect::JOB,
    &crate::devices::device_define::JOB,
    &crate::devices::device_discover::JOB,
    &crate::devices::device_event_log::JOB,
    &crate::devices::device_hold::JOB,
    &crate::devices::device_import::JOB,
    &crate::devices::device_list::JOB,
    &crate::devices::device_power::JOB,
    &crate::devices::device_reboot::JOB,
    &crate::devices::device_release::JOB,
    &crate::devices::device_remove::JOB,
    &crate::firmware::device_return::JOB,
    &crate::devices::device_run::JOB,
    &crate::devices::device_set::JOB,
    &crate::devices::device_status::JOB,
    &crate::devices::device_trust::JOB,
    &crate::devices::device_undefine::JOB,
    &crate::feeds::feed_list::JOB,
    &crate::feeds::feed_remove::JOB,
    &crate::feeds::feed_set::JOB,
    &crate::feeds::feed_test::JOB,
    &crate::files::file_delete::JOB,
    &crate::files::file_get_and_list::GET,
    &crate::files::file_get_and_list::LIST,
    &crate::files::file_put::JOB,
    &crate::firmware::firmware_flash::JOB,
    &crate::firmware::firmware_full_update::JOB,
    &crate::firmware::firmware_image_delete::JOB,
    &crate::firmware::firmware_image_load::JOB,
    &crate::firmware::firmware_image_set::JOB,
    &crate::firmware::firmware_queue_clear::JOB,
    &crate::firmware::firmware_snapshot_create::JOB,
    &crate::firmware::firmware_snapshot_delete::JOB,
    &crate::firmware::firmware_status::JOB,
    &crate::firmware::firmware_update::JOB,
    &crate::configuration::general_settings::JOB,
    &crate::users::group_create::JOB,
    &crate::users::group_delete::JOB,
    &crate::users::group_info::JOB,
    &crate::users::group_list::JOB,
    &crate::history::history_checkpoint::JOB,
    &crate::history::history_verify::JOB,
    &crate::jobs::job_retention::JOB,
    &crate::configuration::lock_holders::BREAK,
    &crate::configuration::lock_holders::HOLDERS,
    &crate::jobs::lock_list::JOB,
    &crate::jobs::lock_release::JOB,
    &crate::nodes::log_collect::JOB,
    &crate::cluster::master_change::JOB,
    &crate::cluster::node_add::JOB,
    &crate::cluster::node_demote::JOB,
    &crate::cluster::node_info::JOB,
    &crate::cluster::node_label::JOB,
    &crate::cluster::node_list::JOB,
    &crate::cluster::node_modify::JOB,
    &crate::cluster::node_promote::JOB,
    &crate::cluster::node_remove::JOB,
    &crate::cluster::node_restart::JOB,
    &crate::cluster::node_resume::JOB,
    &crate::cluster::node_state::JOB,
    &crate::cluster::node_suspend::JOB,
    &crate::cluster::node_token::JOB,
    &crate::cluster::node_wait_offline::JOB,
    &crate::cluster::node_wait_ready::JOB,
    &crate::devices::permit_issue::JOB,
    &crate::devices::permit_list::JOB,
    &crate::devices::permit_revoke::JOB,
    &crate::plugins::plugin_add::JOB,
    &crate::plugins::plugin_list_and_info::INFO,
    &crate::plugins::plugin_list_and_info::LIST,
    &crate::plugins::plugin_remove::JOB,
    &crate::storage::remote_volume_jobs::ADD,
    &crate::storage::remote_volume_jobs::INFO,
    &crate::storage::remote_volume_jobs::LIST,
    &crate::storage::remote_volume_jobs::LIST_DETAILS,
    &crate::storage::remote_volume_jobs::REMOVE,
    &crate::storage::remote_volume_jobs::STATE,
    &crate::users::right_check::JOB,
    &crate::schedules::schedule_add::JOB,
    &crate::schedules::schedule_list::JOB,
    &crate::schedules::pause_and_remove::PAUSE,
    &crate::schedules::pause_and_remove::REMOVE,
    &crate::schedules::pause_and_remove::RESUME,
    &crate::schedules::schedule_times::JOB,
    &crate::nodes::service_list::JOB,
    &crate::nodes::service_restart::JOB,
    &crate::nodes::service_start::JOB,
    &crate::nodes::service_state::JOB,
    &crate::nodes::service_stop::JOB,
    &crate::configuration::settings_list::JOB,
    &crate::storage::data_volume_jobs::CREATE,
    &crate::storage::volume_redundancy::DECREASE,
    &crate::storage::data_volume_jobs::DELETE,
    &crate::storage::volume_redundancy::INCREASE,
    &crate::storage::data_volume_jobs::INFO,
    &crate::storage::data_volume_jobs::LIST,
    &crate::templates::template_apply::JOB,
    &crate::templates::template_list::JOB,
    &crate::templates::template_servers::RELEASE_JOB,
    &crate::templates::template_set::REMOVE,
    &crate::templates::template_servers::LIST,
    &crate::templates::template_set::SET,
    &crate::templates::template_wait::JOB,
    &crate::users::api_tokens::CREATE,
    &crate::users::api_tokens::LIST,
    &crate::users::api_tokens::REVOKE,
    &crate::users::user_create::JOB,
    &crate::users::user_delete::JOB,
    &crate::users::user_info::JOB,
    &crate::users::issuers::REMOVE,
    &crate::users::issuers::SET,
    &crate::users::sign_on::LDAP_REMOVE,
    &crate::users::sign_on::LDAP_SET,
    &crate::users::sign_on::LDAP_TEST,
    &crate::users::user_list::JOB,
    &crate::users::user_modify::JOB,
    &crate::users::sign_on::OIDC_REMOVE,
    &crate::users::sign_on::OIDC_SET,
    &crate::users::user_passwd::JOB,
    &crate::users::second_factor_jobs::REMOVE,
    &crate::firmware::vcenter_remove::JOB,
    &crate::firmware::vcenter_set::JOB,
    &crate::firmware::vcenter_sync::JOB,
    &crate::history::what_happened::JOB,
];

/// The job that a process has in addition while it stands for the next version.
fn next_level_job() -> Option<&'static Job> {
    #[cfg(feature = "next-level")]
    if feature_level::supported() == feature_level::NEXT {
        return Some(&crate::cluster::level_probe::JOB);
    }
    None
}

/// Finds a built-in public job by name.
pub fn find_job(name: &str) -> Option<&'static Job> {
    match JOBS.binary_search_by(|job| job.declaration.name.cmp(name)) {
        Ok(at) => Some(JOBS[at]),
        Err(_) => next_level_job().filter(|job| job.declaration.name == name),
    }
}

/// Finds a job, including the internal ones that no caller starts by name.
pub fn find_public_or_internal_job(name: &str) -> Option<&'static Job> {
    use crate::firmware::{device_claim, device_repin, firmware_image_add};
    let unlisted = [
        &crate::users::user_init::USER_INIT,
        &crate::users::external::SYNC,
        &crate::users::second_factor_jobs::ENROL,
        &device_claim::JOB,
        &device_repin::JOB,
        &firmware_image_add::JOB,
        &crate::database::db_set::JOB,
        &crate::storage::data_volume_jobs::SET,
    ];
    find_job(name).or(unlisted.into_iter().find(|job| job.declaration.name == name))
}

/// The jobs that can run in this cluster, sorted by name: those of its plug-ins, and the built-in
/// jobs that its feature level enables. The feature level keeps a newer version's jobs disabled
/// during a rolling upgrade.
pub fn available_jobs(state: &State) -> Vec<&'static Job> {
    let built_in = JOBS.iter().copied().chain(next_level_job());
    let built_in = built_in.filter(|job| job.declaration.since_level <= state.feature_level);
    let plugins = tiebeam_core::plugins::plugin_names(&state.config).into_iter();
    let of_plugins =
        plugins.flat_map(|name| plugin_job_definitions::jobs_of_plugin(&state.config, &name));
    let mut jobs = Vec::from_iter(built_in.chain(of_plugins));
    jobs.sort_by_key(|job| job.declaration.name);
    jobs
}

/// The job of this name among [`available_jobs`].
pub fn find_available_job(state: &State, name: &str) -> Option<&'static Job> {
    let built_in = find_job(name).filter(|job| job.declaration.since_level <= state.feature_level);
    built_in.or_else(|| plugin_job_definitions::find_plugin_job(&state.config, name))
}

/// Finds the definition that a scheduled job must run with. For a plug-in's job, that is the
/// plug-in version that was installed when the job was scheduled.
///
/// # Errors
/// The job no longer exists in this release, or its plug-in has changed since the job was
/// submitted.
pub fn definition_for_scheduled_job(
    state: &State,
    live: &tiebeam_core::Job,
) -> Result<&'static Job, JobError> {
    let name = &live.record.name;
    let Some(admitted) = live.controls.as_ref().and_then(|controls| controls.plugin.as_ref())
    else {
        let gone = || JobError::Indeterminate("this version has no such job any more".to_owned());
        return find_public_or_internal_job(name).ok_or_else(gone);
    };
    let found = plugin_job_definitions::find_plugin_job(state.base_config_of(live), name);
    let is_admitted =
        |job: &&Job| job.declaration.plugin.is_some_and(|own| own.plugin == *admitted);
    // If the plug-in's program has already run, accept the plug-in version that ran, even if the
    // configuration now has another. This case arises when the job's config changes conflicted with
    // another job's, so that the job function runs again on a newer config revision.
    let has_run = !live.commands.is_empty();
    let rebased =
        || plugin_job_definitions::find_job_by_plugin_version(admitted, name).filter(|_| has_run);
    found.filter(is_admitted).or_else(rebased).ok_or_else(|| {
        let plugin = &admitted.name;
        JobError::Conflict(format!("the plug-in {plugin} has changed since the call; call again"))
    })
}

/// The access rights that a job with these parameters requires. The job's log entry carries them.
pub fn declared_rights(declaration: &Declaration, params: &Params) -> RequiredJobRights {
    let owned = |list: &[&str]| list.iter().map(|name| (*name).to_owned()).collect();
    let self_user = declaration.self_param.and_then(|name| params.get(name)?.as_str());
    let path = declaration.bucket_param.and_then(|name| params.get(name)?.as_str());
    let bucket = path.map(bucket_files::bucket_of);
    // Restrict the plug-in bucket to administrators, because uploading a plug-in amounts to running
    // arbitrary programs.
    let is_for_administrators = bucket == Some(bucket_files::PLUGIN_BUCKET);
    let groups = if is_for_administrators { Declaration::READ.groups } else { declaration.groups };
    RequiredJobRights {
        users: owned(declaration.users),
        groups: owned(groups),
        bucket: bucket.map(str::to_owned),
        self_user: self_user.map(str::to_owned),
        everyone: declaration.everyone,
        scope: None,
        team: None,
    }
}

/// The access rights that a job requires, including the devices and actions that the caller's
/// permits must cover.
pub fn rights_with_permit_scope(
    state: &State,
    caller: Caller<'_>,
    declaration: &Declaration,
    params: &Params,
) -> RequiredJobRights {
    let scope = declaration.scope.filter(|_| state.feature_level >= feature_level::ACTS);
    let scope = match declaration.plugin {
        Some(_) => Some(crate::shared::plugin_permits::covering_permits(
            declaration.name,
            state,
            caller,
            params,
        )),
        None if is_owners_job(declaration) => {
            Some(crate::shared::owners::covering_permits(declaration.name, state, caller, params))
        }
        None => scope.map(|scope| scope(state, caller, params)),
    };
    // `scope` lists what the job touches, and the caller's permits (grants for specific devices or
    // config paths) that cover it. Omit it from a configuration job if there is no such permit.
    // That is the common case, and the omission keeps the job's raft log entry small.
    let is_for_paths = ["configuration", "cluster", "templates"].contains(&declaration.group);
    let is_optional = is_for_paths || declaration.plugin.is_some() || is_owners_job(declaration);
    let scope = scope.filter(|it| !it.permits.is_empty() || !is_optional).map(Box::new);
    RequiredJobRights { scope, ..declared_rights(declaration, params) }
}
