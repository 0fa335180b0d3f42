//! The background loops for membership: reports, promotion, snapshots, backfill and key rotation.
//!
//! `keeper` looks what is due; `install` fetches a snapshot that was offered, `catch_up` the
//! history behind it, `rotation` a new cluster key; `preference` hands the master's place to the
//! voter that is wanted most.

pub mod affinity;
pub mod history_backfill;
pub mod key_rotation;
pub mod reconcile;
pub mod snapshot_install;
