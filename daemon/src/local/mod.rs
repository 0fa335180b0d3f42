//! The node's own directory and machine: identity, keys, settings, clock and disk space.

pub mod ca;
pub mod cert_parsing;
pub mod crash_log;
mod crash_trace;
pub mod disk_reserve;
pub mod disk_space;
pub mod hardening;
pub mod keys;
pub mod last_backup;
pub mod logging;
pub mod machine_id;
pub mod new_data_dir;
pub mod node_cert_handshake_checks;
pub mod node_identity;
pub mod observation_spool;
pub mod plugin_archive;
pub mod plugin_folder;
pub mod poll_timer;
pub mod previous_daemon_exit;
pub mod raft_disk;
pub mod secret_wrapper;
pub mod self_restart;
pub mod settings;
pub mod wall_clock;
