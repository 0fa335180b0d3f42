//! Simulated power distribution units: `snmpd` with a script that implements APC's outlet table.

use super::process::Process;
use super::{Lab, host};
use serde_json::json;
use std::path::PathBuf;
use tiebeam_tests::TestNode;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command;

/// Command that checks whether `snmpd` is installed.
pub const PROBE: &[&str] = &["sh", "-c", "command -v snmpd"];
/// The write community of every unit.
pub const COMMUNITY: &str = "canary-pdu-0815";
const CONTROL: &str = ".1.3.6.1.4.1.318.1.1.4.4.2.1.3";

/// Outlet script. Its arguments are the log file, the unit's name, and `-g OID` or `-s OID integer
/// VALUE`, where 1 is on and 2 is off. If a marker file exists next to the log, the outlet
/// acknowledges an off request but stays on.
const OUTLETS: &str = r#"outlet=$2:${4##*.}
case $3$6 in
-g) last=$(grep "^$outlet " "$1" | tail -n 1)
    [ "$last" = "$outlet off" ] && value=2 || value=1
    printf '%s\ninteger\n%s\n' "$4" $value ;;
-s1) echo "$outlet on" >>"$1" ;;
-s2) [ -e "$1-stuck-$outlet" ] || echo "$outlet off" >>"$1" ;;
esac"#;

/// The PDUs `pdu7` and `pdu8`. They share one log, which records the order of their outlet changes.
pub struct Pdus {
    log_file: PathBuf,
    _daemons: [Process; 2],
}

impl Pdus {
    /// Starts and registers both units, with all outlets on.
    #[track_caller]
    pub fn start(lab: &Lab, node: &TestNode) -> Pdus {
        let log_file = lab.write("outlets", "");
        let script = lab.write("outlets.sh", OUTLETS);
        node.output("credential_set", json!({"name": "pdus", "user": "-", "secret": COMMUNITY}));
        let daemons = [7, 8].map(|unit| {
            let name = format!("pdu{unit}");
            let address = host(200 + unit);
            let pdu = json!({"kind": "apc", "credential": "pdus"});
            node.output("device_set", json!({"devices": name, "address": address, "pdu": pdu}));
            let settings = format!(
                "agentaddress udp:{address}:161\nrwcommunity {COMMUNITY}\n\
                 pass {CONTROL} /bin/sh {script} {log_file} {name}\n"
            );
            let settings = lab.write(&format!("{name}/settings"), &settings);
            let mut snmpd = command("snmpd", &["-f", "-Lo", "-C", "-c", &settings]);
            snmpd.args(["-I", "pass,vacm_conf"]).env("MIBS", "");
            snmpd.env("SNMP_PERSISTENT_DIR", lab.folder.join(&name));
            let process = lab.in_device_netns(|| Process::start(lab, &name, &mut snmpd));
            process.wait_until_ready(|process| process.output().contains("NET-SNMP version"))
        });
        Pdus { log_file: log_file.into(), _daemons: daemons }
    }

    /// Makes an outlet such as `pdu7:12` acknowledge off requests but stay on.
    pub fn jam_outlet(&self, outlet: &str) {
        let file = format!("{}-stuck-{outlet}", self.log_file.display());
        std::fs::write(file, "").expect("a file in the lab");
    }

    /// Returns the changes of this outlet number on both units, in order, such as `pdu7:12 off`.
    pub fn switches(&self, number: u32) -> Vec<String> {
        let mark = format!(":{number} ");
        read(&self.log_file).lines().filter(|line| line.contains(&mark)).map(Into::into).collect()
    }
}
