//! Explains why raft halted this node and how to recover.

use tiebeam_replica::raft_node::RaftHaltReason;

const JOIN_AGAIN: &str = "\
    remove this node with node_remove and join it again (\"Use the same machine again\" in \
    operating.md)";

/// The reason for a halt, as it is logged and sent to the other members.
pub fn halt_message(halt: RaftHaltReason) -> String {
    match halt {
        RaftHaltReason::PersistFailed => "its log cannot be written".to_owned(),
        RaftHaltReason::LogLost { acknowledged, last } => format!(
            "its log ends at entry {last}, but it had confirmed entry {acknowledged} to the \
                master. Its data directory was put back to an earlier state, as by the \
                snapshot of a virtual machine. To go on, {JOIN_AGAIN}"
        ),
        RaftHaltReason::LogsDiffer { index } => format!(
            "the logs differ: the master has another entry {index} than the one that is committed \
                here. Another voter's data directory was put back to an earlier state, and \
                the cluster went on without changes that this node has. Keep a copy of this \
                data directory: config/cluster.yaml and jobs/ show those changes. Then \
                {JOIN_AGAIN}"
        ),
    }
}
