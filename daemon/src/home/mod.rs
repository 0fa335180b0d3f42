//! The node's own folder and machine: who it is, its keys, settings, clock and room on the disk.

pub mod ca;
pub mod certificate;
pub mod clock;
pub mod disk;
pub mod hygiene;
pub mod identity;
pub mod keys;
pub mod last_run;
pub mod logging;
pub mod machine;
pub mod node_chain;
pub mod notices;
pub mod reserve;
pub mod restart;
pub mod secret;
pub mod settings;
pub mod space;
