//! OpenSSH's daemon, with keys that exist only in the lab's folder.

use super::Lab;
use super::process::Process;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command;
use tiebeam_tests::{TestNode, run};

/// Command that checks whether OpenSSH is installed.
pub const PROBE: &[&str] = &["sh", "-c", "test -x /usr/sbin/sshd && ssh -V"];
/// The name of the client key that every daemon accepts.
pub const KEY: &str = "ssh-a";

/// Returns the path of the named private key, generating the key on first use.
#[track_caller]
fn key_file(lab: &Lab, name: &str) -> PathBuf {
    let file = lab.folder.join(name);
    if !file.exists() {
        run(command("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&file), "").ok();
    }
    file
}

/// Stores the named private key as a credential and returns the key.
#[track_caller]
pub fn store_key(lab: &Lab, node: &TestNode, name: &str) -> String {
    let key = read(&key_file(lab, name));
    node.output("credential_set", json!({"name": name, "user": "root", "secret": key}));
    key
}

/// Returns the `ssh` field for a device that accepts [`KEY`].
pub fn login() -> Value {
    json!({"user": "root", "credential": KEY})
}

/// Writes an sshd configuration with a new host key and returns its path.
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
    /// Starts a daemon with a new host key. With the unspecified address, it serves all machines.
    #[track_caller]
    pub fn start(lab: &Lab, address: Ipv4Addr) -> Sshd {
        Sshd::start_with(lab, address, "")
    }

    /// As [`Sshd::start`], with one more line of settings.
    #[track_caller]
    pub fn start_with(lab: &Lab, address: Ipv4Addr, line: &str) -> Sshd {
        // `sshd` requires this empty directory, which its systemd unit normally creates.
        std::fs::create_dir_all("/run/sshd").expect("root may make it");
        let name = format!("sshd-{address}");
        // Stub these programs, because ssh sessions run on the test host. The host's users and
        // other tests' Slurm jobs must not make a device busy, and a faulty test must not reboot
        // the host.
        if !lab.folder.join("stubs").exists() {
            for program in ["ps", "systemctl", "who"] {
                lab.write_script(&format!("stubs/{program}"), "");
            }
        }
        // Override HOME, so that the shell does not read the start-up files of the user running the
        // tests.
        let home = lab.folder.display();
        let lines = format!("SetEnv HOME={home} PATH={home}/stubs:/usr/bin:/bin\n{line}");
        let settings = settings_file(lab, address, &lines);
        let mut sshd = command("/usr/sbin/sshd", &["-D", "-e", "-f", &settings]);
        let process = lab.in_device_netns(|| Process::start(lab, &name, &mut sshd));
        Sshd(process.wait_until_ready(|process| process.output().contains("Server listening")))
    }

    /// Returns the number of successful logins.
    pub fn login_count(&self) -> usize {
        self.0.output().matches("Accepted publickey").count()
    }

    /// Pauses the daemon, so that it accepts connections but never responds.
    pub fn freeze(&self) {
        self.0.freeze();
    }
}
