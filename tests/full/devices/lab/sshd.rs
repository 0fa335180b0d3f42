//! OpenSSH's daemon, with keys that exist only in the lab's folder.

use super::Lab;
use super::process::Process;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command;
use tiebeam_tests::{TestNode, run};

/// Whether OpenSSH is installed.
pub const PROBE: &[&str] = &["sh", "-c", "test -x /usr/sbin/sshd && ssh -V"];
/// The name of the key that every daemon lets in.
pub const KEY: &str = "ssh-a";

/// The file of the private key of this name, which is made at the first call.
#[track_caller]
fn key_file(lab: &Lab, name: &str) -> PathBuf {
    let file = lab.folder.join(name);
    if !file.exists() {
        run(command("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&file), "").ok();
    }
    file
}

/// Stores the private key of this name as a credential, and gives its text.
#[track_caller]
pub fn store_key(lab: &Lab, node: &TestNode, name: &str) -> String {
    let key = read(&key_file(lab, name));
    node.output("credential_set", json!({"name": name, "user": "root", "secret": key}));
    key
}

/// The field `ssh` of a device that is entered with [`KEY`].
pub fn login() -> Value {
    json!({"user": "root", "credential": KEY})
}

/// Writes the settings of a daemon with a new host key, and gives their path.
#[track_caller]
pub(super) fn settings_file(lab: &Lab, address: Ipv4Addr, lines: &str) -> String {
    let name = format!("sshd-{address}");
    let _ = std::fs::remove_file(lab.folder.join(&name));
    let settings = format!(
        "ListenAddress {address}\nHostKey {}\nAuthorizedKeysFile {}.pub\n\
         PidFile none\nAuthenticationMethods publickey\nStrictModes no\nUsePAM no\n\
         PermitUserRC no\nMaxStartups 1000\n{lines}\n",
        key_file(lab, &name).display(),
        key_file(lab, KEY).display(),
    );
    lab.write(&format!("{name}.conf"), &settings)
}

/// A daemon on port 22.
pub struct Sshd(Process);

impl Sshd {
    /// Starts a daemon with a new host key. The unspecified address stands for all machines.
    #[track_caller]
    pub fn start(lab: &Lab, address: Ipv4Addr) -> Sshd {
        Sshd::start_with(lab, address, "")
    }

    /// As [`Sshd::start`], with one more line of settings.
    #[track_caller]
    pub fn start_with(lab: &Lab, address: Ipv4Addr, line: &str) -> Sshd {
        // The daemon insists on this empty folder, which its unit would make.
        std::fs::create_dir_all("/run/sshd").expect("root may make it");
        let name = format!("sshd-{address}");
        // Logins end up on the host of the tests. Its users and the Slurm jobs of other tests must
        // not make a device busy, and no mistake in a test may reboot it.
        if !lab.folder.join("stubs").exists() {
            for program in ["ps", "systemctl", "who"] {
                lab.write_script(&format!("stubs/{program}"), "");
            }
        }
        // With another HOME the shell reads no start-up file of whoever runs the tests.
        let home = lab.folder.display();
        let lines = format!("SetEnv HOME={home} PATH={home}/stubs:/usr/bin:/bin\n{line}");
        let settings = settings_file(lab, address, &lines);
        let mut sshd = command("/usr/sbin/sshd", &["-D", "-e", "-f", &settings]);
        let process = lab.in_device_netns(|| Process::start(lab, &name, &mut sshd));
        Sshd(process.wait_until_ready(|process| process.output().contains("Server listening")))
    }

    /// How many logins have worked.
    pub fn login_count(&self) -> usize {
        self.0.output().matches("Accepted publickey").count()
    }

    /// From now on the daemon accepts and says nothing.
    pub fn freeze(&self) {
        self.0.freeze();
    }
}
