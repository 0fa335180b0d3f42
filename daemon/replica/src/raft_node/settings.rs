//! The limits and timeouts of a raft node, each with the reason for its value.
//!
//! The daemon provides the values. This module translates them for raft, and reads no file.

/// Limits and timing of a node. Times are in ticks.
#[derive(Debug, Clone)]
pub struct RaftNodeSettings {
    /// This node's raft id. A node that has lost its log never gets the same id again.
    pub raft_id: u64,
    /// Minimum number of ticks without a leader before an election.
    pub election_tick: usize,
    /// The jitter, in ticks, that is added to this node's first election timeout. It should differ
    /// between nodes, to avoid split votes. The jitter for later elections is derived from the
    /// random number `run_nonce`.
    pub election_extra: usize,
    /// Ticks between heartbeats.
    pub heartbeat_tick: usize,
    /// Ticks after which a pending log write counts as a disk stall. The default equals the
    /// election timeout, so the outage from a stalled disk is as short as the outage from a dead
    /// node.
    pub stall_ticks: u64,
    /// A random number per process run. It makes the node ignore read responses from an earlier
    /// run, and seeds the election timeouts.
    pub run_nonce: u64,
    /// Maximum payload of an append message. With the default of 1 MiB, a lost message is cheap to
    /// resend.
    pub message_bytes_max: u64,
    /// Maximum number of append messages in flight to one peer.
    pub inflight_max: usize,
    /// Maximum bytes of uncommitted payloads, above which proposals are rejected. The default of 64
    /// MiB limits the backlog to about one second of writing on a slow disk.
    pub uncommitted_bytes_max: u64,
    /// Maximum payload bytes released for apply at once, so that ticks can run in between.
    pub committed_bytes_max: u64,
    /// Maximum payload of one entry. The default of 32 MiB holds a change of every value in a full
    /// configuration, whose writes and diff repeat each path.
    pub entry_bytes_max: usize,
    /// Maximum number of pending reads.
    pub reads_max: usize,
}

impl RaftNodeSettings {
    /// The default settings: ticks of 100 ms, and elections after 1 to 2 s. The random `seed`
    /// determines the node's first election timeout and its run nonce.
    pub fn new(raft_id: u64, seed: u64) -> Self {
        RaftNodeSettings {
            raft_id,
            election_tick: 10,
            election_extra: (seed % 10) as usize,
            heartbeat_tick: 2,
            stall_ticks: 10,
            run_nonce: seed,
            message_bytes_max: 1 << 20,
            inflight_max: 256,
            uncommitted_bytes_max: 64 << 20,
            committed_bytes_max: 4 << 20,
            entry_bytes_max: 32 << 20,
            reads_max: 10_000,
        }
    }

    /// The election timeout in ticks for a node that has started `elections` elections so far.
    pub(super) fn election_timeout_ticks(&self, elections: u64) -> usize {
        let extra = match elections {
            0 => self.election_extra,
            _ => {
                (splitmix64(self.run_nonce ^ elections) % self.election_jitter_ticks() as u64)
                    as usize
            }
        };
        self.election_tick + extra
    }

    /// The width, in ticks, of the range from which the election timeout is drawn. The range is
    /// just wide enough that two nodes rarely draw the same timeout, because a longer timeout means
    /// more time without a leader.
    fn election_jitter_ticks(&self) -> usize {
        self.election_tick.div_ceil(2)
    }

    /// An upper bound for [`RaftNodeSettings::election_timeout_ticks`].
    pub(super) fn election_ticks_max(&self) -> usize {
        self.election_tick + self.election_extra.max(self.election_jitter_ticks())
    }

    pub(super) fn to_raft_config(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.raft_id,
            election_tick: self.election_tick,
            heartbeat_tick: self.heartbeat_tick,
            min_election_tick: self.election_tick,
            max_election_tick: self.election_ticks_max() + 1,
            applied,
            max_size_per_msg: self.message_bytes_max,
            max_inflight_msgs: self.inflight_max,
            max_uncommitted_size: self.uncommitted_bytes_max.max(self.message_bytes_max),
            max_committed_size_per_ready: self.committed_bytes_max,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            // Do not broadcast each new commit index. Followers get it with the next appended
            // entries, or through the `SendCommit` input.
            skip_bcast_commit: true,
            read_only_option: raft::ReadOnlyOption::Safe,
            ..raft::Config::default()
        }
    }
}

/// Hashes a number with SplitMix64.
fn splitmix64(number: u64) -> u64 {
    let mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[derive(Debug, thiserror::Error)]
pub enum RaftNodeError {
    /// The log begins after the snapshot's index, or ends before it.
    #[error("the log from {floor} to {last} does not fit the snapshot at {snapshot}")]
    LogDoesNotFit {
        /// Index before the log's first entry.
        floor: u64,
        /// The log's last index.
        last: u64,
        /// The snapshot's index.
        snapshot: u64,
    },
    /// Raft refuses the settings or the recovered state.
    #[error("raft refuses to start")]
    Raft(#[source] raft::Error),
}
