//! The jobs of the group `devices`. Jobs that change the registry share `registry_edit`, jobs that
//! probe machines share `probe_requests`, and jobs that change machines share `action`.
//! `result_summary` formats results, and `access_rights` checks permits.

pub(crate) mod access_rights;
pub(crate) mod action;
pub mod credential_remove;
pub mod credential_set;
pub mod device_define;
pub mod device_discover;
pub mod device_event_log;
pub mod device_hold;
pub mod device_import;
pub mod device_list;
pub mod device_power;
pub mod device_reboot;
pub mod device_release;
pub mod device_remove;
pub mod device_run;
pub mod device_set;
pub mod device_status;
pub mod device_trust;
pub mod device_undefine;
pub mod failed_selector;
pub mod permit_issue;
pub mod permit_list;
pub mod permit_revoke;
pub(crate) mod probe_requests;
mod register_discovered;
pub(crate) mod registry_edit;
pub(crate) mod required_checks;
pub(crate) mod result_summary;
pub(crate) mod shared_params;
mod status_advice;
