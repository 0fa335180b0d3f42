//! The background loops of every node: publishing, retention, certificates, membership, replication
//! of outputs, events and health.

pub mod certificates;
pub mod cluster_event_detection;
pub mod cluster_yaml;
mod cluster_yaml_edit_diff;
mod cluster_yaml_text;
pub mod disk_space_monitor;
pub mod health;
pub mod history_checkpoints;
pub mod history_retention;
pub mod isolation;
mod leadership_events;
pub mod membership;
pub mod node_anomaly_notices;
pub mod observed_event_sender;
pub mod output_replication;
mod problem_events;
