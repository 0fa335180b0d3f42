//! The background loops of every node: publishing, retention, certificates, membership, replication
//! of outputs and images, events, feeds and health.

pub mod certificates;
pub mod disk_space;
pub mod events;
pub mod feeds;
mod hand_edit;
pub mod health;
pub mod images;
mod leadership_events;
pub mod members;
pub mod node_notices;
pub mod observations;
pub mod outputs;
pub mod publish;
pub mod retention;
