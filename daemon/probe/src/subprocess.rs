//! Running another program, with a limit on its time and on its output.

use crate::concurrency_limits::with_process_permit;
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
    mut command: Command,
    limit: Duration,
    bytes_max: u64,
) -> Result<SubprocessOutput, Failure> {
    with_process_permit(async {
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let mut child = command.spawn().map_err(|error| {
            let program = command.as_std().get_program().display();
            FailureKind::Failed.into_failure(format!("install {program} on the node: {error}"))
        })?;
        let mut group =
            ProcessGroupGuard(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
        let mut output = Vec::new();
        let mut errors = Vec::new();
        let out = capture_pipe(child.stdout.take(), &mut output, bytes_max);
        let err = capture_pipe(child.stderr.take(), &mut errors, OUTPUT_BYTES_MAX);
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
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(SubprocessOutput {
            timed_out: exit.is_err(),
            status: exit.ok().and_then(|exit| exit.ok()?.code()),
            output: text(&output),
            errors: text(&errors),
        })
    })
    .await
}

/// Reads a pipe to EOF and stores the first `bytes_max` bytes in `captured`.
async fn capture_pipe(
    pipe: Option<impl AsyncRead + Unpin>,
    captured: &mut Vec<u8>,
    bytes_max: u64,
) {
    let Some(mut pipe) = pipe else { return };
    let mut beginning = (&mut pipe).take(bytes_max);
    while beginning.read_buf(captured).await.is_ok_and(|count| count > 0) {}
    let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
}
