//! The descendants of this process, and the signals that they get from it.

use rustix::process::{Pid, Signal, WaitOptions, getpgrp, getpid, kill_process, wait};
use std::collections::HashMap;
use std::task::Poll;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

const PASSED_ON: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Makes this process the parent of each orphan below it, so that none escapes.
pub fn adopt_orphans() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::process::set_child_subreaper(Some(getpid()))?);
    #[cfg(not(target_os = "linux"))]
    Err(std::io::Error::other("only Linux can find all processes of a command"))
}

fn descendants(spared: &[Pid]) -> Vec<Pid> {
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    let process = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        // The name in parentheses can have any bytes.
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let fields = std::str::from_utf8(stat.rsplit(|it| *it == b')').next()?).ok()?;
        Some((Pid::from_raw(fields.split_whitespace().nth(1)?.parse().ok()?)?, pid))
    };
    for (parent, pid) in
        std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(process)
    {
        children.entry(parent).or_default().push(pid);
    }
    let (mut found, mut open) = (Vec::new(), vec![getpid()]);
    while let Some(parent) = open.pop() {
        let mut own = children.remove(&parent).unwrap_or_default();
        own.retain(|pid| !spared.contains(pid));
        found.extend(&own);
        open.extend(own);
    }
    found
}

/// The descendants that this process has now.
pub fn present() -> Vec<Pid> {
    if wait(WaitOptions::NOHANG).is_ok() { descendants(&[]) } else { Vec::new() }
}

/// Returns whether it has found any.
pub fn signal_all(signal: Signal, spared: &[Pid]) -> bool {
    let all = descendants(spared);
    for pid in &all {
        // It may have ended meanwhile.
        let _ = kill_process(*pid, signal);
    }
    !all.is_empty()
}

/// Returns when no other descendant is left.
pub fn kill_all(spared: &[Pid]) {
    while let Ok(ended) = wait(WaitOptions::NOHANG) {
        if ended.is_none() {
            if !signal_all(Signal::KILL, spared) && !spared.is_empty() {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Whether this process was started with the signal ignored, as by `nohup`.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()).unwrap_or(0);
    mask >> (signal.as_raw() - 1) & 1 == 1
}

/// The terminal sends the signals of its keys to the command too.
fn has_terminal() -> bool {
    let terminal = std::fs::File::open("/dev/tty");
    terminal.is_ok_and(|it| rustix::termios::tcgetpgrp(&it) == Ok(getpgrp()))
}

/// While this exists, the usual signals do not end the process.
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub fn catch() -> std::io::Result<Signals> {
        let wanted = PASSED_ON.into_iter().filter(|it| !is_ignored(*it));
        let streams = wanted.map(|it| Ok((it, unix::signal(SignalKind::from_raw(it.as_raw()))?)));
        streams.collect::<std::io::Result<_>>().map(Signals)
    }

    /// The next signal that the command has not got by itself.
    pub async fn next_for_child(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            for (signal, stream) in &mut self.0 {
                while let Poll::Ready(Some(())) = stream.poll_recv(context) {
                    if ![Signal::INT, Signal::QUIT].contains(signal) || !has_terminal() {
                        return Poll::Ready(*signal);
                    }
                }
            }
            Poll::Pending
        })
        .await
    }
}
