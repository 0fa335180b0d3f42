//! A machine room in network namespaces: the members on one side, the devices on the other.
//!
//! Machine `n` has the address [`host`]`(n)` and its BMC [`bmc`]`(n)`. Every such address answers
//! an echo and has all ports closed, until a component listens there or the address is silenced.
//! Neither side has a route to anywhere else.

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
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::net::TestNetwork;
use tiebeam_tests::node::allocate_address_and_dir;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, TestNode, need, run};

/// The group of these tests in the list of what did not run.
pub const GROUP: &str = "devices";
/// The user of every BMC.
pub const USER: &str = "ops";
/// That user's password, which members have as the credential `bmc-a`.
pub const PASSWORD: &str = "canary-bmc-4711";
/// All addresses of machines and BMCs.
const DEVICE_SUBNET: &str = "10.78.0.0/16";
/// The packet filter of the devices' side. [`Reach::rules`] fills its sets.
const FILTER: &str = "add table ip room
add chain ip room way { type filter hook input priority 0; }
add set ip room silent { type ipv4_addr; }
add set ip room closed { type ipv4_addr; }
add rule ip room way ip daddr @silent drop
add rule ip room way ip daddr @closed tcp dport 22 reject with tcp reset";

/// How much of a machine answers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Nothing.
    Silent,
    /// The kernel, but not yet ssh.
    Closed,
    /// Whatever listens.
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

/// The fields of a device whose BMC is of this kind.
pub fn device_fields(machine: u32, kind: &str) -> Value {
    json!({"address": host(machine),
           "bmc": {"kind": kind, "address": bmc(machine), "credential": "bmc-a"}})
}

/// Stores a credential of [`USER`] that is good for IPMI, too.
#[track_caller]
pub fn store_credential(node: &TestNode, name: &str, secret: &str) {
    let params = json!({"name": name, "user": USER, "secret": secret, "ipmi": true});
    node.output("credential_set", params);
}

/// The room of one test. The calling thread is on the members' side while it exists.
pub struct Lab {
    /// For the files of the components.
    pub folder: PathBuf,
    net: TestNetwork,
}

impl Lab {
    /// An empty room; `None` if the machine permits none, or one of the probes fails.
    #[track_caller]
    pub fn open(probes: &[&[&str]]) -> Option<Lab> {
        if !probes.iter().all(|probe| need(GROUP, probe)) {
            return None;
        }
        let lab = Lab { net: TestNetwork::new(GROUP, 1)?, folder: allocate_address_and_dir().1 };
        let gateway = lab.net.address(0).ip().to_string();
        run(&mut command("ip", &["route", "add", DEVICE_SUBNET, "via", &gateway]), "").ok();
        lab.configure("ip", &["route", "add", "local", DEVICE_SUBNET, "dev", "lo"]);
        lab.configure("nft", &[FILTER]);
        Some(lab)
    }

    /// Does something on the devices' side.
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

    /// Sets how much of a machine answers, until the next call.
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

    /// Writes a file below the lab's folder, and gives its path.
    #[track_caller]
    pub fn write(&self, name: &str, text: &str) -> String {
        let path = self.folder.join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder in the lab");
        std::fs::write(&path, text).expect("a file in the lab");
        path.display().to_string()
    }

    /// Writes a shell script below the lab's folder, and gives its path.
    #[track_caller]
    pub fn write_script(&self, name: &str, text: &str) -> String {
        let path = self.write(name, &format!("#!/bin/sh\n{text}\n"));
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("it is ours");
        path
    }

    /// Puts a script before a program that notes the arguments of each call by a member.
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

    /// The options of a member that finds the lab's Slurm and its recording scripts.
    pub fn options(&self) -> Options {
        let (folder, path) = (self.folder.display(), std::env::var("PATH").expect("a PATH"));
        let environment = vec![
            ("PATH".to_owned(), format!("{folder}/bin:{path}")),
            ("SLURM_CONF".to_owned(), format!("{folder}/{}", slurm::CONFIGURATION)),
        ];
        Options { environment, ..Options::default() }.set("exec.enabled", "false")
    }

    /// A cluster of one member that has the credential `bmc-a`.
    #[track_caller]
    pub fn start_node(&self) -> TestNode {
        let node = TestNode::start(self.options());
        store_credential(&node, "bmc-a", PASSWORD);
        node
    }

    /// A cluster that has the credential `bmc-a`.
    #[track_caller]
    pub fn start_cluster(&self, count: usize) -> TestCluster {
        // The load of other tests must not make an election.
        let cluster = TestCluster::start(count, &self.options().set("raft.election_ticks", "60"));
        store_credential(&cluster.nodes[cluster.master()], "bmc-a", PASSWORD);
        cluster
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the lab's folder is kept: {}", self.folder.display());
        } else {
            let _ = std::fs::remove_dir_all(&self.folder);
        }
    }
}
