//! Three nodes of Tiebeam.

use crate::backlog;
use crate::client::{Connection, Connector};
use crate::process::Process;
use crate::window::{self, Client, Measurement};
use serde_json::json;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const PASSWORD: &str = "bench-password";
/// Timeout for the cluster to start and elect a master.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A Tiebeam cluster of three nodes, indexed 0 to 2.
pub struct BenchCluster {
    program: PathBuf,
    folder: PathBuf,
    /// The third byte of the nodes' addresses.
    subnet: u8,
    processes: Vec<Process>,
    connectors: Vec<Connector>,
}

impl BenchCluster {
    /// Initializes and starts three nodes of `program`.
    pub async fn start(program: PathBuf, folder: &Path, subnet: u8) -> BenchCluster {
        std::fs::create_dir_all(folder).expect("the folder can be made");
        let password = folder.join("password");
        std::fs::write(&password, PASSWORD).expect("the folder is writable");
        let mut nodes = BenchCluster {
            program,
            folder: folder.to_owned(),
            subnet,
            processes: Vec::new(),
            connectors: Vec::new(),
        };
        nodes.init_node(0, &["init", "--cluster", "bench", "--admin-password-file"], &password);
        nodes.start_node(0).await;
        for nth in 1..3 {
            let mut connection = nodes.connectors[0].connect().await;
            let made = connection.call("job_exec", json!(["node_token", {}])).await;
            let token = made["result_output"]["token"].as_str().expect("a token").to_owned();
            let file = folder.join("token");
            std::fs::write(&file, token).expect("the folder is writable");
            let master = nodes.address(0).to_string();
            nodes.init_node(nth, &["join", "--master", &master, "--token-file"], &file);
            nodes.start_node(nth).await;
        }
        nodes.wait_for_voters().await;
        nodes
    }

    fn address(&self, nth: usize) -> SocketAddr {
        SocketAddr::from(([127, 0, self.subnet, 11 + nth as u8], 20003))
    }

    fn data(&self, nth: usize) -> PathBuf {
        self.folder.join(format!("n{}", 11 + nth))
    }

    fn init_node(&self, nth: usize, first: &[&str], last: &Path) {
        let id = (11 + nth).to_string();
        let made = Command::new(&self.program)
            .args(first)
            .arg(last)
            .args(["--node-id", &id, "--name", &format!("n{id}")])
            .args(["--listen", &self.address(nth).to_string(), "--data"])
            .arg(self.data(nth))
            .output()
            .expect("tiebeamd is beside this program");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }

    async fn start_node(&mut self, nth: usize) {
        self.processes.push(self.spawn(nth));
        self.connectors.push(Connector::new(self.address(nth), &self.data(nth), PASSWORD));
        let begin = Instant::now();
        while self.connectors[nth].try_connect().await.is_err() {
            assert!(begin.elapsed() < STARTUP_TIMEOUT, "node {nth} does not listen");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn spawn(&self, nth: usize) -> Process {
        let mut command = Command::new(&self.program);
        command.arg("run").arg("--data").arg(self.data(nth)).env("RUST_LOG", "warn");
        Process::start(&mut command, &self.folder.join(format!("n{}.log", 11 + nth)))
    }

    async fn wait_for_voters(&self) {
        let begin = Instant::now();
        loop {
            let mut connection = self.leader().await.1;
            let kwargs = json!({"volatile": true});
            let info = connection.call("job_exec", json!(["cluster_info", kwargs])).await;
            let members = info["result_output"]["members"].as_object().cloned();
            if members.is_some_and(|all| all.values().filter(|m| *m == "voter").count() == 3) {
                return;
            }
            assert!(begin.elapsed() < STARTUP_TIMEOUT, "the nodes do not all vote: {info}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns the master's index and a connection to it.
    pub async fn leader(&self) -> (usize, Connection) {
        let begin = Instant::now();
        loop {
            for (nth, connector) in self.connectors.iter().enumerate() {
                if let Ok(mut connection) = connector.try_connect().await
                    && connection.try_get("/is_master").await.is_ok()
                {
                    return (nth, connection);
                }
            }
            assert!(begin.elapsed() < STARTUP_TIMEOUT, "there is no master");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The connectors of all nodes, in index order.
    pub fn connectors(&self) -> Vec<Connector> {
        self.connectors.clone()
    }

    pub fn program(&self) -> &Path {
        &self.program
    }

    pub fn process(&mut self, nth: usize) -> &mut Process {
        &mut self.processes[nth]
    }

    /// Whether a node reports that it is ready, meaning caught up and without history gaps.
    pub async fn is_ready(&self, nth: usize) -> bool {
        let Ok(mut connection) = self.connectors[nth].try_connect().await else { return false };
        connection.try_get("/health/ready").await.is_ok()
    }

    /// A `tiebeam config set` of the same build, which knows all nodes and begins with `first`.
    pub fn config_set(&self, first: usize, number: usize) -> Command {
        let mut command = Command::new(self.program.with_file_name("tiebeam"));
        // The caller's own login and cache must play no part.
        command.env_clear().env("HOME", &self.folder);
        for nth in first..first + 3 {
            command.arg("--url").arg(self.address(nth % 3).to_string());
        }
        command.arg("--ca").arg(self.data(0).join("keys/ca.crt"));
        command.args(["--user", "admin", "--password-file"]).arg(self.folder.join("password"));
        command.args(["config", "set", "app/bench/command", &number.to_string()]);
        command
    }

    /// Restarts a killed node.
    pub fn restart(&mut self, nth: usize) {
        self.processes[nth] = self.spawn(nth);
    }

    /// Fills the configuration with this many lines, and sets the key that reads ask for.
    pub async fn fill_config(&self, lines: usize) {
        let mut connection = self.leader().await.1;
        let mut services = serde_json::Map::new();
        for line in 0..lines {
            let service =
                services.entry(format!("service{}", line / 20)).or_insert_with(|| json!({}));
            service[format!("key{}", line % 20)] =
                json!(format!("value {line} of the configuration"));
        }
        let params = json!({"path": "app/services", "value": services});
        let result = connection.call("job_exec", json!(["config_set", {"params": params}])).await;
        assert_eq!(result["result_code"], 0, "{result}");
        connection.send(body("exec", 0, 0)).await.expect("the master accepts a change");
    }

    /// Resident memory of each node, in MB.
    pub fn rss_mb(&self) -> Vec<f64> {
        self.processes.iter().map(|one| (one.rss_mb() * 10.0).round() / 10.0).collect()
    }

    /// CPU use of each node over ten idle seconds, in percent of one core.
    pub async fn idle_cpu(&self) -> Vec<f64> {
        let before: Vec<u64> = self.processes.iter().map(Process::cpu_ticks).collect();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let after = self.processes.iter().map(Process::cpu_ticks);
        // At 100 ticks per second, each tick in ten seconds is a tenth of a percent.
        after.zip(before).map(|(after, before)| (after - before) as f64 / 10.0).collect()
    }

    /// Total CPU time of all nodes so far, in milliseconds.
    pub fn cpu_ms(&self) -> u64 {
        self.processes.iter().map(Process::cpu_ms).sum()
    }

    /// Waits until all nodes have written their job files. Returns their CPU time meanwhile, in ms.
    pub async fn wait_for_job_files(&self) -> u64 {
        let before = self.cpu_ms();
        backlog::wait(&self.connectors, &self.folder).await;
        self.cpu_ms() - before
    }

    /// Drives the master with `clients` clients. The counter is CPU time in milliseconds.
    pub async fn run(
        &self,
        load: &str,
        clients: usize,
        warm_up: Duration,
        length: Duration,
    ) -> Measurement {
        let connections = self.connectors[self.leader().await.0].connect_all(clients).await;
        let load = load.to_owned();
        let request = move |client, number| body(&load, client, number);
        window::measure(connections, request, warm_up, length, async || self.cpu_ms() as f64).await
    }
}

/// The body of a call: `config_set` of 128 bytes, or a read.
pub fn body(load: &str, client: usize, number: usize) -> String {
    if load == "one-key" {
        let (key, value) = crate::one_key_write(client, number);
        return body("exec", key, value);
    }
    if load == "volatile" {
        return "{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"job_exec\",\"params\":[\"config_get\",\
                {\"params\":{\"path\":\"app/bench/c0\"},\"volatile\":true}]}"
            .to_owned();
    }
    format!(
        "{{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"job_{load}\",\"params\":[\"config_set\",\
         {{\"params\":{{\"path\":\"app/bench/c{client}\",\"value\":\"{number:0128}\"}}}}]}}"
    )
}
