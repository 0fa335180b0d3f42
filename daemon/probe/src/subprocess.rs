//! Running another program, with a limit on its time and on its output.

use crate::concurrency_limits::with_process_permit;
use crate::live_output::LiveOutput;
use rustix::fs::{MemfdFlags, Mode, fchmod, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Stdio;
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

/// Maximum bytes of a program's output that are captured per device.
pub const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// The part of that limit which is kept for the end, where a program says why it has failed.
pub(crate) const TAIL_BYTES: usize = 16 << 10;
/// Stands for the middle of an output that exceeds its limit.
pub const GAP: &str = "\n[some output is left out]\n";
/// Time to wait for remaining output after the program exits. A grandchild may keep the pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Default)]
pub struct SubprocessOutput {
    /// The exit status; `None` after a signal.
    pub status: Option<i32>,
    /// Whether the program was killed because it timed out.
    pub timed_out: bool,
    /// Standard output, which is also captured if the program timed out.
    pub output: String,
    /// Standard error.
    pub errors: String,
}

impl SubprocessOutput {
    /// The last line of standard error, which usually has the program's error message.
    pub fn last_error_line(&self) -> &str {
        self.errors.trim().lines().last().unwrap_or("no message")
    }
}

/// Kills the program's process group on drop, which happens on a timeout or a cancellation.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        let _ = self.0.map(|leader| kill_process_group(leader, Signal::KILL));
    }
}

/// Creates a command with no stdin and the `C.UTF-8` locale, so that its messages are in English.
pub fn new_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("LC_ALL", "C.UTF-8").stdin(Stdio::null());
    command
}

/// Creates an in-memory file as input for a program, so that secrets never reach a disk.
pub fn create_memory_file(content: &str) -> Result<File, Failure> {
    let make = || -> std::io::Result<File> {
        let file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
        fchmod(&file, Mode::RUSR)?;
        file.write_all_at(content.as_bytes(), 0)?;
        Ok(file)
    };
    make().map_err(|error| {
        FailureKind::Failed.into_failure(format!("cannot make a file in memory: {error}"))
    })
}

/// Runs a program and captures its output. The timeout `limit` starts when the process is spawned.
pub async fn run_with_limits(
    command: Command,
    limit: Duration,
    bytes_max: u64,
) -> Result<SubprocessOutput, Failure> {
    run_and_pass_on(command, limit, bytes_max, &[]).await
}

/// Like [`run_with_limits`]. If `live` is not empty, it gets standard output and standard error.
pub(crate) async fn run_and_pass_on(
    mut command: Command,
    limit: Duration,
    bytes_max: u64,
    live: &[LiveOutput],
) -> Result<SubprocessOutput, Failure> {
    with_process_permit(async {
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let mut child = command.spawn().map_err(|error| {
            let program = command.as_std().get_program().display();
            FailureKind::Failed.into_failure(format!("install {program} on the node: {error}"))
        })?;
        let mut group =
            ProcessGroupGuard(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
        let mut output = Capture::new(bytes_max);
        let mut errors = Capture::new(OUTPUT_BYTES_MAX);
        let out = output.read(child.stdout.take(), live.first());
        let err = errors.read(child.stderr.take(), live.last());
        let exit = tokio::time::timeout(limit, async {
            tokio::select! {
                biased;
                _ = async { tokio::join!(out, err) } => {}
                () = async {
                    let _ = child.wait().await;
                    tokio::time::sleep(DRAIN_TIMEOUT).await;
                } => {}
            }
            child.wait().await
        });
        let exit = exit.await;
        // Do not kill the group once the child is reaped, because its pid may be reused.
        group.0.take_if(|_| child.id().is_none());
        Ok(SubprocessOutput {
            timed_out: exit.is_err(),
            status: exit.ok().and_then(|exit| exit.ok()?.code()),
            output: output.into_text(),
            errors: errors.into_text(),
        })
    })
    .await
}

/// The beginning and the end of what a pipe has carried.
struct Capture {
    bytes: Vec<u8>,
    head_bytes: usize,
    has_gap: bool,
}

impl Capture {
    fn new(bytes_max: u64) -> Capture {
        Capture { bytes: Vec::new(), head_bytes: bytes_max as usize - TAIL_BYTES, has_gap: false }
    }

    async fn read(&mut self, pipe: Option<impl AsyncRead + Unpin>, live: Option<&LiveOutput>) {
        let Some(mut pipe) = pipe else { return };
        while let Ok(count @ 1..) = pipe.read_buf(&mut self.bytes).await {
            live.inspect(|live| live.push(&self.bytes[self.bytes.len() - count..]));
            if self.bytes.len() > self.head_bytes + TAIL_BYTES {
                self.bytes.drain(self.head_bytes..self.bytes.len() - TAIL_BYTES);
                self.has_gap = true;
            }
        }
    }

    fn into_text(mut self) -> String {
        if self.has_gap {
            self.bytes[self.head_bytes..][..GAP.len()].copy_from_slice(GAP.as_bytes());
        }
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}
