//! Finds and stops all processes of a command.
//!
//! This module owns a command's cgroup. With cgroup v2 (`Delegate=yes` in the unit), the kernel
//! tracks the whole tree and kills it at once. Otherwise the shim acts as subreaper and scans for
//! descendants until none is left. Both methods find a child that called `setsid`. Only the shim's
//! descendants and the members of its cgroup are ever signalled.

use crate::procfs::{read_proc_stat, running_descendants, sample_descendants};
use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// After SIGKILL, survivors are reported once this time has passed. A process in an uninterruptible
/// wait dies only when its device answers.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Removal of a cgroup that is still in use is retried for this long.
const REMOVE_WAIT: Duration = Duration::from_secs(1);
/// Interval for polling processes that are being killed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The processes of one command.
#[derive(Clone, Debug)]
pub(crate) struct ProcessTree {
    /// The path of the command's cgroup, if cgroups are available.
    pub cgroup: Option<PathBuf>,
    reaper: i32,
}

/// A child of the shim that ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChildExit {
    pub pid: i32,
    pub status: Option<i32>,
    pub signal: Option<i32>,
}

impl ProcessTree {
    /// The tree of this process's descendants, with a cgroup path if cgroup v2 is available. The
    /// cgroup is not created yet. The command's journal must record the path first, so that the
    /// daemon can find and remove the cgroup if this process crashes.
    pub fn for_own_descendants(name: &str) -> ProcessTree {
        let reaper = nix::unistd::getpid().as_raw();
        ProcessTree { cgroup: child_cgroup_path(name), reaper }
    }

    /// Creates the cgroup. On failure the tree continues without one.
    pub fn create_cgroup(&mut self) {
        self.cgroup = self.cgroup.take().filter(|cgroup| try_create_cgroup(cgroup));
    }

    /// Creates a tree from a cgroup alone, to find the processes that a vanished shim left behind.
    pub fn from_cgroup(cgroup: Option<PathBuf>) -> ProcessTree {
        // `reaper` is the pid whose descendants belong to the tree. The value 0 disables the search
        // for descendants.
        ProcessTree { cgroup, reaper: 0 }
    }

    /// The pids of the tree's running processes.
    pub fn running_pids(&self) -> Vec<i32> {
        let has_none = self.reaper == 0 || !has_children();
        let mut members = if has_none { Vec::new() } else { running_descendants(self.reaper) };
        if let Some(cgroup) = &self.cgroup {
            collect_cgroup_pids(cgroup, &mut members);
        }
        members.sort_unstable();
        members.dedup();
        members.retain(|pid| *pid > 1 && *pid != self.reaper);
        members
    }

    /// The running processes, at a cost that does not grow with the machine's other processes.
    pub fn sample_pids(&self) -> Vec<i32> {
        sample_descendants(self.reaper).unwrap_or_else(|| self.running_pids())
    }

    /// Signals every process once.
    pub fn signal(&self, signal: Signal) {
        for pid in self.running_pids() {
            // Ignore errors, because a process that has already exited needs no signal.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    /// Sends SIGKILL to every process once. A process forked meanwhile is left for the next call.
    pub fn kill(&self) {
        if let Some(cgroup) = &self.cgroup {
            let _ = fs::write(cgroup.join("cgroup.kill"), "1");
        }
        self.signal(Signal::SIGKILL);
    }

    /// Kills and reaps processes until none is left, or until the timeout. The program's own exit
    /// status must already have been collected. Returns the numbers of processes found and of
    /// survivors.
    pub fn kill_and_reap(&self) -> (usize, usize) {
        let begun = Instant::now();
        let mut found = self.running_pids();
        let mut left = found.clone();
        while !left.is_empty() && begun.elapsed() < KILL_TIMEOUT {
            self.kill();
            std::thread::sleep(POLL_INTERVAL);
            if self.reaper != 0 {
                reap_exited_children();
            }
            left = self.running_pids();
            found.extend(&left);
        }
        found.sort_unstable();
        found.dedup();
        (found.len(), left.len())
    }

    /// Detaches all processes so that they keep running. They move to the parent cgroup, which
    /// holds the shim, and their OOM score adjustment is reset.
    pub fn detach(&self) {
        let above = self.cgroup.as_ref().and_then(|cgroup| cgroup.parent());
        let begun = Instant::now();
        let mut pids = self.running_pids();
        loop {
            for pid in pids {
                let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "0");
                if let Some(above) = above {
                    // A process that has ended meanwhile need not be moved.
                    let _ = fs::write(above.join("cgroup.procs"), pid.to_string());
                }
            }
            // A child that was forked before its parent moved is still in the cgroup.
            pids = ProcessTree::from_cgroup(self.cgroup.clone()).running_pids();
            if pids.is_empty() || begun.elapsed() > KILL_TIMEOUT {
                return;
            }
        }
    }

    /// Removes the cgroup, killing any process that has just joined it. The cgroup remains if a
    /// process does not die.
    pub fn delete_cgroup(&self) {
        let Some(cgroup) = &self.cgroup else { return };
        let begun = Instant::now();
        remove_cgroup(cgroup);
        while cgroup.exists() && begun.elapsed() < REMOVE_WAIT {
            // Detached processes are still descendants, and must not be killed.
            ProcessTree::from_cgroup(self.cgroup.clone()).kill();
            std::thread::sleep(POLL_INTERVAL);
            remove_cgroup(cgroup);
        }
    }
}

/// Whether this process has a child. This process is a subreaper, so orphaned descendants become
/// its children. Having no child therefore means having no descendant, and the caller can skip
/// scanning `/proc` for them.
fn has_children() -> bool {
    let without_reaping =
        WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT | WaitPidFlag::__WALL;
    nix::sys::wait::waitid(nix::sys::wait::Id::All, without_reaping) != Err(Errno::ECHILD)
}

/// Reaps every exited child of this process, including orphans that were reparented to it.
pub(crate) fn reap_exited_children() -> Vec<ChildExit> {
    let mut exits = Vec::new();
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, status)) => {
                exits.push(ChildExit { pid: pid.as_raw(), status: Some(status), signal: None });
            }
            Ok(WaitStatus::Signaled(pid, signal, _)) => {
                let signal = Some(signal as i32);
                exits.push(ChildExit { pid: pid.as_raw(), status: None, signal });
            }
            Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return exits,
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => return exits,
        }
    }
}

/// The path of a child of this process's cgroup. Returns `None` if cgroup v2 is not mounted.
fn child_cgroup_path(name: &str) -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    Some(parse_cgroup_dir(&mounts, &own)?.join(name))
}

/// Creates a cgroup. Returns false if that is not permitted, or if the kernel lacks `cgroup.kill`
/// (before Linux 5.14).
fn try_create_cgroup(cgroup: &Path) -> bool {
    match fs::create_dir(cgroup) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return false,
        _ => {}
    }
    if cgroup.join("cgroup.kill").exists() && cgroup.join("cgroup.procs").exists() {
        return true;
    }
    let _ = fs::remove_dir(cgroup);
    false
}

/// Derives the directory of a process's v2 cgroup from the contents of its `mountinfo` and `cgroup`
/// files.
fn parse_cgroup_dir(mounts: &str, own: &str) -> Option<PathBuf> {
    let own = own.lines().find_map(|line| line.strip_prefix("0::"))?;
    let (root, mount) = mounts.lines().find_map(|line| {
        let (fields, kind) = line.split_once(" - ")?;
        let mut fields = fields.split(' ').skip(3);
        let root = fields.next()?;
        let mount = fields.next()?;
        (kind.split(' ').next() == Some("cgroup2")).then_some((root, mount))
    })?;
    // Make the cgroup's path relative to the mount's root. In a container, only a subtree of the
    // cgroup hierarchy is mounted.
    let below = Path::new(own).strip_prefix(root).ok()?;
    let mount = mount.replace("\\040", " ");
    Some(Path::new(&mount).join(below))
}

/// Appends the pids of the running processes in a cgroup and its descendants to `members`.
fn collect_cgroup_pids(cgroup: &Path, members: &mut Vec<i32>) {
    let text = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    let runs = |pid: &i32| read_proc_stat(*pid).is_some_and(|stat| stat.is_running());
    members.extend(text.lines().filter_map(|line| line.parse().ok()).filter(runs));
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect_cgroup_pids(&entry.path(), members);
        }
    }
}

fn remove_cgroup(cgroup: &Path) {
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path());
        }
    }
    let _ = fs::remove_dir(cgroup);
}

#[cfg(test)]
mod tests {
    use super::parse_cgroup_dir;
    use std::path::PathBuf;

    #[test]
    fn the_cgroup_is_found_in_every_kind_of_mount() {
        let hybrid = "31 23 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n\
                      38 31 0:35 / /sys/fs/cgroup/freezer rw - cgroup cgroup rw,freezer\n\
                      41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";
        let own = "8:pids:/\n0::/system.slice/tiebeamd.service\n";
        let expected = "/sys/fs/cgroup/unified/system.slice/tiebeamd.service";
        assert_eq!(parse_cgroup_dir(hybrid, own), Some(PathBuf::from(expected)));
        let part = "41 31 0:38 /system.slice /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n";
        assert_eq!(parse_cgroup_dir(part, own), Some("/sys/fs/cgroup/tiebeamd.service".into()));
        let elsewhere = "41 31 0:38 /user.slice /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n";
        assert_eq!(parse_cgroup_dir(elsewhere, own), None);
        assert_eq!(parse_cgroup_dir("31 23 0:28 / /sys rw - sysfs sysfs rw\n", own), None);
        assert_eq!(parse_cgroup_dir(hybrid, "8:pids:/\n"), None);
    }
}
