//! Locates the programs under test and runs them to completion.

use crate::disk_use::DISK_SETTINGS;
use std::ffi::OsStr;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// The deadline of [`run`].
const RUN_LIMIT: Duration = Duration::from_secs(600);
/// Timeout for reaping a killed program. A process blocked on a frozen disk does not exit.
const KILL_LIMIT: Duration = Duration::from_secs(5);

/// The exit status and output of a program.
#[derive(Clone, Debug)]
pub struct ProgramOutput {
    /// The exit status; -1 if a signal ended it.
    pub code: i32,
    /// Its standard output.
    pub out: String,
    /// Its standard error.
    pub err: String,
}

impl ProgramOutput {
    /// Its standard output, if it ended with 0.
    ///
    /// # Panics
    /// It did not.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "it failed:\n{}{}", self.out, self.err);
        self.out
    }
}

/// The folder of the profile that the running program was built in, such as `target/debug`: a
/// test lies in its `deps`, a program in the folder itself.
///
/// # Panics
/// The program was moved out of its target folder.
pub fn profile_folder() -> PathBuf {
    let program = std::env::current_exe().expect("a process knows its program");
    let folder = program.parent().expect("a program lies in a folder");
    let folder = if folder.ends_with("deps") { folder.parent() } else { Some(folder) };
    folder.expect("a test lies in <target>/<profile>/deps").to_owned()
}

/// `tiebeamd`: the variable `TIEBEAMD_BIN`, or the one built with the test.
///
/// # Panics
/// It is not there.
pub fn tiebeamd_program() -> PathBuf {
    locate_binary("TIEBEAMD_BIN", "tiebeamd")
}

/// A command of `tiebeamd` with [`DISK_SETTINGS`], and no setting from this process's environment.
///
/// # Panics
/// The program is not there.
pub fn tiebeamd_command() -> Command {
    daemon_command_for(&tiebeamd_program())
}

/// Like `tiebeamd_command`, for the build at `program`.
pub fn daemon_command_for(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("TIEBEAMD_") {
            command.env_remove(name);
        }
    }
    command.envs(DISK_SETTINGS);
    command
}

/// `tiebeam`: the variable `TIEBEAM_BIN`, or the one built with the test.
///
/// # Panics
/// It is not there.
pub fn client_program() -> PathBuf {
    locate_binary("TIEBEAM_BIN", "tiebeam")
}

fn locate_binary(variable: &str, name: &str) -> PathBuf {
    let path = match std::env::var_os(variable) {
        Some(path) => PathBuf::from(path),
        None => profile_folder().join(name),
    };
    assert!(
        path.is_file(),
        "{} is missing: build it with `tests/run build`, or set {variable}",
        path.display()
    );
    path
}

/// Runs a prepared command to its end, with `input` on its standard input.
///
/// # Panics
/// It cannot be started, or does not end within ten minutes.
#[track_caller]
pub fn run(command: &mut Command, input: &str) -> ProgramOutput {
    run_within(RUN_LIMIT, command, input)
}

/// [`run`] with another deadline.
///
/// # Panics
/// It cannot be started, or it runs or its output is open after `limit`. Then it is killed, but its
/// children are not, and the message has its output so far.
#[track_caller]
pub fn run_within(limit: Duration, command: &mut Command, input: &str) -> ProgramOutput {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let name = command.get_program().to_owned();
    let mut child = command
        .spawn()
        .unwrap_or_else(|error| panic!("{} cannot be started: {error}", name.display()));
    let mut stdin = child.stdin.take().expect("it is piped");
    let input = input.to_owned();
    std::thread::spawn(move || {
        // A program that does not read its input closes the pipe: that is no failure.
        let _ = std::io::Write::write_all(&mut stdin, input.as_bytes());
    });
    let (status, printed) = collect_output(&mut child, limit);
    let [out, err] = printed.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let Some(status) = status else {
        let _ = child.kill();
        wait_for_exit(&mut child, Instant::now() + KILL_LIMIT);
        panic!("{} did not end within {limit:?}:\n{out}{err}", name.display());
    };
    ProgramOutput { code: status.code().unwrap_or(-1), out, err }
}

/// Returns the exit status, or `None` after `limit`, with standard output and standard error.
fn collect_output(child: &mut Child, limit: Duration) -> (Option<ExitStatus>, [Vec<u8>; 2]) {
    let deadline = Instant::now() + limit;
    let (sender, chunks) = sync_channel(16);
    spawn_reader(child.stdout.take().expect("it is piped"), 0, sender.clone());
    spawn_reader(child.stderr.take().expect("it is piped"), 1, sender);
    let mut printed = [Vec::new(), Vec::new()];
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        match chunks.recv_timeout(left) {
            Ok((stream, chunk)) => printed[stream].extend_from_slice(&chunk),
            Err(RecvTimeoutError::Timeout) => break,
            Err(RecvTimeoutError::Disconnected) => {
                return (wait_for_exit(child, deadline), printed);
            }
        }
    }
    (None, printed)
}

/// Sends a pipe's bytes with the number of its stream. The thread is never joined, because a
/// grandchild may keep the pipe open.
fn spawn_reader(
    mut pipe: impl Read + Send + 'static,
    stream: usize,
    sender: SyncSender<(usize, Vec<u8>)>,
) {
    std::thread::spawn(move || {
        let mut buffer = [0; 1 << 16];
        loop {
            let count = match pipe.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result.expect("a pipe can be read"),
            };
            if count == 0 || sender.send((stream, buffer[..count].to_vec())).is_err() {
                return;
            }
        }
    });
}

fn wait_for_exit(child: &mut Child, deadline: Instant) -> Option<ExitStatus> {
    loop {
        let status = child.try_wait().expect("a child that was started can be waited for");
        if status.is_some() || Instant::now() >= deadline {
            return status;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A command with arguments.
pub fn command<S: AsRef<OsStr>>(program: impl AsRef<OsStr>, arguments: &[S]) -> Command {
    let mut command = Command::new(&program);
    if Path::new(&program).file_name().is_some_and(|name| name == "tiebeam") {
        // Keeps the client from caching the member list in the user's cache directory.
        command.env("XDG_CACHE_HOME", "/dev/null");
    }
    command.args(arguments);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_gives_its_status_and_both_outputs() {
        let ended = run(&mut command("sh", &["-c", "cat; echo err >&2; exit 3"]), "out");
        assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (3, "out", "err\n"));
    }

    #[test]
    #[should_panic(expected = "sh did not end within 3s:\nbegun")]
    fn a_program_that_hangs_fails_with_its_output() {
        let mut hangs = command("sh", &["-c", "echo begun; exec sleep 600"]);
        run_within(Duration::from_secs(3), &mut hangs, "");
    }
}
