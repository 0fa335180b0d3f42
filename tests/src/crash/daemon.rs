//! The daemon under test in all crash rounds: one node in its own directory.
//!
//! Starts, stops and checks the process, independently of the workload. Dropping it kills the
//! process and removes the directory.

use super::processes::{self, Cgroup};
use super::rpc::Rpc;
use super::{Failure, Options};
use crate::disk_use::disk_temp_dir;
use crate::{Login, TestNode};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

/// Longest wait for the first answer of a daemon that was started.
const START_WAIT: Duration = tiebeam_testkit::PATIENCE;
/// Interval between checks for the first response.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A node under test.
pub struct CrashTestNode {
    pub node: TestNode,
    /// The file to which each command appends its key.
    pub marks: PathBuf,

    program: PathBuf,
    child: Option<Child>,
    cgroup: Option<Cgroup>,
    token: String,
}

/// The result of starting a daemon.
pub enum StartOutcome {
    /// The daemon answered an authenticated call after this time.
    Serving(Duration),
    /// The daemon exited by itself.
    Ended(ExitStatus),
    /// The daemon is running, but only reports that its data is damaged.
    Damaged,
}

/// Finds the daemon's executable: from the options, from `TIEBEAMD_BIN`, or next to the running
/// program.
///
/// # Errors
/// No executable was found.
pub fn program(options: &Options) -> Result<PathBuf, Failure> {
    let named =
        options.program.clone().or_else(|| std::env::var_os("TIEBEAMD_BIN").map(PathBuf::from));
    if let Some(path) = named {
        return Ok(path);
    }
    let own = std::env::current_exe()?;
    let beside = own.ancestors().skip(1).take(2).map(|folder| folder.join("tiebeamd"));
    beside
        .into_iter()
        .find(|path| path.is_file())
        .ok_or_else(|| "there is no tiebeamd: build it, or name it in TIEBEAMD_BIN".into())
}

/// Whether the executable was built with crash points. Only such a build contains the name of their
/// environment variable.
pub fn has_crash_points(program: &Path) -> bool {
    fs::read(program).is_ok_and(|bytes| memchr::memmem::find(&bytes, b"TIEBEAM_CRASH_AT").is_some())
}

/// Returns the loopback address 127.7.x.y for this process id and run number, so that concurrent
/// runs do not collide.
fn own_address(number: u8) -> SocketAddr {
    let process = (std::process::id() % 250 + 1) as u8;
    SocketAddr::from(([127, 7, process, number.max(1)], 20_003))
}

/// The name of the user that runs this.
fn current_user_name() -> Result<String, Failure> {
    let output = Command::new("id").arg("-un").output()?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

impl CrashTestNode {
    /// A folder for a run of this name, with the program in it.
    ///
    /// # Errors
    /// There is no program, or the folder cannot be made.
    pub fn new(name: &str, options: &Options) -> Result<CrashTestNode, Failure> {
        let above = options.folder.clone().unwrap_or_else(disk_temp_dir);
        let name = format!("tiebeam-{name}-{}", std::process::id());
        let folder = above.join(&name);
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder)?;
        // A build that runs beside this must not change what is started in the next round.
        let from = program(options)?;
        let program = folder.join("tiebeamd");
        fs::hard_link(&from, &program).or_else(|_| fs::copy(&from, &program).map(drop))?;
        let cgroup = Cgroup::make(&name);
        let settings = crate::Options {
            program: Some(program.clone()),
            folder: Some(folder.clone()),
            cgroup_procs: cgroup.as_ref().map(Cgroup::procs),
            ..crate::Options::default().fast_elections().at(own_address(options.number))
        };
        let settings = settings.set("exec.enabled", "true").set("exec.allow", "/bin/sh");
        let mut node = TestNode::without_data(settings.set("exec.users", &current_user_name()?));
        node.set_env("RUST_LOG", "info");
        let marks = folder.join("marks");
        Ok(CrashTestNode { node, marks, program, child: None, cgroup, token: String::new() })
    }

    /// The daemon's process id, while there is one.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    fn crash_mark(&self) -> PathBuf {
        self.node.folder.join("crash-point-hit")
    }

    /// Whether the daemon or one of its shims has hit the crash point that was named last.
    pub fn has_hit_crash_point(&self) -> bool {
        self.crash_mark().exists()
    }

    /// Starts the daemon and does not wait. `crash_at` names a crash point.
    pub fn launch(&mut self, crash_at: Option<&str>) {
        let mark = self.crash_mark();
        if crash_at.is_some() {
            let _ = fs::remove_file(&mark);
        }
        self.node.set_env("TIEBEAM_CRASH_AT", crash_at.unwrap_or_default());
        self.node.set_env("TIEBEAM_CRASH_MARK", &mark.to_string_lossy());
        self.node.start_without_wait();
        self.child = Some(self.node.take_process());
    }

    /// Starts the daemon and waits for the first answer.
    ///
    /// # Errors
    /// It cannot be started, or neither answers nor ends.
    pub async fn start(&mut self) -> Result<StartOutcome, Failure> {
        let begun = Instant::now();
        self.launch(None);
        self.wait_for_answer(begun).await
    }

    /// Waits until the daemon answers a logged-in user, or ends.
    ///
    /// # Errors
    /// Neither happens in time.
    pub async fn wait_for_answer(&mut self, begun: Instant) -> Result<StartOutcome, Failure> {
        let mut rpc = None;
        while begun.elapsed() < START_WAIT {
            if let Some(status) = self.ended()? {
                return Ok(StartOutcome::Ended(status));
            }
            if tokio::net::TcpStream::connect(self.node.address).await.is_ok() {
                if self.token.is_empty() {
                    self.log_in().await?;
                }
                let rpc = match &rpc {
                    Some(rpc) => rpc,
                    None => rpc.insert(self.rpc()?),
                };
                if rpc.call("user_state", json!([])).await.is_ok() {
                    return Ok(StartOutcome::Serving(begun.elapsed()));
                }
                if self.log_tail(20).contains("this node found damage") {
                    return Ok(StartOutcome::Damaged);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("no answer within {START_WAIT:?}: {}", self.log_tail(5)).into())
    }

    async fn log_in(&mut self) -> Result<(), Failure> {
        let rpc = Rpc::new(&self.node.ca_file, self.node.address, self.node.admin())?;
        let mut login = rpc.call("user_login", json!(["admin", self.node.password])).await?;
        let Value::String(token) = login["token"].take() else {
            return Err("user_login gave no token".into());
        };
        self.token = token;
        Ok(())
    }

    /// A client with a connection of its own.
    ///
    /// # Errors
    /// The CA file cannot be read.
    pub fn rpc(&self) -> Result<Rpc, Failure> {
        Rpc::new(&self.node.ca_file, self.node.address, Login::Bearer(self.token.clone()))
    }

    /// Returns the exit status if the daemon has exited. Returns it only once.
    ///
    /// # Errors
    /// Querying the process failed.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>, Failure> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Whether the daemon runs.
    ///
    /// # Errors
    /// Querying the process failed.
    pub fn is_running(&mut self) -> Result<bool, Failure> {
        self.ended()?;
        Ok(self.child.is_some())
    }

    /// Kills the daemon alone.
    ///
    /// # Errors
    /// It does not die.
    pub fn kill(&mut self) -> Result<(), Failure> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Kills the daemon and its shims; what the shims had started is left alone.
    ///
    /// # Errors
    /// It does not die.
    pub fn kill_with_shims(&mut self) -> Result<(), Failure> {
        // Suspend the daemon first, so that it cannot start another shim.
        self.signal_daemon("STOP");
        processes::signal("KILL", &processes::shims(&self.node.data));
        self.kill()
    }

    /// Kills the daemon, its shims, and everything that they started.
    ///
    /// # Errors
    /// Something does not die.
    pub fn kill_all(&mut self) -> Result<(), Failure> {
        match &self.cgroup {
            Some(cgroup) => cgroup.kill()?,
            None => {
                self.signal_daemon("STOP");
                let mut family = processes::process_tree(self.pid(), &self.node.data);
                let begun = Instant::now();
                while !family.is_empty() {
                    if begun.elapsed() > START_WAIT {
                        return Err(format!("these processes do not die: {family:?}").into());
                    }
                    processes::signal("KILL", &family);
                    self.kill()?;
                    family = processes::process_tree(None, &self.node.data);
                }
            }
        }
        self.kill()
    }

    /// Sends the daemon alone a signal.
    pub fn signal_daemon(&self, signal: &str) {
        processes::signal(signal, &BTreeSet::from_iter(self.pid()));
    }

    /// Describes the mechanism that kills all processes on this host.
    pub fn kill_method(&self) -> &'static str {
        match &self.cgroup {
            Some(cgroup) if cgroup.supports_kill() => "cgroup.kill",
            Some(_) => "each process of the cgroup",
            None => "each descendant (no cgroup of version 2 here)",
        }
    }

    /// Runs `tiebeamd check` on the stopped node. Returns whether it passed, and its output.
    ///
    /// # Errors
    /// It cannot be run.
    pub fn check(&self) -> Result<(bool, String), Failure> {
        let mut check = Command::new(&self.program);
        let output = check.arg("check").arg("--data").arg(&self.node.data).output()?;
        let text = [output.stdout, output.stderr].concat();
        Ok((output.status.success(), String::from_utf8_lossy(&text).into_owned()))
    }

    /// Truncates the daemon's log.
    ///
    /// # Errors
    /// The file cannot be emptied.
    pub fn clear_log(&self) -> Result<(), Failure> {
        Ok(fs::write(self.node.log_file(), "")?)
    }

    /// Returns the last lines of the daemon's log.
    pub fn log_tail(&self, lines: usize) -> String {
        let text = fs::read_to_string(self.node.log_file()).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for CrashTestNode {
    fn drop(&mut self) {
        let _ = self.kill_all();
        self.cgroup = None;
    }
}
