//! The background loops for membership: reports, promotion, snapshots, backfill and key rotation.
//!
//! The membership loop decides which task is due. The other modules download a snapshot that the
//! leader offered, fetch the history records that the snapshot skipped, rotate the cluster key, and
//! move leadership to the preferred voter.

pub mod cluster_key_rotation;
pub mod history_backfill;
pub mod leader_affinity;
pub mod membership_loop;
pub mod snapshot_install;
