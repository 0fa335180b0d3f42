//! `tiebeamd dev`: runs a real cluster of child processes on loopback, in one terminal. It stops
//! the processes that it started, by process id.
//!
//! Like an operator, the command creates the first node with `init` and the others with a token and
//! `join`. `node_process` manages the processes, and `admin_client` runs the setup jobs.

mod admin_client;
mod database;
mod demo;
mod node_process;
mod settings_sections;
mod simulator;

use crate::local::node_identity::{self, NodeIdentity};
use crate::local::{ca, keys};
use admin_client::{DevAdminCallError, DevClusterAdminClient};
use demo::DevDemoEnvironment;
use nix::sys::signal::Signal;
use node_process::{DevClusterNodeProcess, DevClusterStopSignals};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

/// The first node's id. The other nodes get consecutive ids.
const FIRST_ID: u32 = 11;
/// The default number of nodes in a new cluster.
const DEFAULT_NODES: u32 = 3;
/// The maximum number of nodes, which is the limit on voters.
const NODES_MAX: u32 = 7;
/// Seconds until all nodes must be ready.
const READY_S: u32 = 60;
const DEMO_DATABASE: &str = "shop";

#[derive(Clone, Debug)]
pub struct DevClusterOptions {
    /// The number of nodes. Defaults to the number of existing nodes, or three for a new cluster.
    pub nodes: Option<u32>,
    /// The data directory. The default is a temporary one.
    pub data: Option<PathBuf>,
    /// The first node's address. The others get the following addresses with the same port.
    pub listen: SocketAddr,
    /// A command to run once the cluster is up.
    pub exec: Option<String>,
    /// A directory with the web console's files, served instead of the embedded files.
    pub console: Option<PathBuf>,
    /// Whether to add simulated machines and some history.
    pub demo: bool,
    /// The name of a database to create on all nodes.
    pub database: Option<String>,
    /// Whether to suppress the startup messages, so that only the output of the `exec` command is
    /// printed.
    pub quiet: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum DevClusterError {
    /// Too many nodes, or none.
    #[error("--nodes must be from 1 to {NODES_MAX}")]
    Nodes,
    /// The `--listen` address is not followed by enough consecutive addresses for the other nodes.
    #[error("--listen {0}: the nodes behind it need the addresses that follow")]
    Addresses(SocketAddr),
    /// An I/O operation on a file or child process failed. The string describes the operation.
    #[error("cannot {0}")]
    Io(String, #[source] std::io::Error),
    /// A file could not be written.
    #[error("a file cannot be written")]
    Write(#[source] tiebeamd_store::durable_file::DurableFileWriteError),
    /// A password cannot be made.
    #[error("a password cannot be made")]
    Password(#[source] keys::KeyManagementError),
    /// A node's folder has no identity that can be read.
    #[error("a node's directory cannot be used")]
    Identity(#[source] node_identity::NodeIdentityFileError),
    /// The first node could not be made.
    #[error("tiebeamd init failed")]
    Init,
    /// A node could not join.
    #[error("tiebeamd join failed for node {0}")]
    Join(u32),
    /// Another `dev` or the user has already started this node.
    #[error("a node runs already on {}: stop it first, or take another --data", .0.display())]
    AlreadyRunning(PathBuf),
    /// The node did not become ready. The path is that of its log.
    #[error("the node did not become ready: see {}", .0.display())]
    NotReady(PathBuf),
    /// A job that the cluster needs could not be run.
    #[error("the cluster cannot be set up")]
    Call(#[source] DevAdminCallError),
    #[error("the demo's machines did not start: {0}. If another demo runs, take another --listen")]
    Simulator(String),
    #[error("{}", tiebeam_databases::node_requests::NOT_INSTALLED)]
    NoPostgres,
    /// A stop signal arrived.
    #[error("stopped before the cluster was up")]
    Stopped,
}

fn io_error(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> DevClusterError {
    let what = what.into();
    move |error| DevClusterError::Io(what, error)
}

/// The cluster's directory. A temporary one is removed on drop.
struct DevClusterFolder {
    path: PathBuf,
    temporary: bool,
}

impl DevClusterFolder {
    /// Keeps the temporary directory if a node did not start, because the error points to the
    /// node's log there.
    fn keep_if_node_failed_to_start(&mut self, error: &DevClusterError) {
        self.temporary &= !matches!(error, DevClusterError::NotReady(_));
    }
}

impl Drop for DevClusterFolder {
    fn drop(&mut self) {
        if self.temporary {
            // Ignore errors, because a directory left in the system's temporary directory is
            // harmless.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// The development cluster's directory and node processes. The nodes are stopped on drop.
struct DevCluster {
    // Dropped before `folder`, so that no node writes to the directory while it is removed.
    nodes: Vec<DevClusterNodeProcess>,
    demo: Option<DevDemoEnvironment>,
    /// The name and connection URI of the database, with its password.
    database: Option<(String, String)>,
    password: PathBuf,
    folder: DevClusterFolder,
    signals: DevClusterStopSignals,
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // Signal all nodes before waiting for any of them. If the nodes were stopped one at a time,
        // each node's shutdown would wait for the other nodes.
        node_process::stop_nodes(&mut self.nodes);
        // PostgreSQL instances keep running after their node's daemon exits, so stop them
        // separately.
        let folder = &self.folder.path;
        let stop = |node: &DevClusterNodeProcess| {
            let id = node.id;
            let data = node.data.clone();
            async move { database::stop_instances(folder, id, &data).await }
        };
        self.signals
            .run_ignoring_signals(futures_util::future::join_all(self.nodes.iter().map(stop)));
    }
}

/// Starts the development cluster, runs the `--exec` command or waits for Ctrl-C, and stops the
/// cluster.
///
/// # Errors
/// See [`DevClusterError`].
pub fn run_dev_cluster(options: &DevClusterOptions) -> Result<ExitCode, DevClusterError> {
    if options.nodes.is_some_and(|nodes| !(1..=NODES_MAX).contains(&nodes)) {
        return Err(DevClusterError::Nodes);
    }
    let signals = DevClusterStopSignals::install()?;
    let folder = create_cluster_dir(options)?;
    let password = folder.path.join("password");
    let mut cluster =
        DevCluster { nodes: Vec::new(), demo: None, database: None, password, folder, signals };
    let has_postgres = || database::is_postgres_installed(&cluster.data_folder(FIRST_ID));
    let wants_database = options.database.is_some() || options.demo;
    let has_postgres = wants_database && has_postgres();
    if options.database.is_some() && !has_postgres {
        return Err(DevClusterError::NoPostgres);
    }
    if std::io::stderr().is_terminal() && !options.quiet {
        eprintln!("starting a cluster in {}", cluster.folder.path.display());
    }
    if options.demo {
        let first_node = options.listen.ip();
        cluster.demo = Some(DevDemoEnvironment::start(
            &cluster.folder.path,
            first_node,
            &mut cluster.signals,
        )?);
    }
    cluster
        .start_all_nodes(options)
        .inspect_err(|error| cluster.folder.keep_if_node_failed_to_start(error))?;
    if let Some(name) = &options.database {
        cluster.add_database(name)?;
    } else if has_postgres {
        // Continue if the demo's database cannot be created, for example on a nearly full disk. The
        // rest of the demo works without it.
        match cluster.add_database(DEMO_DATABASE) {
            Err(DevClusterError::Call(error)) => println!("demo: there is no database: {error}"),
            result => result?,
        }
    }
    if let Some(demo) = &cluster.demo {
        let client = cluster.admin_client()?;
        cluster.signals.run_unless_stopped(demo.create_sample_data(&client))??;
    }
    let json_file = cluster.write_dev_json()?;
    if !options.quiet {
        cluster.print_usage_hints(options, &json_file);
    }
    match &options.exec {
        Some(command) => cluster.run_user_command(command, &json_file),
        None => node_process::wait_for_shutdown(&mut cluster.nodes, &mut cluster.signals),
    }
}

fn create_cluster_dir(options: &DevClusterOptions) -> Result<DevClusterFolder, DevClusterError> {
    let (path, temporary) = match &options.data {
        Some(path) => (path.clone(), false),
        None => {
            // A random name cannot collide with the directory of an earlier cluster or another
            // user.
            let suffix =
                keys::cluster_key::random_bytes::<8>().map_err(DevClusterError::Password)?;
            let name = format!("tiebeam-dev-{}", tiebeam_proto::canonical::hex(&suffix));
            (std::env::temp_dir().join(name), true)
        }
    };
    tiebeamd_store::durable_file::ensure_dir(&path, 0o700).map_err(DevClusterError::Write)?;
    let path = std::path::absolute(&path).map_err(io_error("find the directory"))?;
    Ok(DevClusterFolder { path, temporary })
}

/// Returns a node's listen address: the first node's address plus the difference between their ids.
fn node_address(options: &DevClusterOptions, id: u32) -> Result<SocketAddr, DevClusterError> {
    let wrong = || DevClusterError::Addresses(options.listen);
    let offset = id - FIRST_ID;
    match options.listen.ip() {
        _ if offset == 0 => Ok(options.listen),
        IpAddr::V4(first) => {
            let next = Ipv4Addr::from_bits(first.to_bits().checked_add(offset).ok_or_else(wrong)?);
            match first.is_loopback() == next.is_loopback() {
                true => Ok(SocketAddr::from((next, options.listen.port()))),
                false => Err(wrong()),
            }
        }
        IpAddr::V6(_) => Err(wrong()),
    }
}

/// Returns `PATH` with this executable's directory appended, so that a `tiebeam` binary in that
/// directory is found without being installed.
fn path_env_with_executable_dir() -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(executable_folder());
    std::env::join_paths(folders).unwrap_or(path)
}

/// The directory of the current executable, which also contains `tiebeam`.
fn executable_folder() -> Option<PathBuf> {
    Some(std::env::current_exe().ok()?.parent()?.to_owned())
}

impl DevCluster {
    fn data_folder(&self, id: u32) -> PathBuf {
        self.folder.path.join(format!("n{id}"))
    }

    fn node_exists(&self, id: u32) -> bool {
        self.data_folder(id).join(node_identity::FILE).exists()
    }

    /// Starts the existing nodes, creates the missing ones, and waits until all are ready.
    fn start_all_nodes(&mut self, options: &DevClusterOptions) -> Result<(), DevClusterError> {
        let existing: Vec<u32> =
            (FIRST_ID..FIRST_ID + NODES_MAX).filter(|id| self.node_exists(*id)).collect();
        let count = match (options.nodes, existing.len()) {
            (Some(count), _) => count,
            (None, 0) => DEFAULT_NODES,
            (None, _) => 0,
        };
        let is_new = existing.is_empty();
        let ids = if is_new { vec![self.init_first_node(options)?] } else { existing };
        for id in &ids {
            self.start_node(*id, options)?;
        }
        self.wait_until_ready()?;
        let started = self.nodes.len();
        for id in FIRST_ID..FIRST_ID + count {
            if !self.node_exists(id) {
                self.join_node(options, id)?;
                self.start_node(id, options)?;
                self.wait_until_ready()?;
            }
        }
        // If nodes were added, wait until they are promoted to voters. Otherwise avoid any API
        // call, because the user may have changed the existing cluster's admin password or
        // certificates, and the call would fail.
        if self.nodes.len() > started {
            let request = json!({"nids": "all", "timeout": READY_S});
            self.run_job("node_wait_ready", request)?;
        }
        Ok(())
    }

    /// Waits until every started node is ready. The caller must start all existing nodes before it
    /// calls this, because no node becomes ready without a quorum.
    fn wait_until_ready(&mut self) -> Result<(), DevClusterError> {
        self.nodes.iter_mut().try_for_each(|node| node.wait_until_ready(&mut self.signals))
    }

    /// Runs `init` or `join` and returns whether it succeeded. The command is never interrupted,
    /// because a half-created node would block the next start: a stop signal takes effect only
    /// after the command ends, and the terminal's Ctrl-C does not reach the command.
    fn run_setup_command(&mut self, mut command: Command) -> Result<bool, DevClusterError> {
        command.process_group(0).stdout(Stdio::null());
        match self.signals.run_child_process(command, None)? {
            (_, true) => Err(DevClusterError::Stopped),
            (status, false) => Ok(status.success()),
        }
    }

    /// Runs `tiebeamd init` for the first node, after generating the admin password if there is
    /// none.
    fn init_first_node(&mut self, options: &DevClusterOptions) -> Result<u32, DevClusterError> {
        if !self.password.exists() {
            let made =
                keys::cluster_key::random_bytes::<12>().map_err(DevClusterError::Password)?;
            let text = format!("{}\n", tiebeam_proto::canonical::hex(&made));
            tiebeamd_store::durable_file::create_new_file(&self.password, text.as_bytes(), 0o600)
                .map_err(DevClusterError::Write)?;
        }
        let mut init = node_process::tiebeamd_command()?;
        init.args(["init", "--cluster", "dev", "--name", &format!("n{FIRST_ID}")])
            .args(["--node-id", &FIRST_ID.to_string(), "--listen", &options.listen.to_string()])
            .arg("--data")
            .arg(self.data_folder(FIRST_ID))
            .arg("--admin-password-file")
            .arg(&self.password);
        if self.run_setup_command(init)? { Ok(FIRST_ID) } else { Err(DevClusterError::Init) }
    }

    /// Adds a node by requesting a join token from the cluster and running `tiebeamd join`.
    fn join_node(&mut self, options: &DevClusterOptions, id: u32) -> Result<(), DevClusterError> {
        let request = json!({"nid": id, "role": "voter"});
        let made = self.run_job("node_token", request)?;
        let token = made["token"].as_str().unwrap_or_default();
        // The pipe's buffer holds a whole token, so the write does not block.
        let (input, mut output) = std::io::pipe().map_err(io_error("make a pipe"))?;
        writeln!(output, "{token}").map_err(io_error("hand the token over"))?;
        let master = self.nodes.first().map(|node| node.address.clone()).unwrap_or_default();
        let mut join = node_process::tiebeamd_command()?;
        join.args(["join", "--name", &format!("n{id}"), "--node-id", &id.to_string()])
            .args(["--listen", &node_address(options, id)?.to_string()])
            .args(["--master", &master, "--token", "-"])
            .arg("--data")
            .arg(self.data_folder(id))
            .stdin(input);
        if self.run_setup_command(join)? { Ok(()) } else { Err(DevClusterError::Join(id)) }
    }

    fn start_node(&mut self, id: u32, options: &DevClusterOptions) -> Result<(), DevClusterError> {
        let data = self.data_folder(id);
        NodeIdentity::read(&data).map_err(DevClusterError::Identity)?;
        database::configure_node_disk(&self.folder.path, id, &data)?;
        settings_sections::add_files_section(&self.folder.path, id, &data)?;
        if let Some(demo) = &self.demo {
            demo.enable_image_server(id, &data)?;
        }
        let settings = crate::local::settings::NodeSettings::load(&data, std::iter::empty(), &[]);
        let address = match settings {
            Ok(settings) => settings.advertised_address(),
            Err(_) => node_address(options, id)?.to_string(),
        };
        let log = self.folder.path.join(format!("n{id}.log"));
        self.nodes.push(DevClusterNodeProcess::start(
            id,
            data,
            address,
            log,
            options.console.as_deref(),
        )?);
        Ok(())
    }

    fn ca_file(&self) -> PathBuf {
        let first = self.nodes.first().map(|node| node.data.clone()).unwrap_or_default();
        first.join(keys::FOLDER).join(ca::CA_CERTIFICATE)
    }

    /// The URL of the first node.
    fn first_node_url(&self) -> String {
        self.nodes.first().map(DevClusterNodeProcess::url).unwrap_or_default()
    }

    /// The comma-separated URLs of all nodes, so that clients can fail over if the first node is
    /// down.
    fn node_urls(&self) -> String {
        self.nodes.iter().map(DevClusterNodeProcess::url).collect::<Vec<_>>().join(",")
    }

    fn admin_client(&self) -> Result<DevClusterAdminClient, DevClusterError> {
        let addresses = self.nodes.iter().map(|node| node.address.clone()).collect();
        DevClusterAdminClient::new(addresses, &self.ca_file(), &self.password)
            .map_err(DevClusterError::Call)
    }

    fn mock_chat_url(&self) -> Option<&str> {
        self.demo.as_ref()?.mock_chat_url()
    }

    /// Runs a job as `admin`, waits for it to finish, and returns its output.
    fn run_job(&mut self, job: &str, params: Value) -> Result<Value, DevClusterError> {
        let client = self.admin_client()?;
        self.signals.run_unless_stopped(client.run_job(job, params))?.map_err(DevClusterError::Call)
    }

    fn add_database(&mut self, name: &str) -> Result<(), DevClusterError> {
        let client = self.admin_client()?;
        let text =
            std::fs::read_to_string(&self.password).map_err(io_error("read the password"))?;
        let password = text.lines().next().unwrap_or_default();
        let created = database::ensure_database(&client, name, self.nodes.len(), password);
        let uri = self.signals.run_unless_stopped(created)?.map_err(DevClusterError::Call)?;
        self.database = Some((name.to_owned(), uri));
        Ok(())
    }

    fn write_dev_json(&self) -> Result<PathBuf, DevClusterError> {
        let path = self.folder.path.join("dev.json");
        let nodes = self.nodes.iter().map(|node| {
            json!({
                "id": node.id,
                "name": format!("n{}", node.id),
                "url": node.url(),
                "pid": node.child.id(),
                "data": node.data,
            })
        });
        let value = json!({
            "ca": self.ca_file(),
            "user": "admin",
            "password_file": self.password,
            "nodes": nodes.collect::<Vec<_>>(),
        });
        let text = format!("{value:#}\n");
        tiebeamd_store::durable_file::replace_atomically(&path, text.as_bytes(), 0o600)
            .map_err(DevClusterError::Write)?;
        Ok(path)
    }

    fn print_usage_hints(&self, options: &DevClusterOptions, json_file: &Path) {
        for node in &self.nodes {
            println!("node {}: {}  (pid {})", node.id, node.url(), node.child.id());
        }
        let url = self.first_node_url();
        let ca = self.ca_file();
        let ca = ca.display();
        let password = self.password.display();
        println!("user: admin   password file: {password}   CA: {ca}");
        println!("described in {}", json_file.display());
        if let Some(demo) = &self.demo {
            println!("{}", demo.summary());
        }
        if options.exec.is_some() {
            return;
        }
        if let Some((name, uri)) = &self.database {
            println!("database {name}: psql '{uri}'");
        }
        println!("console: {url}/console/   (the browser will not know the certificate)");
        println!("paste this into a second terminal:");
        executable_folder()
            .iter()
            .for_each(|own| println!("  export PATH=\"$PATH:{}\"", own.display()));
        print!("  export TIEBEAM_URL={url} TIEBEAM_MEMBERS={} TIEBEAM_CA={ca}", self.node_urls());
        print!(" TIEBEAM_USER=admin");
        println!(" TIEBEAM_PASSWORD_FILE={password}");
        let etc = settings_sections::template_output_folder(&self.folder.path);
        println!("  export {ETC_VARIABLE}={}", etc.display());
        if let Some(chat) = self.mock_chat_url() {
            println!("  export {}={chat}", demo::CHAT_VARIABLE);
        }
        println!("then try:");
        if self.mock_chat_url().is_some() {
            println!("  tiebeam devices");
        }
        println!("  tiebeam console");
        println!("  tiebeam exec node_list");
        println!("  tiebeam config set app/hello world && tiebeam config log");
        println!("  tiebeam exec command_run argv: /usr/bin/uptime");
        let call = r#"{"jsonrpc":"2.0","id":1,"method":"job_list"}"#;
        println!("  curl --cacert {ca} -u admin:$(cat {password}) {url}/ -d '{call}'");
        println!("Ctrl-C stops it.");
    }

    fn run_user_command(
        &mut self,
        command: &str,
        json_file: &Path,
    ) -> Result<ExitCode, DevClusterError> {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", command])
            .env("PATH", path_env_with_executable_dir())
            .env("TIEBEAM_URL", self.first_node_url())
            .env("TIEBEAM_MEMBERS", self.node_urls())
            .env("TIEBEAM_CA", self.ca_file())
            .env("TIEBEAM_USER", "admin")
            .env("TIEBEAM_PASSWORD_FILE", &self.password)
            .envs(self.mock_chat_url().map(|url| (demo::CHAT_VARIABLE, url)))
            .envs(self.database.iter().map(|(_, uri)| (database::URI_VARIABLE, uri)))
            .env(ETC_VARIABLE, settings_sections::template_output_folder(&self.folder.path))
            .env("TIEBEAM_DEV", json_file);
        // A stop signal to this process sends SIGTERM to the user's command, whose exit status is
        // still reported.
        let (status, _) = self.signals.run_child_process(shell, Some(Signal::SIGTERM))?;
        // Like a shell, report death by a signal as 128 plus the signal number.
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        let code = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
        Ok(ExitCode::from(code))
    }
}

/// The environment variable that names the folder in which file templates may write their rendered
/// files.
const ETC_VARIABLE: &str = "TIEBEAM_ETC";

/// Interval for polling the state of a child process.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_is_kept_if_the_error_names_a_log() {
        let path = std::env::temp_dir().join(format!("tiebeam-kept-{}", std::process::id()));
        let ends_with = |error: DevClusterError| {
            std::fs::create_dir_all(&path).expect("a folder");
            let mut folder = DevClusterFolder { path: path.clone(), temporary: true };
            folder.keep_if_node_failed_to_start(&error);
            drop(folder);
            path.exists()
        };
        assert!(!ends_with(DevClusterError::Init));
        assert!(ends_with(DevClusterError::NotReady(path.join("n11.log"))));
        std::fs::remove_dir_all(&path).expect("removed");
    }

    fn options(listen: &str) -> DevClusterOptions {
        DevClusterOptions {
            console: None,
            demo: false,
            database: None,
            nodes: None,
            data: None,
            listen: listen.parse().expect("an address"),
            exec: None,
            quiet: false,
        }
    }

    #[test]
    fn a_temporary_folder_is_a_new_one() {
        let made = || create_cluster_dir(&options("127.0.0.1:20003")).expect("a folder");
        let first = made();
        let second = made();
        assert_ne!(first.path, second.path);
    }

    #[test]
    fn nodes_get_consecutive_addresses() {
        let second = node_address(&options("127.0.0.11:20003"), 12).expect("the next one");
        assert_eq!(second.to_string(), "127.0.0.12:20003");
        assert!(node_address(&options("127.255.255.255:20003"), 12).is_err());
        assert!(node_address(&options("[::1]:20003"), 12).is_err());
        assert_eq!(
            node_address(&options("[::1]:20003"), 11).expect("one").to_string(),
            "[::1]:20003"
        );
    }
}
