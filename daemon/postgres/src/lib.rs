//! `tiebeamd postgres`: the only code that touches PostgreSQL and its directories.
//!
//! In the mode [`AGENT`], the process supervises one PostgreSQL instance, and the state machine in
//! the crate `tiebeam_databases` decides its actions. In the mode [`REQUEST`], it performs one
//! operation for a job, such as a backup, and exits. It is a separate process because it runs as
//! the database's system user, and because it must outlive the daemon. It has no access to the
//! replicated state or the cluster key. Errors are returned as text for the operator.

mod access_files;
mod agent;
mod agent_stdio;
mod backup;
mod backup_listing;
mod control_file;
mod copy_from_primary;
mod crash_recovery;
mod database_admin_operations;
mod database_os_user;
mod disk_monitor;
mod import;
mod initial_data_directory;
mod instance_directory;
mod major_upgrade;
mod parameter_checks;
mod pgbackrest;
pub mod programs;
mod psql_session;
mod restore;
mod server_config;
mod server_log;
mod server_process;
mod software_checks;
mod space_guard;
mod superuser_role;
mod tablespaces;
mod temporary_files;
mod timeline_files;
mod tls_check;
mod upgrade_catalogs;
mod wal_archiver;
mod wal_files;

pub use disk_monitor::file_system_id;

// These parsers are public for the mutation test.
pub use backup_listing::{PgBackRestStanzaInfo, parse_backup};
pub use control_file::PostgresControlFile;
pub use pgbackrest::parse_last_error;
pub use psql_session::{PsqlSessionKind, parse_poll_row, parse_standby_name};
pub use server_log::login_refusal;
pub use wal_archiver::timeline_end_positions;

use serde::{Deserialize, Serialize};
use std::path::Path;
use std::process::ExitCode;
use tiebeam_databases::backup_upgrade_node_requests::BackupRepositoryConnection;
use tiebeam_databases::node_requests::{DatabaseNodeSettings, NodeRequest, WARNING_PREFIX};

/// The first argument of `tiebeamd` that selects this program.
pub const SUBCOMMAND: &str = "postgres";
pub const AGENT: &str = "agent";
pub const REQUEST: &str = "request";

/// The JSON that the daemon writes to this process's standard input in the mode [`REQUEST`].
#[derive(Serialize, Deserialize)]
pub struct PostgresHelperProcessRequest {
    pub settings: DatabaseNodeSettings,
    /// The address on which the node's instances listen.
    pub listen: std::net::IpAddr,
    pub request: NodeRequest,
    /// The backup store (remote volume) to use, if the request needs one.
    #[serde(default)]
    pub store: Option<BackupRepositoryConnection>,
    /// The user and password for an import's source.
    #[serde(default)]
    pub login: Option<(String, String)>,
}

/// Returns a closure that describes a failed operation on a path.
fn format_path_error<E: std::error::Error>(verb: &str, path: &Path) -> impl FnOnce(E) -> String {
    move |error| {
        format!("cannot {verb} {}: {}", path.display(), tiebeam_proto::report::chain(&error))
    }
}

/// Prints a line that becomes a warning of the job that sent this request.
fn warn(text: &str) {
    eprintln!("{WARNING_PREFIX}{}", text.replace(char::is_control, " "));
}

pub fn main() -> ExitCode {
    // Start a new process group, so that a later agent can kill this process together with its
    // children. The call fails harmlessly if the process is already a group leader.
    let _ = nix::unistd::setsid();
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    let _ = nix::sys::prctl::set_dumpable(false);
    let _ = std::env::set_current_dir("/");
    let result = match std::env::args().nth(2).as_deref() {
        Some(AGENT) => agent::run_agent(),
        Some(REQUEST) => database_admin_operations::run_request(),
        _ => Err("only the daemon starts this program".to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
