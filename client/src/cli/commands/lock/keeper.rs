//! The second process of `tiebeam lock`. It runs the command, and ends all its processes before
//! the lock can pass on. It knows no cluster: the first process tells it of each renewal by a pipe.

use super::family::{self, Signals};
use super::{LOST, say};
use crate::cli::commands::render::block_on;
use crate::lock::{Lock, lost_at, now};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, setpgid, wait};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

const WORD: &str = "--keep-lock";
/// The time that killed processes have to go, and by which two clocks may differ.
const KILL_BEFORE: Duration = Duration::from_secs(2);
/// Timers stand still while the machine sleeps.
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(super) enum Order {
    Renewed(Duration),
    Signal(Signal),
    Lost,
}

impl Order {
    fn line(&self) -> String {
        match self {
            Order::Renewed(time) => format!("renewed {}\n", time.as_millis()),
            Order::Signal(signal) => format!("signal {}\n", signal.as_raw()),
            Order::Lost => "lost 0\n".to_owned(),
        }
    }

    fn parse(line: &str) -> Option<Order> {
        Some(match line.split_once(' ')? {
            ("renewed", ms) => Order::Renewed(Duration::from_millis(ms.parse().ok()?)),
            ("signal", number) => Order::Signal(Signal::from_named_raw(number.parse().ok()?)?),
            _ => Order::Lost,
        })
    }
}

/// As a shell gives it.
fn exit_status(status: ExitStatus) -> u8 {
    status.code().or(status.signal().map(|it| 128 + it)).unwrap_or(1) as u8
}

/// The first process's end of the keeper.
pub(super) struct Keeper {
    process: tokio::process::Child,
    orders: io::PipeWriter,
}

impl Keeper {
    pub fn start(command: &[String], lock: &Lock) -> io::Result<Keeper> {
        family::adopt_orphans()?;
        let (inherited, orders) = io::pipe()?;
        fcntl_setfd(&inherited, FdFlags::empty())?;
        rustix::io::ioctl_fionbio(&orders, true)?;
        // This path also works after an upgrade has replaced the program's file.
        let mut keeper = Command::new("/proc/self/exe");
        let terms = [lock.ttl, *lock.renewed.borrow()].map(|it| it.as_millis().to_string());
        keeper.arg0("tiebeam").args([WORD, &inherited.as_raw_fd().to_string()]).args(terms);
        keeper.args(command).env("TIEBEAM_FENCE", lock.fence().to_string());
        Ok(Keeper { process: tokio::process::Command::from(keeper).spawn()?, orders })
    }

    /// A keeper that gets no renewals ends the command.
    pub fn send(&mut self, order: &Order) {
        let _ = self.orders.write_all(order.line().as_bytes());
    }

    pub async fn wait(&mut self) -> io::Result<u8> {
        self.process.wait().await.map(exit_status)
    }
}

struct Watch {
    ttl: Duration,
    renewed: Duration,
    command: Pid,
    /// The command's, once its first process has ended.
    status: Option<u8>,
    is_lost: bool,
}

impl Watch {
    /// Returns whether a process is left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.command => {
                    self.status = Some(exit_status(ExitStatus::from_raw(status.as_raw())));
                }
                Ok(Some(_)) => {}
                ended => return ended.is_ok(),
            }
        }
    }

    fn lose(&mut self) {
        if !std::mem::replace(&mut self.is_lost, true) {
            family::signal_all(Signal::TERM, &[]);
        }
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Renewed(time) if !self.is_lost => self.renewed = time,
            Order::Signal(signal) if self.status.is_none() => {
                kill_process(self.command, signal).unwrap_or_default()
            }
            Order::Signal(signal) => _ = family::signal_all(signal, &[]),
            Order::Renewed(_) | Order::Lost => self.lose(),
        }
    }
}

async fn keep(pipe: &str, [ttl, renewed]: [Duration; 2], argv: &[String]) -> io::Result<u8> {
    family::adopt_orphans()?;
    let (_caught, mut ends) = (Signals::catch()?, signal(SignalKind::child())?);
    let orders = pipe::OpenOptions::new().open_receiver(format!("/proc/self/fd/{pipe}"))?;
    let mut orders = BufReader::new(orders).lines();
    if now() >= lost_at(renewed, ttl) {
        return Ok(LOST);
    }
    let command = match Command::new(&argv[0]).args(&argv[1..]).spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(error) => {
            say(&format!("cannot run {}: {error}", argv[0]));
            return Ok(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 });
        }
    };
    // The command stays in the terminal's group. A Ctrl-Z or a kill of that group must spare this
    // process, because the command may have others outside it.
    setpgid(None, None)?;
    let mut watch = Watch { ttl, renewed, command, status: None, is_lost: false };
    while watch.reap() && now() + KILL_BEFORE < watch.renewed + watch.ttl {
        tokio::select! {
            biased;
            line = orders.next_line() => match line?.as_deref().and_then(Order::parse) {
                Some(order) => watch.obey(order),
                // The first process is dead.
                None => break,
            },
            _ = ends.recv() => {}
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
        if now() >= lost_at(watch.renewed, watch.ttl) {
            watch.lose();
        }
    }
    let is_whole = !watch.is_lost && !watch.reap();
    Ok(watch.status.filter(|_| is_whole).unwrap_or(LOST))
}

/// Runs the keeper, if this process was started as one.
pub fn main() -> Option<ExitCode> {
    if std::env::args_os().nth(1)? != WORD {
        return None;
    }
    let words = Vec::from_iter(std::env::args().skip(2));
    let ([pipe, ttl, renewed], argv) = words.split_first_chunk().filter(|it| !it.1.is_empty())?;
    let terms = [ttl.parse().ok()?, renewed.parse().ok()?].map(Duration::from_millis);
    let kept = block_on(async { Ok(keep(pipe, terms, argv).await) });
    // A message may block, so it comes last.
    family::kill_all(&[]);
    let status = kept.map_err(io::Error::other).flatten().unwrap_or_else(|error| {
        say(&format!("cannot watch over the command: {error}"));
        1
    });
    Some(status.into())
}
