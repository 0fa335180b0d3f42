//! The jobs of the group `devices`. Jobs that change the registry share `registry_edit`, jobs that
//! probe machines share `survey`, and jobs that change machines share `act`. `summary` formats
//! results, and `rights` checks permits.

pub(crate) mod act;
mod advice;
pub mod credential_remove;
pub mod credential_set;
pub mod device_define;
pub mod device_discover;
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
pub(crate) mod params;
pub mod permit_issue;
pub mod permit_list;
pub mod permit_revoke;
mod register;
pub(crate) mod registry_edit;
pub(crate) mod rights;
pub(crate) mod summary;
pub(crate) mod survey;
