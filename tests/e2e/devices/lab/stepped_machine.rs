//! A machine that takes each step of a reboot only when the test says so.
//!
//! The machine has a real `sshd` and a mock Redfish BMC. A file holds its boot id, and a script
//! replaces its reboot command.

use super::redfish::MockRedfishBmc;
use super::sshd::{self, Sshd};
use super::{Lab, Reach, device_fields, host};
use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::TestNode;
use tiebeam_tests::node::read;

/// A registered and trusted device named `m1`, `m2`, …, whose reboot the test controls.
pub struct SteppedMachine<'a> {
    /// The name of the device.
    pub name: String,
    /// The machine's BMC. Requests to it do not affect the machine.
    pub bmc: MockRedfishBmc,
    machine: u32,
    lab: &'a Lab,
    _sshd: Sshd,
}

impl<'a> SteppedMachine<'a> {
    /// Starts machines 1 to `N`. They are up, and their timeouts are longer than any test.
    #[track_caller]
    pub fn start<const N: usize>(lab: &'a Lab, node: &TestNode) -> [SteppedMachine<'a>; N] {
        sshd::store_key(lab, node, sshd::KEY);
        let all = std::array::from_fn(|at| {
            SteppedMachine::register(lab, node, u32::try_from(at + 1).expect("a handful"))
        });
        node.output("device_trust", json!({"devices": format!("m[1-{N}]")}));
        all
    }

    #[track_caller]
    fn register(lab: &'a Lab, node: &TestNode, machine: u32) -> SteppedMachine<'a> {
        let bmc = MockRedfishBmc::start(lab, machine);
        let _sshd = Sshd::start(lab, host(machine));
        bmc.state().set_reset_types(&["On", "ForceOff", "ForceRestart", "GracefulShutdown"]);
        let puppet = SteppedMachine { name: format!("m{machine}"), bmc, machine, lab, _sshd };
        puppet.write("requests", "");
        let mut fields = device_fields(machine, "redfish");
        fields["ssh"] = sshd::login();
        fields["ssh"]["boot_id"] = json!(["cat", puppet.write("boot", "first")]);
        fields["ssh"]["reboot"] = json!(["sh", puppet.set_reboot_script("")]);
        fields["devices"] = json!(puppet.name);
        fields["down_s"] = json!(300);
        node.output("device_set", fields);
        puppet
    }

    /// Writes a file in the machine's directory and returns its path.
    pub fn write(&self, file: &str, text: &str) -> String {
        self.lab.write(&format!("{}/{file}", self.name), text)
    }

    /// Sets the script that a reboot request by ssh runs in the machine's directory. Returns its
    /// path.
    pub fn set_reboot_script(&self, script: &str) -> String {
        self.write("reboot", &format!("cd \"${{0%/*}}\" || exit\necho >>requests\n{script}\n"))
    }

    /// Makes reboot requests by ssh block until the machine has booted or the test has ended.
    pub fn hold_requests(&self) {
        let alive = format!("[ -d /proc/{} ]", std::process::id());
        self.set_reboot_script(&format!("while grep -q first boot && {alive}; do sleep 0.2; done"));
    }

    /// Returns the number of reboot requests received by ssh.
    pub fn requests(&self) -> usize {
        read(&self.lab.folder.join(&self.name).join("requests")).lines().count()
    }

    /// Waits for a request by ssh.
    #[track_caller]
    pub fn wait_for_request(&self) {
        eventually(&format!("{} gets a request", self.name), || {
            (self.requests() > 0).then_some(())
        });
    }

    /// Sets the machine's reachability.
    pub fn set_reachability(&self, reach: Reach) {
        self.lab.set_reachability(self.machine, reach);
    }

    /// Finishes the reboot by changing the boot id and making the machine reachable.
    pub fn finish_boot(&self) {
        self.write("boot", "second");
        self.set_reachability(Reach::Open);
    }
}
