//! Fixture for permission tests: devices in the group `teaching`, one device outside it, and an
//! unprivileged user.
//!
//! No device has ssh, and every ladder is a program that only writes a line.

use super::lab::redfish::MockRedfishBmc;
use super::lab::{Lab, PASSWORD, device_fields, store_credential};
use super::{set_device, trust};
use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::node::read;
use tiebeam_tests::{Login, TestNode};

/// The error code of a forbidden call.
pub const FORBIDDEN: i64 = -32003;
/// Name, alias and group of the device outside the group `teaching`.
pub const HIDDEN: [&str; 3] = ["vault1", "strongbox", "treasury"];

/// Members, the devices `t1`, `t2`, … in the group `teaching`, and `vault1`.
pub struct PermitFixture {
    pub cluster: TestCluster,
    pub master: usize,
    /// A user without rights.
    pub bob: Login,
    /// The BMC of `vault1`, followed by those of `t1`, `t2`, ….
    pub bmcs: Vec<MockRedfishBmc>,
    /// Declared last, so that it is dropped after the other fields.
    pub lab: Lab,
}

impl PermitFixture {
    #[track_caller]
    pub fn open(members: usize, machines: u32, probes: &[&[&str]]) -> Option<PermitFixture> {
        let lab = Lab::open(probes)?;
        let options = lab.options().set("exec.enabled", "true").set("exec.users", "root");
        let options = options.set("exec.allow", "/bin/sh,/bin/cat,/usr/bin/printf");
        let cluster = TestCluster::start(members, &options);
        let master = cluster.master();
        let bob = cluster.nodes[master].create_user("bob", 1101, "exausers");
        let bmcs = (0..=machines).map(|at| MockRedfishBmc::start(&lab, at + 1)).collect();
        let school = PermitFixture { cluster, master, bob, bmcs, lab };
        school.define_programs();
        school.register(machines);
        Some(school)
    }

    /// Defines two programs. `mark` logs the device's name. `wait` does too, and then blocks until
    /// `open_gate` is called.
    fn define_programs(&self) {
        let mark = format!("echo \"$1\" >>{}", self.lab.write("marks", ""));
        let gate = self.lab.write("gate", "");
        let wait = format!("echo $$ >{gate}.pid; {mark}; while [ -e {gate} ]; do sleep 0.05; done");
        for (name, text) in [("mark", mark), ("wait", wait)] {
            let argv = ["/bin/sh", &self.lab.write(name, &text), "{name}"];
            self.define("program", name, json!({"argv": argv, "acts": true}));
        }
    }

    fn register(&self, machines: u32) {
        let node = self.node();
        store_credential(node, "bmc-a", PASSWORD);
        self.define("profile", "default", json!({"ladder": ["program:mark"]}));
        for at in 1..=machines {
            set_device(node, &format!("t{at}"), device_fields(at + 1, "redfish"));
        }
        set_device(node, "all", json!({"groups": ["teaching"]}));
        set_device(node, "vault1", device_fields(1, "redfish"));
        set_device(node, "vault1", json!({"groups": ["treasury"], "also": ["strongbox"]}));
        trust(node, "all");
    }

    /// The master.
    pub fn node(&self) -> &TestNode {
        &self.cluster.nodes[self.master]
    }

    #[track_caller]
    pub fn define(&self, what: &str, name: &str, fields: Value) {
        self.node().output("device_define", json!({"what": what, "name": name, "as": fields}));
    }

    /// Gives bob a permit for the group `teaching`, and returns its number.
    #[track_caller]
    pub fn issue_permit(&self, may: &[&str], mut limits: Value) -> Value {
        limits["to"] = json!("bob");
        limits["may"] = json!(may);
        limits["devices"] = json!("group:teaching");
        self.node().output("permit_issue", limits)["permit"].take()
    }

    /// Runs a job and returns its result object, or the error that refused the call.
    #[track_caller]
    pub fn exec_as(&self, login: &Login, job: &str, kwargs: Value) -> Value {
        self.node().call(login, "job_exec", json!([job, kwargs])).unwrap_or_else(|error| error)
    }

    /// Like `exec_as` for bob, and prints a transcript.
    #[track_caller]
    pub fn exec_as_bob(&self, job: &str, params: Value) -> Value {
        let answer = self.exec_as(&self.bob, job, json!({"params": params}));
        println!("bob: {job} {params}\n  {:.400}", answer.to_string());
        answer
    }

    /// Starts a job and returns its id.
    #[track_caller]
    pub fn start_job(&self, login: &Login, job: &str, params: Value) -> String {
        let id = self.cluster.call(login, "job_start", json!([job, {"params": params}]));
        id.expect("a job").as_str().expect("an id").to_owned()
    }

    #[track_caller]
    pub fn record(&self, id: &Value) -> Value {
        self.cluster.call(&self.cluster.admin(), "job_info", json!([id])).expect("a record")
    }

    /// Returns the sorted names of the devices for which `mark` or `wait` has started.
    pub fn marked_devices(&self) -> Vec<String> {
        let text = read(&self.lab.folder.join("marks"));
        let mut marks: Vec<String> = text.lines().map(str::to_owned).collect();
        marks.sort();
        marks
    }

    #[track_caller]
    pub fn wait_for_marks(&self, count: usize) {
        eventually("the programs begin", || (self.marked_devices().len() >= count).then_some(()));
    }

    pub fn open_gate(&self) {
        let _ = std::fs::remove_file(self.lab.folder.join("gate"));
    }

    /// Returns the number of resets that each BMC has received.
    pub fn resets(&self) -> Vec<usize> {
        self.bmcs.iter().map(|bmc| bmc.state().resets.len()).collect()
    }
}

impl Drop for PermitFixture {
    fn drop(&mut self) {
        self.open_gate();
    }
}

/// The parameters of `device_run`.
pub fn run_params(devices: &str, program: &str) -> Value {
    json!({"devices": devices, "program": program})
}

#[track_caller]
pub fn assert_outcome(result: &Value, name: &str) {
    assert_eq!(result["result_name"], name, "{result}");
}

#[track_caller]
pub fn assert_forbidden(answer: &Value) {
    assert_eq!(answer["code"], FORBIDDEN, "{answer}");
}

#[track_caller]
pub fn assert_omits(text: &impl ToString, words: &[&str]) {
    let text = text.to_string();
    for word in words {
        assert!(!text.contains(word), "{word:?} is in {text}");
    }
}
