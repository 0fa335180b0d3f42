//! The jobs of the group `devices`. Those that change the registry share `edit`; those that look at
//! machines share `survey`; `tally` is how both kinds answer.

pub mod credential_remove;
pub mod credential_set;
pub mod device_define;
pub mod device_discover;
pub mod device_import;
pub mod device_list;
pub mod device_power;
pub mod device_remove;
pub mod device_set;
pub mod device_status;
pub mod device_trust;
pub mod device_undefine;
mod edit;
mod given;
mod membership;
mod survey;
mod tally;
