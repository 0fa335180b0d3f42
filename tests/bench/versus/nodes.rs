//! Three nodes of Tiebeam.

use crate::backlog;
use crate::client::{Connection, Connector};
use crate::process::Process;
use crate::window::{self, Client, Measurement};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::setup::{fill_config, node_options};
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{Options, TestNode};

/// Timeout for the cluster to start and elect a master.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A Tiebeam cluster of three nodes, indexed 0 to 2.
pub struct BenchCluster {
    program: PathBuf,
    folder: PathBuf,
    /// These are dropped before `nodes`, which remove their folders.
    processes: Vec<Process>,
    nodes: Vec<TestNode>,
    connectors: Vec<Connector>,
}

impl BenchCluster {
    /// Starts three nodes of `program`. `subnet` is the third byte of their addresses.
    pub fn start(program: PathBuf, folder: &Path, subnet: u8) -> BenchCluster {
        let options = |id: u8| Options {
            folder: Some(folder.join(format!("n{id}"))),
            ..node_options(Some(program.clone()), SocketAddr::from(([127, 0, subnet, id], 20003)))
        };
        let mut cluster = TestCluster::start(1, &options(11));
        cluster.add_node(&options(12));
        cluster.add_node(&options(13));
        let mut nodes = cluster.nodes;
        let processes = nodes.iter_mut().map(|node| Process(node.take_process())).collect();
        let connectors =
            nodes.iter().map(|it| Connector::new(it.address, &it.data, &it.password)).collect();
        BenchCluster { program, folder: folder.to_owned(), processes, nodes, connectors }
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
            command.arg("--url").arg(self.nodes[nth % 3].address.to_string());
        }
        command.arg("--ca").arg(&self.nodes[0].ca_file);
        command.args(["--user", "admin", "--password-file"]).arg(&self.nodes[0].password_file);
        command.args(["config", "set", "app/bench/command", &number.to_string()]);
        command
    }

    /// Restarts a killed node.
    pub fn restart(&mut self, nth: usize) {
        self.nodes[nth].start_without_wait();
        self.processes[nth] = Process(self.nodes[nth].take_process());
    }

    /// Fills the configuration with this many lines, and sets the key that reads ask for.
    pub async fn prepare(&self, lines: usize) {
        let mut connection = self.leader().await.1;
        fill_config(&mut connection, lines).await;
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
