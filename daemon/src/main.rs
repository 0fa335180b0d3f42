//! The program `tiebeamd`: reads its arguments and calls the library.
//!
//! Four helper processes run from the same executable: the shim that supervises a command, the
//! renderer of file templates, the device probe and the database agent. `main` checks for their
//! subcommands first, because the helpers read no settings and the shim must not start threads.

use clap::{CommandFactory, Parser, Subcommand};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use tiebeam_proto::report;
use tiebeamd::local::secret_wrapper::Secret;
use tiebeamd::local::self_restart;
use tiebeamd::program::daemon_run_error::DaemonRunError;
use tiebeamd::program::dev::DevClusterOptions;
use tiebeamd::program::init::ClusterInitOptions;
use tiebeamd::program::join::join_command::{self, JoinOptions};
use tiebeamd::program::new_node_args::NodeSetupCliArgs;
use tiebeamd::program::{dev, init, offline_commands, run};

/// Under load, the system allocator takes a third of the daemon's CPU time. mimalloc halves that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Tiebeam's daemon: one replicated, revisioned configuration, one job pipeline, one history.
#[derive(Parser)]
#[command(name = "tiebeamd", version, max_term_width = 100)]
struct DaemonArguments {
    #[command(subcommand)]
    command: DaemonSubcommand,
}

#[derive(Subcommand)]
enum DaemonSubcommand {
    /// Create a one-node cluster in an empty data directory
    Init {
        #[command(flatten)]
        node: NodeSetupCliArgs,
        /// The cluster's name
        #[arg(long)]
        cluster: String,
        /// File whose first line is the password of admin (default: generated and shown once)
        #[arg(long, value_name = "FILE")]
        admin_password_file: Option<PathBuf>,
    },
    /// Serve in the foreground
    Run {
        /// The data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// A setting, e.g. --set rpc.hosts=db.example.com; overrides the file and environment
        #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_key_value)]
        settings: Vec<(String, String)>,
    },
    /// Join this machine to an existing cluster
    Join(JoinArguments),
    /// Bring up a real cluster on loopback, in one terminal
    Dev {
        /// The number of nodes (default: 3, or those already in the directory)
        #[arg(long)]
        nodes: Option<u32>,
        /// Directory for the nodes' data and dev.json (default: a temporary one)
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        /// Where the first node listens
        #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.11:20003")]
        listen: SocketAddr,
        /// Run this with TIEBEAM_* set, stop the cluster, and exit with its status
        #[arg(long, value_name = "CMD")]
        exec: Option<String>,
        /// Read the console's files from this directory, so that a change needs only a reload
        #[arg(long, value_name = "DIR")]
        console: Option<PathBuf>,
        /// Add some history, twelve simulated machines (needs python3) and a database (PostgreSQL)
        #[arg(long)]
        demo: bool,
        /// Add a PostgreSQL database of this name on all nodes; --exec gets TIEBEAM_DATABASE
        #[arg(long, value_name = "NAME")]
        database: Option<String>,
        /// Do not print the cluster's addresses and files
        #[arg(long, requires = "exec")]
        quiet: bool,
    },
    /// Verify log, snapshots, history and chain of a stopped node
    Check(offline_commands::DataDirCheckArguments),
    /// Check a settings file before it replaces tiebeamd.yaml
    CheckSettings {
        /// The new file
        file: PathBuf,
    },
    /// Print the history of a stopped node as a support bundle
    Export(offline_commands::HistoryExportArguments),
    /// Back up the state and history of a running or stopped node to one file
    Backup(offline_commands::NodeBackupArgs),
    /// Create a new one-node cluster from a backup; other nodes join it afterwards
    Restore(offline_commands::ClusterRestoreArgs),
    /// Recover a cluster that cannot recover by itself; the node must be stopped
    Recover(offline_commands::RecoverArguments),
    /// Print a completion script for a shell
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command into a directory
    #[command(hide = true)]
    ManPages { folder: PathBuf },
}

/// The arguments of `join`.
#[derive(clap::Args)]
struct JoinArguments {
    #[command(flatten)]
    node: NodeSetupCliArgs,
    /// Any node of the cluster
    #[arg(long, value_name = "HOST:PORT")]
    master: String,
    /// The token from node_token; - reads it from standard input
    #[arg(long, required_unless_present = "token_file", conflicts_with = "token_file")]
    token: Option<String>,
    /// File whose first line is the token
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn main() -> ExitCode {
    match std::env::args_os().nth(1).as_ref().and_then(|word| word.to_str()) {
        Some(tiebeamd_host::SHIM_ARGUMENT) => return tiebeamd_host::shim_main(),
        Some(tiebeam_render::SUBCOMMAND) => {
            return tiebeam_render::main();
        }
        Some(tiebeamd_probe::SUBCOMMAND) => {
            return tiebeamd_host::launch_probe(tiebeamd_probe::main);
        }
        Some(tiebeamd_postgres::SUBCOMMAND) => return tiebeamd_postgres::main(),
        _ => {}
    }
    let arguments = DaemonArguments::parse();
    if matches!(arguments.command, DaemonSubcommand::Run { .. }) {
        reexec_with_zero_purge_delay();
    }
    if rustls::crypto::ring::default_provider().install_default().is_err() {
        eprintln!("tiebeamd: another cryptography provider is installed already");
        return ExitCode::FAILURE;
    }
    match arguments.command {
        DaemonSubcommand::Init { node, cluster, admin_password_file } => {
            let NodeSetupCliArgs { data, node_id, name, listen, advertise } = node;
            let options = ClusterInitOptions {
                data,
                node_id,
                name,
                listen,
                advertise,
                cluster,
                admin_password_file,
            };
            run_init(&options)
        }
        DaemonSubcommand::Join(args) => run_join(args),
        DaemonSubcommand::Run { data, settings } => {
            daemon_exit_code(run::run_daemon(&data, &settings))
        }
        DaemonSubcommand::Dev { nodes, data, listen, exec, console, demo, database, quiet } => {
            let options =
                DevClusterOptions { nodes, data, listen, exec, console, demo, database, quiet };
            dev::run_dev_cluster(&options).unwrap_or_else(|error| report_failure(&error))
        }
        DaemonSubcommand::Check(args) => offline_commands::check_main(&args),
        DaemonSubcommand::CheckSettings { file } => offline_commands::check_settings_main(&file),
        DaemonSubcommand::Export(args) => offline_commands::export_main(&args),
        DaemonSubcommand::Backup(args) => offline_commands::backup_main(args),
        DaemonSubcommand::Restore(args) => offline_commands::restore_main(args),
        DaemonSubcommand::Recover(args) => offline_commands::recover_main(args),
        DaemonSubcommand::Completion { shell } => {
            clap_complete::generate(
                shell,
                &mut DaemonArguments::command(),
                "tiebeamd",
                &mut std::io::stdout(),
            );
            ExitCode::SUCCESS
        }
        DaemonSubcommand::ManPages { folder } => {
            clap_mangen::generate_to(DaemonArguments::command(), folder)
                .map_or_else(|error| report_failure(&error), |()| ExitCode::SUCCESS)
        }
    }
}

/// Re-executes the daemon once with `MIMALLOC_PURGE_DELAY=0`, which makes mimalloc return freed
/// memory to the OS at once. The exec is needed because mimalloc reads the variable only at process
/// start. The setting saves memory on an idle node.
fn reexec_with_zero_purge_delay() {
    use std::os::unix::process::CommandExt;
    const DELAY: &str = "MIMALLOC_PURGE_DELAY";
    if std::env::var_os(DELAY).is_some() {
        return;
    }
    let Ok(program) = std::env::current_exe() else { return };
    let mut args = std::env::args_os();
    let mut command = std::process::Command::new(program);
    if let Some(own_name) = args.next() {
        command.arg0(own_name);
    }
    // If the exec fails, the process continues with the allocator's default.
    let _ = command.args(args).env(DELAY, "0").exec();
}

fn run_init(options: &ClusterInitOptions) -> ExitCode {
    if let Err(error) = tiebeamd::local::hardening::harden_process() {
        return report_failure(&error);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let made = runtime.map(|runtime| runtime.block_on(init::init_cluster(options)));
    match made {
        Ok(Ok(made)) => {
            println!("cluster {} is made in {}", options.cluster, options.data.display());
            println!("CA certificate: {}", made.ca_file.display());
            match made.password {
                Some(password) => {
                    println!("user: admin\npassword: {} (shown this once)", password.expose());
                }
                None => println!("user: admin"),
            }
            print_start_instructions(&options.data);
            ExitCode::SUCCESS
        }
        Ok(Err(error)) => report_failure(&error),
        Err(error) => report_failure(&error),
    }
}

fn run_join(args: JoinArguments) -> ExitCode {
    if let Err(error) = tiebeamd::local::hardening::harden_process() {
        return report_failure(&error);
    }
    let token = match read_join_token(args.token, args.token_file) {
        Ok(token) => token,
        Err(error) => return report_failure(&error),
    };
    let NodeSetupCliArgs { data, node_id, name, listen, advertise } = args.node;
    let options =
        JoinOptions { data, node_id, name, listen, advertise, master: args.master, token };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map(|runtime| runtime.block_on(join_command::join_cluster(&options))) {
        Ok(Ok(joined)) => {
            println!("node {} is a member of cluster {}", joined.node_id, joined.cluster);
            print_start_instructions(&options.data);
            ExitCode::SUCCESS
        }
        Ok(Err(error)) => report_failure(&error),
        Err(error) => report_failure(&error),
    }
}

/// Reads the join token from the file, the argument or standard input.
fn read_join_token(
    given: Option<String>,
    file: Option<PathBuf>,
) -> std::io::Result<Secret<String>> {
    let text = match (given.as_deref(), file) {
        (_, Some(file)) => Secret::read(&file).map_err(|error| {
            std::io::Error::new(error.kind(), format!("cannot read {}: {error}", file.display()))
        })?,
        (Some("-") | None, None) => {
            let mut line = String::new();
            std::io::stdin().read_line(&mut line)?;
            Secret::new(line)
        }
        (Some(text), None) => {
            eprintln!(
                "tiebeamd: everyone on this machine can read the token among the arguments; \
                 --token - and --token-file keep it to you"
            );
            Secret::new(text.to_owned())
        }
    };
    Ok(Secret::new(text.expose().lines().next().unwrap_or_default().to_owned()))
}

fn daemon_exit_code(result: Result<(), DaemonRunError>) -> ExitCode {
    match result {
        Ok(()) if self_restart::is_restart_requested() => ExitCode::from(self_restart::EXIT_STATUS),
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_failure(&error),
    }
}

fn report_failure(error: &dyn std::error::Error) -> ExitCode {
    tiebeamd::local::logging::report_fatal(&report::chain(error));
    ExitCode::FAILURE
}

/// Prints how to start the node. It is not started here, because scripts also create nodes on
/// machines without systemd.
fn print_start_instructions(data: &std::path::Path) {
    println!("next: tiebeamd run --data {}", data.display());
    if data == std::path::Path::new("/var/lib/tiebeam") {
        let unit =
            if rustix::process::geteuid().is_root() { "tiebeamd" } else { "tiebeamd-unprivileged" };
        eprintln!("or, as a service: systemctl enable --now {unit}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_that_cannot_be_read_is_named() {
        let error =
            read_join_token(None, Some(PathBuf::from("/nowhere/token"))).err().expect("no file");
        assert!(error.to_string().contains("/nowhere/token"), "{error}");
    }
}
