//! The node's own directory and machine: identity, keys, settings, clock and disk space.

pub mod ca;
pub mod cert_chain;
pub mod certificate;
pub mod clock;
pub mod disk_reserve;
pub mod disk_space;
pub mod hardening;
pub mod identity;
pub mod keys;
pub mod last_run;
pub mod logging;
pub mod machine_id;
pub mod observation_spool;
pub mod raft_disk;
pub mod restart;
pub mod secret;
pub mod settings;
