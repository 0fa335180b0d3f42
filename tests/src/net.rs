//! An isolated test network with partitions, packet loss and bandwidth limits. Each node, the
//! clients and the connecting bridge have their own network namespaces.
//!
//! The namespaces are named after this process and are removed on drop, even during a panic. The
//! host's network is not changed. Clients reach every node regardless of partitions. Faults are
//! nftables rules on the bridge.

use crate::crash::processes;
use crate::prerequisites::need;
use crate::program::{command, run};
use nix::sched::{CloneFlags, setns};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// The port of every node.
const PORT: u16 = 20003;
/// The last byte of the clients' address; nodes have 1, 2, ….
const CLIENTS: u8 = 200;

/// Counts the networks of this process.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// A network of nodes; nodes are counted from 0.
pub struct TestNetwork {
    name: String,
    nodes: u8,
    /// The network that the thread was in before.
    outside: File,
}

impl TestNetwork {
    /// Creates a network for `nodes` nodes and moves the calling thread, and anything it starts,
    /// into the clients' namespace. If the machine does not permit this, records `group` as skipped
    /// and returns `None`.
    ///
    /// # Panics
    /// If namespaces are permitted but the setup fails.
    #[track_caller]
    pub fn new(group: &str, nodes: u8) -> Option<TestNetwork> {
        let probe = "n=tiebeam-probe-$$; ip netns add $n && \
                     ip netns exec $n nft add table bridge probe; e=$?; ip netns del $n; exit $e";
        if !need(group, &["sh", "-c", probe]) {
            return None;
        }
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("tiebeam-{}-{count}", std::process::id());
        let outside = File::open("/proc/thread-self/ns/net").expect("a thread is in a network");
        let net = TestNetwork { name, nodes, outside };
        net.make();
        net.enter(&net.namespace(CLIENTS));
        Some(net)
    }

    fn hub(&self) -> String {
        format!("{}-hub", self.name)
    }

    /// The namespace of a node by the last byte of its address.
    fn namespace(&self, host: u8) -> String {
        format!("{}-{host}", self.name)
    }

    fn hosts(&self) -> impl Iterator<Item = u8> {
        (1..=self.nodes).chain([CLIENTS])
    }

    #[track_caller]
    fn make(&self) {
        let hub = self.hub();
        ip(&["netns", "add", &hub]);
        ip(&["-n", &hub, "link", "add", "br0", "type", "bridge"]);
        ip(&["-n", &hub, "link", "set", "br0", "up"]);
        for host in self.hosts() {
            let one = self.namespace(host);
            let link = format!("v{host}");
            ip(&["netns", "add", &one]);
            let peer = ["type", "veth", "peer", "name", "eth0", "netns", &one];
            ip(&[&["-n", &hub, "link", "add", &link], &peer[..]].concat());
            ip(&["-n", &hub, "link", "set", &link, "master", "br0", "up"]);
            let address = format!("{}/24", address(host));
            ip(&["-n", &one, "addr", "add", &address, "dev", "eth0"]);
            ip(&["-n", &one, "link", "set", "eth0", "up"]);
            ip(&["-n", &one, "link", "set", "lo", "up"]);
        }
        self.nft("add table bridge faults");
        self.nft("add chain bridge faults way { type filter hook forward priority 0; }");
    }

    #[track_caller]
    fn nft(&self, words: &str) {
        let mut nft = command("ip", &["netns", "exec", &self.hub(), "nft", words]);
        run(&mut nft, "").ok();
    }

    /// Runs `act` in the thread's original namespace, for example to download packages.
    pub fn outside<T>(&self, act: impl FnOnce() -> T) -> T {
        setns(&self.outside, CloneFlags::CLONE_NEWNET).expect("root may enter a network namespace");
        let done = act();
        self.enter(&self.namespace(CLIENTS));
        done
    }

    #[track_caller]
    fn enter(&self, namespace: &str) {
        let path = format!("/run/netns/{namespace}");
        let file = File::open(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        setns(file, CloneFlags::CLONE_NEWNET).expect("root may enter a network namespace");
    }

    /// Kills what was started in this network and still runs, even if it has left its parent.
    pub fn kill_processes(&self) {
        for host in self.hosts() {
            let listed = command("ip", &["netns", "pids", &self.namespace(host)]).output();
            let listed = listed.map(|listed| listed.stdout).unwrap_or_default();
            let listed = String::from_utf8_lossy(&listed);
            let pids = listed.lines().filter_map(|line| line.parse().ok());
            processes::signal("KILL", &pids.filter(|pid| *pid != std::process::id()).collect());
        }
    }

    /// Returns a node's listen address.
    pub fn address(&self, node: usize) -> SocketAddr {
        SocketAddr::from((address(host_of(node)), PORT))
    }

    /// Returns the path of a node's network namespace.
    pub fn namespace_path(&self, node: usize) -> PathBuf {
        PathBuf::from("/run/netns").join(self.namespace(host_of(node)))
    }

    /// Runs `act` in a node's namespace, for example to start a process.
    #[track_caller]
    pub fn in_namespace<T>(&self, node: usize, act: impl FnOnce() -> T) -> T {
        self.enter(&self.namespace(host_of(node)));
        let done = act();
        self.enter(&self.namespace(CLIENTS));
        done
    }

    /// Drops all packets from `from` to `to`. The reverse direction stays open.
    #[track_caller]
    pub fn cut(&self, from: usize, to: usize) {
        let from = address(host_of(from));
        let to = address(host_of(to));
        self.nft(&format!("add rule bridge faults way ip saddr {from} ip daddr {to} drop"));
    }

    /// Drops all packets between this node and the other nodes.
    #[track_caller]
    pub fn isolate(&self, node: usize) {
        for other in (0..usize::from(self.nodes)).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Drops this percentage of the packets between nodes.
    #[track_caller]
    pub fn drop_packets(&self, percent: u32) {
        let nodes = format!("{}-{}", address(1), address(self.nodes));
        let lost = format!("numgen random mod 100 < {percent} drop");
        let rule = format!("add rule bridge faults way ip saddr {nodes} ip daddr {nodes} {lost}");
        self.nft(&rule);
    }

    /// Removes all partitions and packet loss.
    #[track_caller]
    pub fn heal(&self) {
        self.nft("flush chain bridge faults way");
    }

    /// Limits each node's link to `kbit` and queues excess traffic for up to `latency_ms`.
    #[track_caller]
    pub fn limit_bandwidth(&self, kbit: u32, latency_ms: u32) {
        let rate = format!("{kbit}kbit");
        let latency = format!("{latency_ms}ms");
        for host in 1..=self.nodes {
            let way = ["-n", &self.hub(), "qdisc", "replace", "dev", &format!("v{host}")];
            let how = ["root", "tbf", "rate", &rate, "burst", "16kb", "latency", &latency];
            run(&mut command("tc", &[&way[..], &how[..]].concat()), "").ok();
        }
    }
}

impl Drop for TestNetwork {
    fn drop(&mut self) {
        // Ignore errors, because this may run during a panic.
        let _ = setns(&self.outside, CloneFlags::CLONE_NEWNET);
        let names = self.hosts().map(|host| self.namespace(host)).chain([self.hub()]);
        for name in names.collect::<Vec<_>>() {
            let _ = Command::new("ip").args(["netns", "del", &name]).status();
        }
    }
}

fn host_of(node: usize) -> u8 {
    u8::try_from(node + 1).expect("a handful of nodes")
}

fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

#[track_caller]
fn ip(arguments: &[&str]) {
    run(&mut command("ip", arguments), "").ok();
}
