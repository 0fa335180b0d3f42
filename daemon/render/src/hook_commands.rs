//! Runs a template's `check`, `reload` and `verify` commands, and checks that the node can still
//! reach the other nodes afterwards.

use super::private_output::PrivateOutput;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, Uid, User};
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tiebeam_os::switch_user;

const REACH_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const STAGED: &str = "{staged}";
/// The argument after `render` that selects [`exec_as_user`].
pub(crate) const AS_USER: &str = "--as-user";

/// A template's `check`, `reload` or `verify` command, already authorized by the node's exec
/// policy.
#[derive(Clone, Serialize, Deserialize)]
pub struct Hook {
    pub program: PathBuf,
    pub argv: Vec<String>,
    /// The uid and gid to switch to.
    pub account: Option<(u32, u32)>,
    /// The value of `PATH`.
    pub search: String,
}

impl Hook {
    pub(crate) fn has_staged_file_placeholder(&self) -> bool {
        self.argv.iter().any(|word| word.contains(STAGED))
    }

    fn user(&self) -> Option<User> {
        let uid = self.account.map_or_else(Uid::effective, |(uid, _)| uid.into());
        User::from_uid(uid).ok().flatten()
    }

    fn to_command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.arg0(self.argv.first().cloned().unwrap_or_default()).args(self.argv.iter().skip(1));
        command.env_clear().env("PATH", &self.search).env("LANG", "C.UTF-8");
        if let Some(user) = self.user() {
            command.env("HOME", user.dir).env("USER", &user.name).env("LOGNAME", &user.name);
        }
        command
    }

    /// Runs the command with a timeout, replacing `{staged}` in its arguments with the path
    /// `staged`. `name` is `check`, `reload` or `verify`, for use in messages. With `private_log`,
    /// the output is kept from the job, and is written to that file after a failure.
    pub(crate) fn run(
        &self,
        name: &str,
        staged: &Path,
        private_log: Option<&Path>,
        timeout_s: u64,
    ) -> Result<(), String> {
        // A closed log must not end the step between its rename and its check.
        let logged =
            writeln!(std::io::stdout(), "{}{name}", tiebeam_proto::rollout::HEADING_PREFIX);
        let argv = self.argv.iter().map(|word| word.replace(STAGED, &staged.to_string_lossy()));
        let hook = Hook { argv: argv.collect(), ..self.clone() };
        let mut command = hook.to_command();
        if self.account.is_some() {
            // The standard library cannot give a child the supplementary groups of a user.
            command = Command::new("/proc/self/exe");
            command.args([super::SUBCOMMAND, AS_USER, &serde_json::json!(hook).to_string()]);
        }
        if logged.is_err() {
            // A command such as `curl` fails if it cannot print.
            command.stdout(Stdio::null()).stderr(Stdio::null());
        }
        let Some(log) = private_log else { return run_with_timeout(name, command, timeout_s) };
        let output = PrivateOutput::capture(&mut command)
            .map_err(|error| format!("`{name}` cannot start: {error}"))?;
        let ended = run_with_timeout(name, command, timeout_s);
        let output = output.finish();
        ended.map_err(|why| match super::private_output::save(&output, log) {
            Ok(()) => format!("{why}; its output may quote a secret, and is in {}", log.display()),
            Err(error) => format!("{why}; its output cannot be kept: {error}"),
        })
    }
}

fn run_with_timeout(name: &str, mut command: Command, timeout_s: u64) -> Result<(), String> {
    let spawned = command.stdin(Stdio::null()).process_group(0).spawn();
    let program = command.get_program();
    let mut child =
        spawned.map_err(|error| format!("`{name}` cannot start {program:?}: {error}"))?;
    let group = Pid::from_raw(child.id().cast_signed());
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait()));
    let Ok(Ok(status)) = receiver.recv_timeout(Duration::from_secs(timeout_s)) else {
        let _ = killpg(group, Signal::SIGKILL);
        return Err(format!("`{name}` did not end within {timeout_s} s (`timeout_s`)"));
    };
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(format!("`{name}` ended with exit status {code}")),
        None => Err(format!("`{name}` ended by signal {}", status.signal().unwrap_or(0))),
    }
}

/// Replaces this process with the command in its last argument, as that command's user.
pub(crate) fn exec_as_user() -> ExitCode {
    let exec = || -> Result<std::convert::Infallible, String> {
        let json = std::env::args().next_back().unwrap_or_default();
        let hook: Hook = serde_json::from_str(&json).map_err(|it| it.to_string())?;
        let ((uid, gid), user) = hook.account.zip(hook.user()).ok_or("its user is gone")?;
        // Give the user ownership of the output pipe. Otherwise the program could not open
        // `/dev/stderr`. For `tiebeam render` the output may be a file or a terminal instead.
        let output = std::fs::read_link("/proc/self/fd/1").unwrap_or_default();
        if output.to_string_lossy().starts_with("pipe:") {
            let _ = std::os::unix::fs::fchown(std::io::stdout(), Some(uid), None);
        }
        switch_user(&user.name, uid, gid)?;
        Err(hook.to_command().exec().to_string())
    };
    let Err(why) = exec();
    eprintln!("it cannot start: {why}");
    ExitCode::from(127)
}

/// The addresses of the other voters, and the number of them that this node must reach after an
/// installation. A voter needs enough to form a majority, and a learner needs one.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct QuorumCheck {
    pub addresses: Vec<String>,
    pub needed: usize,
}

fn accepts_connection(address: &str) -> bool {
    let mut found = address.to_socket_addrs().into_iter().flatten();
    found.any(|socket| TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT).is_ok())
}

impl QuorumCheck {
    /// Fails unless enough voters accept a TCP connection in time. The check opens new connections,
    /// because a faulty firewall rule usually still lets established ones pass.
    pub(crate) fn check(&self) -> Result<(), String> {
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
