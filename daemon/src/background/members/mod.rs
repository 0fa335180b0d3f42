//! The background loops for membership: reports, promotion, snapshots, backfill and key rotation.
//!
//! `reconcile` decides which of them is due. `snapshot_install` fetches an offered snapshot,
//! `history_backfill` the history behind it, and `key_rotation` a new cluster key. `affinity` moves
//! leadership to the preferred voter.

pub mod affinity;
pub mod history_backfill;
pub mod key_rotation;
pub mod reconcile;
pub mod snapshot_install;
