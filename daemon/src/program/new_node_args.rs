//! The arguments that `init`, `join` and `restore` share.
//!
//! This module only declares the arguments. Each command validates and uses them.

use std::net::SocketAddr;
use std::path::PathBuf;

/// The arguments that every node is made with.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeSetupCliArgs {
    /// The data directory, which must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// The node's id, 1 to 65535
    #[arg(long)]
    pub node_id: u32,
    /// The node's name
    #[arg(long)]
    pub name: String,
    /// Address and port to listen on
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: SocketAddr,
    /// Address announced to clients and other nodes (default: --listen)
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
}
