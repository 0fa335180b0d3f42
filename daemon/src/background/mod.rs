//! What a node does unasked: it publishes the configuration (`publish`), keeps the history within
//! its bound (`retention`), renews certificates, does what it owes its members, copies outputs of
//! commands, tells of itself and of what it saw (`notices`, `events`, `tell`) and knows how it is
//! (`health`).

pub mod certificates;
pub mod disk_space;
pub mod events;
pub mod feeds;
mod hand_edit;
pub mod health;
pub mod images;
mod leadership_events;
pub mod members;
pub mod notices;
pub mod observations;
pub mod outputs;
pub mod publish;
pub mod retention;
