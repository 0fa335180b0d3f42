//! A BMC simulated by OpenIPMI's `ipmi_sim`. A log file of power requests stands in for the
//! machine.

use super::process::Process;
use super::{Lab, PASSWORD, USER, bmc};
use std::path::PathBuf;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command;
use tiebeam_tests::run;

/// Command that checks whether the simulator and its client are installed.
pub const PROBE: &[&str] = &["sh", "-c", "command -v ipmi_sim && ipmitool -V"];

/// One controller without sensors.
const CONTROLLER: &str = "mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02 persist_sdr
mc_enable 0x20
";

/// Chassis control script. Its arguments are the power file and `get power`, `set power 0` or `set
/// reset`.
const CHASSIS: &str = r#"case "$2 $3" in
"get power") echo "power:$(grep -v reset "$1" | tail -n 1)" ;;
"set power") echo "$4" >>"$1" ;;
"set reset") echo reset >>"$1" ;;
*) exit 1 ;;
esac"#;

/// A simulated BMC on port 623 that supports cipher suite 3 but not 17.
pub struct IpmiSim {
    /// Log with the initial power state, then one line per request: `1`, `0` or `reset`.
    pub(super) power_file: PathBuf,
    _process: Process,
}

impl IpmiSim {
    /// Starts the BMC of a machine whose power is on.
    #[track_caller]
    pub fn start(lab: &Lab, machine: u32) -> IpmiSim {
        let name = format!("ipmi-{machine}");
        let address = bmc(machine);
        let power_file = lab.write(&format!("{name}/power"), "1\n");
        let chassis = lab.write(&format!("{name}/chassis"), CHASSIS);
        let settings = format!(
            "name \"bmc\"\nset_working_mc 0x20\n\
             startlan 1\naddr {address} 623\npriv_limit admin\nallowed_auths_admin md5\n\
             guid a123456789abcdefa1234567{machine:08x}\nendlan\n\
             chassis_control \"/bin/sh {chassis} {power_file}\"\n\
             user 2 true \"{USER}\" \"{PASSWORD}\" admin 10 md5\n"
        );
        let settings = lab.write(&format!("{name}/lan.conf"), &settings);
        let controller = lab.write(&format!("{name}/bmc.emu"), CONTROLLER);
        let mut sim = command("ipmi_sim", &["-n", "-c", &settings, "-f", &controller, "-s", &name]);
        let place = format!("{address}:623");
        let listens = |_: &Process| run(&mut command("ss", &["-uln"]), "").ok().contains(&place);
        let process =
            lab.in_device_netns(|| Process::start(lab, &name, &mut sim).wait_until_ready(listens));
        IpmiSim { power_file: power_file.into(), _process: process }
    }

    /// Returns the power requests so far, with `true` for on.
    pub fn power_requests(&self) -> Vec<bool> {
        self.requests().iter().filter(|line| *line != "reset").map(|line| line == "1").collect()
    }

    /// Every request so far: `1`, `0` or `reset`.
    pub fn requests(&self) -> Vec<String> {
        read(&self.power_file).lines().skip(1).map(str::to_owned).collect()
    }
}
