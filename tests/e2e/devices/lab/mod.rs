//! A simulated machine room with two network namespaces, one for members and one for devices.
//!
//! Machine `n` has the address [`host`]`(n)` and its BMC [`bmc`]`(n)`. Each such address answers
//! pings and has all ports closed, until a component listens there or the address is silenced.
//! Neither namespace has a route to the outside.

pub mod container;
pub mod ipmi;
pub mod pdu;
mod process;
pub mod redfish;
pub mod redfish_state;
pub mod slurm;
pub mod sshd;
pub mod stepped_machine;
pub mod sushy;

use serde_json::{Value, json};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::disk_use::{clean_folder, disk_temp_dir};
use tiebeam_tests::net::TestNetwork;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, TestNode, need, run};

/// The name under which these tests are reported as skipped.
pub const GROUP: &str = "devices";
/// The user of every BMC.
pub const USER: &str = "ops";
/// That user's password, which members have as the credential `bmc-a`.
pub const PASSWORD: &str = "canary-bmc-4711";
/// The subnet of all machines and BMCs.
const DEVICE_SUBNET: &str = "10.78.0.0/16";
/// The nftables rules of the devices' namespace. [`Reach::rules`] fills their sets.
const FILTER: &str = "add table ip room
add chain ip room way { type filter hook input priority 0; }
add set ip room silent { type ipv4_addr; }
add set ip room closed { type ipv4_addr; }
add rule ip room way ip daddr @silent drop
add rule ip room way ip daddr @closed tcp dport 22 reject with tcp reset";

/// Counts the labs of this process.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// A machine's network reachability.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// All packets are dropped.
    Silent,
    /// The machine answers pings, but the ssh port is closed.
    Closed,
    /// No packets are filtered.
    Open,
}

impl Reach {
    /// One transaction for `nft`. It adds first, because deleting an absent element is an error.
    fn rules(self, machine: u32) -> String {
        let rules = [(Reach::Silent, "silent"), (Reach::Closed, "closed")].map(|(reach, set)| {
            let element = format!("element ip room {set} {{ {} }}\n", host(machine));
            format!("add {element}{} {element}", if reach == self { "add" } else { "delete" })
        });
        rules.concat()
    }
}

/// The address of a machine.
pub fn host(machine: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 78, 0, 0).to_bits() + machine)
}

/// The address of a machine's BMC.
pub fn bmc(machine: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 78, 100, 0).to_bits() + machine)
}

/// Returns the fields of a device with a BMC of this kind.
pub fn device_fields(machine: u32, kind: &str) -> Value {
    json!({"address": host(machine),
           "bmc": {"kind": kind, "address": bmc(machine), "credential": "bmc-a"}})
}

/// Stores a credential for [`USER`] that is also enabled for IPMI.
#[track_caller]
pub fn store_credential(node: &TestNode, name: &str, secret: &str) {
    let params = json!({"name": name, "user": USER, "secret": secret, "ipmi": true});
    node.output("credential_set", params);
}

/// One test's simulated machine room. While it exists, the calling thread is in the members'
/// network namespace.
pub struct Lab {
    /// Directory for the files of the simulated components.
    pub folder: PathBuf,
    net: TestNetwork,
}

impl Lab {
    /// Creates an empty lab. Returns `None` if namespaces are unavailable or a prerequisite check
    /// fails.
    #[track_caller]
    pub fn open(probes: &[&[&str]]) -> Option<Lab> {
        if !probes.iter().all(|probe| need(GROUP, probe)) {
            return None;
        }
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let folder = disk_temp_dir().join(format!("tiebeam-lab-{}-{count}", std::process::id()));
        let lab = Lab { net: TestNetwork::new(GROUP, 1)?, folder };
        std::fs::create_dir(&lab.folder).expect("a new folder");
        let gateway = lab.net.address(0).ip().to_string();
        run(&mut command("ip", &["route", "add", DEVICE_SUBNET, "via", &gateway]), "").ok();
        lab.configure("ip", &["route", "add", "local", DEVICE_SUBNET, "dev", "lo"]);
        lab.configure("nft", &[FILTER]);
        Some(lab)
    }

    /// Runs `act` in the devices' network namespace.
    fn in_device_netns<T>(&self, act: impl FnOnce() -> T) -> T {
        self.net.in_namespace(0, act)
    }

    #[track_caller]
    fn configure(&self, program: &str, arguments: &[&str]) {
        self.in_device_netns(|| run(&mut command(program, arguments), "")).ok();
    }

    /// From now on every packet to these addresses is dropped.
    #[track_caller]
    pub fn silence(&self, addresses: &[Ipv4Addr]) {
        let list = addresses.iter().map(Ipv4Addr::to_string).collect::<Vec<_>>().join(",");
        self.configure("nft", &[&format!("add rule ip room way ip daddr {{ {list} }} drop")]);
    }

    /// Sets a machine's reachability.
    #[track_caller]
    pub fn set_reachability(&self, machine: u32, reach: Reach) {
        self.configure("nft", &[&reach.rules(machine)]);
    }

    /// Opens a port. The kernel accepts connections there, even if nobody reads from them.
    #[track_caller]
    pub fn listen(&self, address: Ipv4Addr, port: u16) -> TcpListener {
        // A child that another test is starting may still hold an earlier listener for a moment.
        self.in_device_netns(|| {
            eventually("the port is free", || TcpListener::bind((address, port)).ok())
        })
    }

    /// Writes a file in the lab's directory and returns its path.
    #[track_caller]
    pub fn write(&self, name: &str, text: &str) -> String {
        let path = self.folder.join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder in the lab");
        std::fs::write(&path, text).expect("a file in the lab");
        path.display().to_string()
    }

    /// Writes an executable shell script in the lab's directory and returns its path.
    #[track_caller]
    pub fn write_script(&self, name: &str, text: &str) -> String {
        let path = self.write(name, &format!("#!/bin/sh\n{text}\n"));
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("it is ours");
        path
    }

    /// Installs a wrapper for `program` that logs the arguments of each call by a member.
    #[track_caller]
    pub fn record(&self, program: &str) {
        let real = run(&mut command("sh", &["-c", "command -v \"$0\"", program]), "").ok();
        let calls = self.write(&format!("calls/{program}"), "");
        let text = format!("printf '%s\\0' \"$*\" >>{calls}\nexec {} \"$@\"", real.trim());
        self.write_script(&format!("bin/{program}"), &text);
    }

    /// The arguments of each call since [`Lab::record`].
    #[track_caller]
    pub fn calls(&self, program: &str) -> Vec<String> {
        let calls = tiebeam_tests::node::read(&self.folder.join("calls").join(program));
        calls.split_terminator('\0').map(str::to_owned).collect()
    }

    /// Returns node options that make a member use the lab's Slurm and its wrapper scripts.
    pub fn options(&self) -> Options {
        let folder = self.folder.display();
        let path = std::env::var("PATH").expect("a PATH");
        let environment = vec![
            ("PATH".to_owned(), format!("{folder}/bin:{path}")),
            ("SLURM_CONF".to_owned(), format!("{folder}/{}", slurm::CONFIGURATION)),
        ];
        Options { environment, ..Options::default() }.set("exec.enabled", "false")
    }

    /// Starts a single-node cluster with the credential `bmc-a`.
    #[track_caller]
    pub fn start_node(&self) -> TestNode {
        let node = TestNode::start(self.options());
        store_credential(&node, "bmc-a", PASSWORD);
        node
    }

    /// Starts a cluster with the credential `bmc-a`.
    #[track_caller]
    pub fn start_cluster(&self, count: usize) -> TestCluster {
        let cluster = TestCluster::start(count, &self.options());
        store_credential(&cluster.nodes[cluster.master()], "bmc-a", PASSWORD);
        cluster
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // The sessions of sshd and the job steps of Slurm outlive their servers.
        self.net.kill_processes();
        clean_folder(&self.folder, std::thread::panicking());
    }
}
