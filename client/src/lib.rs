//! The Rust client for Tiebeam. It connects to any node of a cluster, follows redirects to the
//! master, and never runs a job twice.
//!
//! ```no_run
//! # async fn demo() -> Result<(), tiebeam::Error> {
//! use serde_json::json;
//! use tiebeam::{Client, StartOptions};
//!
//! let client = Client::builder()
//!     .url("https://10.10.10.11:20003")
//!     .url("https://10.10.10.12:20003")
//!     .ca_file("/etc/tiebeam/ca.pem")
//!     .user("admin")
//!     .password_file("/etc/tiebeam/admin.password")
//!     .build()?;
//! let params = json!({"username": "alice", "userid": 1001, "group": "exausers"});
//! let result = client.run("user_create", params, &StartOptions::default()).await?;
//! println!("revision {:?}", result.result_revision);
//! # Ok(())
//! # }
//! ```
//!
//! The client guarantees the following:
//!
//! * **TLS.** Only certificates that chain to the given CA file are accepted; the system's roots
//!   are never consulted. That holds for the target of a redirect too, so credentials are never
//!   sent to an address outside the cluster.
//! * **Master.** A redirect is followed by sending the same POST again. While there is no master,
//!   or a member cannot be reached, the other members are asked until
//!   [`ClientBuilder::retry_for`] is over.
//! * **Once.** Every start carries a `request_id` (UUIDv7). A start that may have arrived is only
//!   ever sent again with the same one, so the cluster runs it at most once.
//! * **Errors** are typed ([`Error`]); [`Error::retryable`] says whether the same call may succeed
//!   later, [`Error::hint`] the way out.
//!
//! [`blocking::Client`] offers the same API without `async`. The command line `tiebeam` is built
//! from the module `cli`, which is public only for its tests.

#![warn(missing_docs)]

pub mod blocking;
#[cfg(feature = "cli")]
pub mod cli;
pub mod verify;

mod async_client;
mod builder;
mod cluster_clock;
mod config_reveal_and_watch;
mod config_values;
mod connection_target;
mod dns_resolver;
mod error;
mod event_stream;
mod file_transfer;
mod history_export;
mod history_pages;
mod http_transport;
mod job_description;
mod job_search;
mod known_nodes;
mod node_address;
mod request_id;
mod rpc_caller;
mod secret;
mod start_options;
mod tcp_keepalive;
mod tls_config;
mod tls_connector;

pub use async_client::{Cancelled, Client, Health, Login, OutputPiece};
pub use builder::ClientBuilder;
pub use config_values::Watch;
pub use error::Error;
pub use event_stream::{Event, EventFilter, EventStream, JobsFilter};
pub use history_export::{ExportPage, HistoryCounts};
pub use history_pages::{HistoryPage, HistoryPages};
pub use job_description::{JobDescription, Parameter};
pub use job_search::{JobFilter, JobSummary};
pub use secret::Secret;
pub use start_options::StartOptions;
pub use tiebeam_proto::{ErrorCode, Kind, Outcome, ResultObject, RpcError, Stage};
