//! Runs a template's `check`, `reload` and `verify` commands, and checks that the node can still
//! reach the other nodes afterwards.

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const REACH_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const STAGED: &str = "{staged}";

/// A template's `check`, `reload` or `verify` command, already authorized by the node's exec
/// policy.
#[derive(Clone, Serialize, Deserialize)]
pub struct TemplateHookCommand {
    pub program: PathBuf,
    pub argv: Vec<String>,
    /// The uid and gid to switch to.
    pub account: Option<(u32, u32)>,
    /// The value of `PATH`.
    pub search: String,
}

impl TemplateHookCommand {
    pub(super) fn has_staged_file_placeholder(&self) -> bool {
        self.argv.iter().any(|word| word.contains(STAGED))
    }

    /// Runs the command with a timeout, replacing `{staged}` in its arguments with the path
    /// `staged`. `name` is `check`, `reload` or `verify`, for use in messages.
    pub(super) fn run(&self, name: &str, staged: &Path) -> Result<(), String> {
        println!("{}{name}", tiebeam_proto::rollout::HEADING_PREFIX);
        let mut argv = self.argv.iter().map(|word| word.replace(STAGED, &staged.to_string_lossy()));
        let mut command = Command::new(&self.program);
        command
            .arg0(argv.next().unwrap_or_default())
            .args(argv)
            .stdin(Stdio::null())
            .process_group(0);
        command.env_clear().env("PATH", &self.search).env("LANG", "C.UTF-8");
        if let Some((uid, gid)) = self.account {
            // Give the user ownership of the output pipe. Otherwise the program could not open
            // `/dev/stderr`.
            let _ = std::os::unix::fs::fchown(std::io::stdout(), Some(uid), None);
            command.uid(uid).gid(gid);
        }
        let mut child =
            command.spawn().map_err(|error| format!("`{name}` cannot start: {error}"))?;
        let group = Pid::from_raw(child.id().cast_signed());
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || sender.send(child.wait()));
        let Ok(Ok(status)) = receiver.recv_timeout(COMMAND_TIMEOUT) else {
            let _ = killpg(group, Signal::SIGKILL);
            return Err(format!("`{name}` did not end within 60 s"));
        };
        match status.code() {
            Some(0) => Ok(()),
            Some(code) => Err(format!("`{name}` ended with exit status {code}")),
            None => Err(format!("`{name}` ended by signal {}", status.signal().unwrap_or(0))),
        }
    }
}

/// The addresses of the other voters, and the number of them that this node must reach after an
/// installation. A voter needs enough to form a majority, and a learner needs one.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct PostInstallVoterReachabilityCheck {
    pub addresses: Vec<String>,
    pub needed: usize,
}

fn accepts_connection(address: &str) -> bool {
    let mut found = address.to_socket_addrs().into_iter().flatten();
    found.any(|socket| TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT).is_ok())
}

impl PostInstallVoterReachabilityCheck {
    /// Fails unless enough voters accept a TCP connection in time. The check opens new connections,
    /// because a faulty firewall rule usually still lets established ones pass.
    pub(super) fn check(&self) -> Result<(), String> {
        let deadline = Instant::now() + REACH_TIMEOUT;
        let (sender, receiver) = mpsc::channel();
        for address in self.addresses.iter().filter(|_| self.needed > 0) {
            let address = address.clone();
            let sender = sender.clone();
            std::thread::spawn(move || {
                while !accepts_connection(&address) {
                    std::thread::sleep(RETRY_DELAY);
                }
                sender.send(())
            });
        }
        let next = |_| receiver.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        let reached = (0..self.needed).try_for_each(next);
        reached.map_err(|_| {
            "with the new files, it did not reach the other nodes within 30 s".to_owned()
        })
    }
}
