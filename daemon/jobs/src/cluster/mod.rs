//! Jobs that inspect the cluster and change its membership. `membership_checks` decides which nodes
//! may leave the raft group.

pub mod cluster_info;
pub mod freezes;
mod frozen_layers;
#[cfg(feature = "next-level")]
pub mod level_probe;
pub mod master_change;
mod membership_checks;
pub mod node_add;
pub mod node_demote;
pub mod node_info;
pub mod node_label;
pub mod node_list;
pub mod node_modify;
pub mod node_promote;
pub mod node_remove;
pub mod node_restart;
pub mod node_resume;
pub mod node_state;
pub mod node_suspend;
pub mod node_token;
pub mod node_wait_offline;
pub mod node_wait_ready;
