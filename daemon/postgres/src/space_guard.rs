//! Runs a program that writes a copy of a database, and ends it before the disk is full.

use crate::disk_monitor::free_and_total_bytes;
use crate::format_path_error;
use crate::server_process::send_signal;
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::Duration;
use tiebeam_databases::disk_space;
use tiebeam_databases::size_units::format_size;

pub(crate) struct SpaceGuard {
    root: PathBuf,
    sockets: PathBuf,
    pub reserve_bytes_max: u64,
}

/// The output of a program, and the error if it was ended for lack of space.
pub(crate) struct Ended {
    pub output: Output,
    pub full_disk: Option<String>,
}

/// A file in memory keeps a program's messages also on a full disk.
fn memory_file() -> std::io::Result<File> {
    Ok(rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

fn read_all(mut file: File) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut bytes)).map(|_| bytes)
}

/// Kills a process and its descendants, which would otherwise keep writing.
pub(crate) fn kill_tree(pid: u32) {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    send_signal(pid, Signal::SIGKILL);
    children.unwrap_or_default().split_whitespace().flat_map(str::parse).for_each(kill_tree);
}

impl SpaceGuard {
    pub(crate) fn new(root: &Path, sockets: &Path) -> SpaceGuard {
        SpaceGuard {
            root: root.to_owned(),
            sockets: sockets.to_owned(),
            reserve_bytes_max: disk_space::reserve_bytes(true),
        }
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        free_and_total_bytes(&self.root).map_or(u64::MAX >> 1, |[free, _]| free)
    }

    pub(crate) fn reserve_bytes(&self) -> u64 {
        // A socket's lock file begins with its server's pid. Landlock hides `/proc/PID/cwd`.
        let running_pid = |entry: fs::DirEntry| {
            let lock = fs::read_to_string(entry.path()).ok()?;
            let pid: u32 = lock.lines().next()?.parse().ok()?;
            let program = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
            (program.trim_end() == "postgres").then_some(pid)
        };
        let mut entries = fs::read_dir(&self.sockets).into_iter().flatten().flatten();
        disk_space::reserve_bytes(entries.find_map(running_pid).is_some())
            .min(self.reserve_bytes_max)
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let free = self.free_bytes();
        if free >= self.reserve_bytes_max || free >= self.reserve_bytes() {
            return Ok(());
        }
        Err(format!(
            "the disk of {} is too full for this copy: {} is free, and {} must stay free; free \
             some space, or use a larger disk",
            self.root.display(),
            format_size(free),
            format_size(self.reserve_bytes())
        ))
    }

    /// Runs a program to its end, and calls `pause` while it waits.
    pub(crate) fn watch(
        &self,
        command: &mut Command,
        pause: &mut dyn FnMut(&Child),
    ) -> Result<Ended, String> {
        let program = PathBuf::from(command.get_program());
        let mut run = || -> std::io::Result<Ended> {
            let (stdout, stderr) = (memory_file()?, memory_file()?);
            let mut child =
                command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn()?;
            let mut full_disk = None;
            let status = loop {
                let ended = child.try_wait()?;
                if !ended.is_some_and(|status| status.success()) {
                    full_disk = full_disk.or_else(|| self.check().err());
                }
                match ended {
                    Some(status) => break status,
                    None if full_disk.is_some() => kill_tree(child.id()),
                    None => {}
                }
                pause(&child);
            };
            let output = Output { status, stdout: read_all(stdout)?, stderr: read_all(stderr)? };
            Ok(Ended { output, full_disk })
        };
        run().map_err(format_path_error("run", &program))
    }

    /// Runs a program with `input`, and calls `poll` every few milliseconds.
    pub(crate) fn run(
        &self,
        command: &mut Command,
        input: &str,
        poll: &mut dyn FnMut(&Child),
    ) -> Result<Output, String> {
        let stdin = memory_file().and_then(|mut file| {
            file.write_all(input.as_bytes())?;
            file.rewind().map(|()| file)
        });
        let stdin = stdin.map_err(format_path_error("run", Path::new(command.get_program())))?;
        let ended = self.watch(command.stdin(stdin), &mut |child| {
            poll(child);
            std::thread::sleep(Duration::from_millis(5));
        })?;
        ended.full_disk.map_or(Ok(ended.output), Err)
    }
}
