//! The background loops for membership: reports, promotion, snapshots, backfill and key rotation.
//!
//! `membership_loop` decides which of them is due. `snapshot_install` fetches an offered snapshot,
//! `history_backfill` the history behind it, and `key_rotation` a new cluster key. `leader_affinity` moves
//! leadership to the preferred voter.

pub mod history_backfill;
pub mod key_rotation;
pub mod leader_affinity;
pub mod membership_loop;
pub mod snapshot_install;
