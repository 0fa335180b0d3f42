//! Reads processes from `/proc`: liveness, ancestry and exit.
//!
//! A process is identified by its pid, start time and boot id, so that a reused pid is never
//! mistaken for the earlier process. The shim (a command's supervisor process) uses this module to
//! track the command's processes, and the daemon uses it to track shims. The module signals only
//! the processes that it is given.

use nix::errno::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::{fs, io, os::fd::OwnedFd, time::Duration};
use tokio::io::{Interest, unix::AsyncFd};

/// The interval for polling a process on kernels without pidfd (before 5.3).
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Identifies one process uniquely, despite pid reuse and reboots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    /// The process id.
    pub pid: i32,
    /// The process's start time, in clock ticks after boot (field 22 of `/proc/<pid>/stat`).
    pub start_ticks: u64,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot_id: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcStat {
    /// The process's state letter, such as `R` or `Z`.
    pub state: char,
    /// The parent's process id.
    pub parent: i32,
    /// The process's start time, in clock ticks after boot.
    pub start_ticks: u64,
}

impl ProcStat {
    /// Whether the process is still running. A zombie counts as ended.
    pub fn is_running(&self) -> bool {
        !matches!(self.state, 'Z' | 'X' | 'x')
    }

    /// Parses the contents of `/proc/<pid>/stat`. The program's name may contain parentheses, so
    /// the fields are counted from the last `)`.
    pub fn parse(text: &str) -> Option<ProcStat> {
        let (_, fields) = text.rsplit_once(')')?;
        let mut fields = fields.split_ascii_whitespace();
        let state = fields.next()?.chars().next()?;
        let parent = fields.next()?.parse().ok()?;
        let start_ticks = fields.nth(17)?.parse().ok()?;
        Some(ProcStat { state, parent, start_ticks })
    }
}

/// Reads `/proc/<pid>/stat`. Returns `None` if there is no such process.
pub fn read_proc_stat(pid: i32) -> Option<ProcStat> {
    let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
    ProcStat::parse(&String::from_utf8_lossy(&bytes))
}

/// The id of this boot of the machine.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// The pids of all running descendants of `ancestor`, excluding `ancestor` itself.
pub fn running_descendants(ancestor: i32) -> Vec<i32> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let all: Vec<(i32, ProcStat)> = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter_map(|pid| Some((pid, read_proc_stat(pid)?)))
        .collect();
    let mut family = vec![ancestor];
    let mut next = 0;
    while let Some(&parent) = family.get(next) {
        family.extend(all.iter().filter(|(_, of)| of.parent == parent).map(|(pid, _)| *pid));
        next += 1;
    }
    let runs = |pid: &i32| all.iter().any(|(of, stat)| of == pid && stat.is_running());
    family.into_iter().skip(1).filter(runs).collect()
}

/// Like [`running_descendants`], but reads only the entries of this family. It can miss a process
/// whose sibling exits meanwhile, so it suits measuring and not killing. Returns `None` on a kernel
/// without `CONFIG_PROC_CHILDREN`.
pub fn sample_descendants(ancestor: i32) -> Option<Vec<i32>> {
    let mut unvisited = children(ancestor)?;
    let mut running = Vec::new();
    while let Some(pid) = unvisited.pop() {
        unvisited.extend(children(pid).unwrap_or_default());
        if read_proc_stat(pid).is_some_and(|stat| stat.is_running()) {
            running.push(pid);
        }
    }
    running.sort_unstable();
    running.dedup();
    Some(running)
}

/// The kernel lists a child under the thread that has started it.
fn children(pid: i32) -> Option<Vec<i32>> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let lists = threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok());
    let all = lists.reduce(|all, list| all + " " + &list)?;
    Some(all.split_ascii_whitespace().filter_map(|it| it.parse().ok()).collect())
}

impl ProcessIdentity {
    /// The identity of an existing process.
    pub fn from_pid(pid: i32) -> io::Result<ProcessIdentity> {
        let start_ticks = read_proc_stat(pid).ok_or(io::ErrorKind::NotFound)?.start_ticks;
        Ok(ProcessIdentity { pid, start_ticks, boot_id: boot_id()? })
    }

    /// The identity of the current process.
    pub fn current() -> io::Result<ProcessIdentity> {
        ProcessIdentity::from_pid(nix::unistd::getpid().as_raw())
    }

    /// Whether this process is still running. Another process with the same pid does not count.
    pub fn is_running(&self) -> bool {
        self.is_from_current_boot()
            && read_proc_stat(self.pid)
                .is_some_and(|now| now.is_running() && now.start_ticks == self.start_ticks)
    }

    /// Whether the process was started during the current boot.
    pub fn is_from_current_boot(&self) -> bool {
        boot_id().is_ok_and(|now| now == self.boot_id)
    }

    /// Sends a signal to this process. Returns false if it has exited.
    ///
    /// The pidfd is opened before the start time is compared, so the signal cannot reach a process
    /// that reuses the pid.
    pub fn signal(&self, signal: Signal) -> io::Result<bool> {
        match self.open_pidfd() {
            Ok(None) => Ok(false),
            Ok(Some(handle)) => was_signal_delivered(pidfd_send_signal(&handle, signal)),
            Err(error) if is_pidfd_unsupported(&error) => self.signal_by_pid(signal),
            Err(error) => Err(error),
        }
    }

    /// Sends the signal on a kernel without pidfd, after comparing the process's start time.
    fn signal_by_pid(&self, signal: Signal) -> io::Result<bool> {
        match Pid::from_raw(self.pid).filter(|_| self.is_running()) {
            Some(pid) => was_signal_delivered(kill_process(pid, signal)),
            None => Ok(false),
        }
    }

    /// Resolves when this process has exited.
    pub async fn wait_for_exit(&self) -> io::Result<()> {
        match self.open_pidfd() {
            Ok(None) => Ok(()),
            Ok(Some(handle)) => register_pidfd(handle)?.readable().await.map(drop),
            Err(error) if is_pidfd_unsupported(&error) => {
                while self.is_running() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Opens a pidfd for this process. Returns `None` if it has exited or is a zombie.
    fn open_pidfd(&self) -> io::Result<Option<OwnedFd>> {
        let Some(pid) = Pid::from_raw(self.pid) else {
            return Ok(None);
        };
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(handle) => Ok(self.is_running().then_some(handle)),
            Err(rustix::io::Errno::SRCH) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Whether the error means that pidfd is unavailable. Older container runtimes refuse unknown
/// system calls with `EPERM`.
fn is_pidfd_unsupported(error: &io::Error) -> bool {
    [Errno::ENOSYS, Errno::EPERM].iter().any(|no| error.raw_os_error() == Some(*no as i32))
}

/// Whether a signal was delivered. `ESRCH` means that the process has exited, and yields false.
fn was_signal_delivered(sent: rustix::io::Result<()>) -> io::Result<bool> {
    match sent {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::SRCH) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Registers a pidfd with tokio. The pidfd becomes readable when its process exits.
// The safe constructor is deprecated in favour of an unsafe constructor. An `OwnedFd` always meets
// the safety requirement, because it keeps its descriptor open until it is dropped.
#[expect(deprecated, reason = "unsound for other types only; this crate forbids unsafe code")]
fn register_pidfd(handle: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(handle, Interest::READABLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_full_of_brackets_does_not_shift_the_fields() {
        let text = "7 (a) R 1 (b) S 42 7 7 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 1 2";
        let stat = ProcStat::parse(text).unwrap();
        assert_eq!(stat, ProcStat { state: 'S', parent: 42, start_ticks: 98765 });
        assert!(ProcStat::parse("7 (a) S 42").is_none());
        assert!(ProcStat::parse("").is_none());
    }

    #[test]
    fn reused_pid_is_another_process() {
        let own = ProcessIdentity::current().unwrap();
        assert!(own.is_running());
        let earlier = ProcessIdentity { start_ticks: own.start_ticks - 1, ..own.clone() };
        assert!(!earlier.is_running());
        // If `earlier` were mistaken for this process, the signal would kill the test.
        assert!(!earlier.signal(Signal::KILL).unwrap());
        let other_boot = ProcessIdentity { boot_id: "another".into(), ..own };
        assert!(!other_boot.is_running());
        assert!(!other_boot.signal(Signal::KILL).unwrap());
    }

    #[test]
    fn where_there_is_no_pidfd_a_process_is_signalled_by_its_id() {
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let mark = ProcessIdentity::from_pid(i32::try_from(child.id()).unwrap()).unwrap();
        let earlier = ProcessIdentity { start_ticks: mark.start_ticks - 1, ..mark.clone() };
        assert!(!earlier.signal_by_pid(Signal::KILL).unwrap());
        assert!(mark.signal_by_pid(Signal::KILL).unwrap());
        child.wait().unwrap();
        assert!(!mark.signal_by_pid(Signal::KILL).unwrap());
    }
}
