//! Jobs that run commands on nodes. The jobs on services share `systemctl`, and `log_collect` uses
//! `journalctl`.

pub mod command_run;
pub mod debug_collect;
mod journalctl;
pub mod log_collect;
pub mod service_list;
pub mod service_restart;
pub mod service_start;
pub mod service_state;
pub mod service_stop;
mod systemctl;
