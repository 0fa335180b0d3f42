//! The first files of a simulated member, and the log settings of all of them.

use tiebeam_core::{State, state_snapshot as state_bytes};
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::io_traits::memory_disk::{MemDisk, SeededRng};
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_log::RaftLogSettings;
use tiebeam_replica::recovery::bootstrap;
use tiebeam_replica::snapshot::SnapshotMeta;

/// Uses small segments, so that each process run rolls over several times.
pub(super) fn log_settings() -> RaftLogSettings {
    RaftLogSettings {
        segment_bytes: 48 << 10,
        first_segment_bytes: 16 << 10,
        syncs_per_watermark: 1,
    }
}

/// Creates a member's initial files: a snapshot of `state` and a log that follows it.
pub(super) fn init(
    disk: &MemDisk,
    seed: u64,
    state: &State,
    membership: RaftMembership,
) -> Result<(), String> {
    let body = state_bytes::encode(state);
    let mark = RaftLogPosition { index: state.applied, term: state.term };
    let meta = SnapshotMeta { position: mark, membership };
    let rng = Box::new(SeededRng::new(seed));
    bootstrap(disk.clone(), log_settings(), rng, meta, &body).map_err(|error| format!("{error:?}"))
}
