//! The Rust client for Tiebeam. It connects to any node of a cluster, follows redirects to the
//! master, and never runs a job twice.
//!
//! ```no_run
//! # async fn demo() -> Result<(), tiebeam::Error> {
//! use tiebeam::Client;
//!
//! let client = Client::builder()
//!     .url("https://10.10.10.11:20003")
//!     .url("https://10.10.10.12:20003")
//!     .ca_file("/etc/tiebeam/ca.pem")
//!     .user("admin")
//!     .password_file("/etc/tiebeam/admin.password")
//!     .build()?;
//! # Ok(())
//! # }
//! ```
//!
//! # Run a job
//!
//! [`Client::run`] waits for the job, and returns an error unless it ends ok.
//!
//! ```no_run
//! # use {serde_json::json, std::time::Duration, tiebeam::StartOptions};
//! # async fn demo(client: tiebeam::Client) -> Result<(), tiebeam::Error> {
//! let params = json!({"path": "app/web/port", "value": 8080});
//! let change = client.run("config_set", params, &StartOptions::default()).await?;
//! println!("job {} made revision {:?}", change.result_jobid, change.result_revision);
//! # Ok(())
//! # }
//! ```
//!
//! # Watch a value
//!
//! A watch gives the present value, and then each different one. For the events of jobs, see
//! [`Client::events`] and [`EventStream::into_stream`].
//!
//! ```no_run
//! # use {serde_json::json, std::time::Duration, tiebeam::StartOptions};
//! # async fn demo(client: tiebeam::Client) -> Result<(), tiebeam::Error> {
//! let mut port = client.watch::<u16>("app/web/port");
//! assert_eq!(port.next().await?, 8080);
//! client.config_set("app/web/port", 8443, &StartOptions::default()).await?;
//! assert_eq!(port.next().await?, 8443);
//! # Ok(())
//! # }
//! ```
//!
//! # Hold a lock
//!
//! ```no_run
//! # async fn report(_fence: u64) {}
//! # async fn demo(client: tiebeam::Client) -> Result<(), tiebeam::Error> {
//! let lock = client.lock("report", &tiebeam::LockOptions::default()).await?;
//! tokio::select! {
//!     () = report(lock.fence()) => {}
//!     () = lock.lost() => eprintln!("the lock is lost"),
//! }
//! lock.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Retry
//!
//! The client retries for 30 seconds by itself. To go on for longer, or after your program's
//! restart, give a request id. The same id never makes a second job.
//!
//! ```no_run
//! # use {serde_json::json, std::time::Duration, tiebeam::StartOptions};
//! # async fn demo(client: tiebeam::Client) -> Result<(), tiebeam::Error> {
//! let options = StartOptions { request_id: Some("deploy-4711".into()), ..Default::default() };
//! let params = json!({"path": "app/web/release", "value": 4711});
//! let job = loop {
//!     match client.start("config_set", params.clone(), &options).await {
//!         Err(error) if error.retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
//!         answer => break answer?,
//!     }
//! };
//! assert_eq!(client.start("config_set", params, &options).await?, job);
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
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
mod connection_pools;
mod connection_target;
mod credentials;
mod dns_resolver;
mod error;
mod event_stream;
mod exec_result;
mod file_transfer;
mod follow_values;
mod fresh_code;
mod history_export;
mod history_pages;
mod http_transport;
mod job_description;
mod job_search;
mod json_rpc;
mod known_nodes;
mod lock;
mod master_probe;
mod node_address;
mod private_file;
mod request_id;
mod rpc_caller;
mod secret;
mod start_options;
mod tcp_keepalive;
mod tls_config;
mod tls_connector;
mod values;
mod values_cache;

pub use async_client::{Cancelled, Client, Health, Login, OutputPiece};
pub use builder::ClientBuilder;
pub use config_values::Watch;
pub use error::Error;
pub use event_stream::{Event, EventFilter, EventStream, JobsFilter};
pub use exec_result::ExecResult;
pub use file_transfer::Destination;
pub use follow_values::{FollowOptions, ValueStream};
pub use history_export::{ExportPage, HistoryCounts};
pub use history_pages::{HistoryPage, HistoryPages};
pub use job_description::{JobDescription, Parameter};
pub use job_search::{JobFilter, JobSummary};
pub use lock::{Lock, LockOptions};
pub use secret::Secret;
pub use start_options::StartOptions;
pub use tiebeam_proto::{ErrorCode, FailureCause, Kind, Outcome, ResultObject, RpcError, Stage};
pub use values::{ValueEntry, Values};
