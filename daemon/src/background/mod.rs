//! The background loops of every node: publishing, retention, certificates, membership, replication
//! of outputs and files, events, feeds and health.

pub mod certificates;
pub mod cluster_event_detection;
pub mod cluster_yaml;
mod cluster_yaml_edit_diff;
pub mod disk_space_monitor;
pub mod file_replication;
pub mod health;
pub mod history_checkpoints;
pub mod history_retention;
mod leadership_events;
pub mod managed_file_drift;
pub mod membership;
pub mod node_anomaly_notices;
pub mod notification_feeds;
pub mod observed_event_sender;
pub mod output_replication;
pub mod postgres_agent_supervisor;
