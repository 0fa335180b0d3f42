//! The firmware jobs.
//!
//! `firmware_update` builds an update plan from the BMC inventories and the preconditions, and the
//! module `rollout` applies that plan. Each machine gets a `firmware_full_update` child job, which
//! takes the machine out of service and runs one `firmware_flash` job for each firmware target. The
//! module `flash` implements the steps of that job. Only `device_return` returns a machine to
//! service.
//!
//! The keys of memoized values, commands and child jobs are persisted, so they must not change.

mod baseline;
mod dell_catalog_selection;
pub mod device_claim;
mod device_filter;
pub mod device_repin;
pub mod device_return;
pub mod firmware_flash;
pub mod firmware_full_update;
pub mod firmware_image_add;
pub mod firmware_image_delete;
pub mod firmware_image_load;
pub mod firmware_image_set;
pub mod firmware_queue_clear;
pub mod firmware_snapshot_create;
pub mod firmware_snapshot_delete;
pub mod firmware_status;
pub mod firmware_update;
mod flash;
mod image_and_plan_lookup;
mod image_replicas;
mod inventory;
mod out_of_service;
mod plan_rows;
mod preconditions;
mod rollout;
mod shared_bmc;
mod shared_job_params;
mod target_result;
mod update_planner;
pub mod vcenter_remove;
pub mod vcenter_set;
pub mod vcenter_sync;

pub use rollout::live_rows;
