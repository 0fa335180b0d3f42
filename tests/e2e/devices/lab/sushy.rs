//! OpenStack's Redfish emulator, sushy-tools. A power request takes effect after 1 to 11 seconds.

use super::process::Process;
use super::{GROUP, Lab, USER, bmc};
use serde_json::{Value, json};
use std::net::TcpStream;
use tiebeam_tests::need;
use tiebeam_tests::prerequisites::prepared_python;
use tiebeam_tests::program::command;

/// bcrypt hash of the lab's password. The cost is minimal because the emulator verifies it on every
/// request.
const PASSWORD_HASH: &str = "$2b$04$p0XFwZM8lH.Yibbcdp/71Ow2nIzKHiZG3GdrSEiu1flDk6rKd/9jW";

/// The id and UUID of a machine's system.
pub fn system(machine: u32) -> String {
    format!("5c0ffee0-1234-4abc-8def-{machine:012}")
}

/// A BMC on port 443.
pub struct Sushy(Process);

impl Sushy {
    /// Starts one BMC for all these machines, each `On` or `Off`, at the first machine's BMC
    /// address. Returns `None` if the emulator is not installed.
    #[track_caller]
    pub fn start(lab: &Lab, machines: &[(u32, &str)]) -> Option<Sushy> {
        if !need(GROUP, &[&prepared_python(), "-c", "import sushy_tools"]) {
            return None;
        }
        let address = bmc(machines[0].0);
        let name = format!("sushy-{address}");
        let write = |file: &str, text: &str| lab.write(&format!("{name}/{file}"), text);
        let own = rcgen::generate_simple_self_signed(["bmc".to_owned()]).expect("a certificate");
        let systems = machines.iter().map(|(machine, power)| {
            json!({"uuid": system(*machine), "name": format!("m{machine}"),
                   "power_state": power, "nics": []})
        });
        let settings = [
            ("LISTEN_IP", json!(address)),
            ("LISTEN_PORT", json!(443)),
            ("SSL_CERT", json!(write("cert.pem", &own.cert.pem()))),
            ("SSL_KEY", json!(write("key.pem", &own.signing_key.serialize_pem()))),
            ("AUTH_FILE", json!(write("users", &format!("{USER}:{PASSWORD_HASH}\n")))),
            ("STATE_DIR", json!(lab.folder.join(&name))),
            ("FAKE_SYSTEMS", systems.collect::<Value>()),
        ];
        let settings = settings.map(|(key, value)| format!("SUSHY_EMULATOR_{key} = {value}\n"));
        let settings = write("settings", &settings.concat());
        let arguments = ["-m", "sushy_tools.emulator.main", "--fake", "--config", &settings];
        let mut python = command(prepared_python(), &arguments);
        let process =
            lab.in_device_netns(|| Process::start(lab, &name, python.env("TMPDIR", &lab.folder)));
        Some(Sushy(process.wait_until_ready(|_| TcpStream::connect((address, 443)).is_ok())))
    }

    /// Returns the number of power requests received for this machine.
    pub fn resets(&self, machine: u32) -> usize {
        let request = format!("POST /redfish/v1/Systems/{}/Actions", system(machine));
        self.0.output().matches(&request).count()
    }
}
