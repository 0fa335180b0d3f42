//! A child process under measurement, which is killed on drop.

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A running process.
pub struct Process(pub Child);

impl Process {
    /// Starts a program whose output goes to a file.
    pub fn start(command: &mut Command, log: &Path) -> Process {
        let file = std::fs::File::options().create(true).append(true).open(log);
        let file = file.expect("the folder is writable");
        let errors = file.try_clone().expect("a file can be shared");
        let child = command.stdin(Stdio::null()).stdout(file).stderr(errors).spawn();
        Process(child.unwrap_or_else(|error| panic!("{command:?} does not start: {error}")))
    }

    /// Kills the process with SIGKILL and waits for it.
    pub fn kill(&mut self) {
        self.0.kill().expect("a child can be killed");
        self.0.wait().expect("a child can be waited for");
    }

    /// Sends SIGSTOP, and waits until all threads have stopped.
    pub fn pause(&self) {
        kill(self.pid(), Signal::SIGSTOP).expect("a child can be stopped");
        waitpid(self.pid(), Some(WaitPidFlag::WUNTRACED)).expect("a child can be waited for");
    }

    pub fn resume(&self) {
        kill(self.pid(), Signal::SIGCONT).expect("a child can be continued");
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id() as i32)
    }

    /// Resident memory in MB.
    pub fn rss_mb(&self) -> f64 {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.0.id()));
        let text = text.unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or("0");
        line.trim().trim_end_matches(" kB").trim().parse::<f64>().unwrap_or(0.0) / 1024.0
    }

    /// CPU time so far, user and system, in milliseconds (a clock tick is ten).
    pub fn cpu_ms(&self) -> u64 {
        self.cpu_ticks() * 10
    }

    /// Clock ticks of CPU time so far, user and system.
    pub fn cpu_ticks(&self) -> u64 {
        let text = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id()));
        let text = text.unwrap_or_default();
        let after = text.rsplit(") ").next().unwrap_or_default().to_owned();
        let fields: Vec<&str> = after.split(' ').collect();
        [11, 12].iter().filter_map(|nth| fields.get(*nth)?.parse::<u64>().ok()).sum()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already. Its unwritten data is not needed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
