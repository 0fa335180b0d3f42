//! The shim: a process that supervises one command and outlives the daemon.
//!
//! The shim supervises the program from its start until its last process exits. It captures the
//! output, enforces the timeout, stops the process tree on request (SIGTERM, or the file `stop`),
//! and writes the result to the journal. It has one thread and no async runtime. The daemon starts
//! it as `tiebeamd exec-shim`. The shim knows nothing of jobs or the cluster, and uses none of the
//! daemon's files outside its command's directory.

use super::journal::{JournalDir, JournalLine, LockedJournal};
use super::output_capture::{OutputWriter, Redactor};
use super::process_tree::{ChildExit, ProcessTree, reap_exited_children};
use super::spec::{
    CommandExitDetails, CommandOutcomeKind, LaunchSpec, ShimRequest, read_shim_frame,
    write_shim_frame,
};
use super::stdin_writer::{StdinWriter, set_nonblocking};
use crate::CommandRunnerError;
use crate::plugin::run_monitor::Monitor;
use crate::procfs::ProcessIdentity;
use nix::sys::{
    prctl,
    resource::{Resource, setrlimit},
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
    stat::{Mode, umask},
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, PipeReader, Read, Write},
    os::fd::AsFd,
    path::PathBuf,
    process::{ExitCode, Stdio},
    time::{Duration, Instant, SystemTime},
};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeamd_store::crash_point::crash_point;
use zeroize::Zeroizing;

/// The first command-line argument that makes `tiebeamd` run as a shim, the supervisor of one
/// command.
pub const SHIM_ARGUMENT: &str = "exec-shim";
/// The line that the shim (the command's supervisor process) prints to tell the daemon that it has
/// taken over the command. The shim prints it only after syncing that fact to the command's
/// journal.
pub(crate) const RUNNING: &str = "running";
/// Maximum time to keep reading output after the program has exited. Its remaining children are
/// then killed.
const LINGER: Duration = Duration::from_millis(500);
/// The delay and the time limit for retrying a journal write. The shim waits for free disk space
/// rather than lose a command's result.
const APPEND_RETRY_DELAY: Duration = Duration::from_millis(500);
const APPEND_RETRY_LIMIT: Duration = Duration::from_secs(3600);
/// Interval between SIGKILLs for a process tree that keeps forking.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of leftover processes that a command's result lists by name.
const LISTED_PROCESSES_MAX: usize = 3;
/// Maximum size of one read of the program's output. It equals a pipe's capacity.
const READ_BYTES: usize = 64 << 10;

/// Entry point of `tiebeamd exec-shim`: to be called from `main` before any thread or runtime is
/// started. Reads its arguments from the process.
pub fn shim_main() -> ExitCode {
    let Some(arguments) = ShimArguments::parse(std::env::args_os().skip(2)) else {
        let _ = writeln!(io::stderr(), "{SHIM_ARGUMENT} is started by the daemon only");
        return ExitCode::from(2);
    };
    let dir = JournalDir { folder: arguments.folder };
    let Some(nonce) = arguments.nonce else {
        return super::launcher::exec_or_report_error(&dir);
    };
    match Supervisor::claim_attempt_and_start(&dir, &nonce) {
        Ok(Some(supervisor)) => supervisor.run(),
        Ok(None) => ExitCode::SUCCESS,
        Err(reason) => {
            void_start_attempt(&dir, &nonce, &reason);
            let _ = writeln!(io::stdout(), "{reason}");
            ExitCode::FAILURE
        }
    }
}

struct ShimArguments {
    folder: PathBuf,
    /// The nonce that identifies this attempt to start the command. `None` if this process is the
    /// shim's child, which executes the program.
    nonce: Option<String>,
}

impl ShimArguments {
    fn parse(mut from: impl Iterator<Item = OsString>) -> Option<ShimArguments> {
        let mut folder = None;
        let mut nonce = None;
        while let Some(name) = from.next() {
            match name.to_str()? {
                "--dir" => folder = Some(PathBuf::from(from.next()?)),
                "--nonce" => nonce = Some(from.next()?.into_string().ok()?),
                _ => return None,
            }
        }
        Some(ShimArguments { folder: folder?, nonce })
    }
}

/// Marks a pending start attempt as void in the journal, to record that the program did not run.
fn void_start_attempt(dir: &JournalDir, nonce: &str, why: &str) {
    let Ok(mut journal) = LockedJournal::lock(dir) else {
        return;
    };
    if journal.summary.is_attempt_pending(nonce) {
        let line = JournalLine::Void { nonce: nonce.to_owned(), why: why.to_owned() };
        let _ = journal.append(line);
    }
}

/// Closes every file descriptor above standard error. The daemon sets close-on-exec on its own
/// descriptors, but a library may not.
pub(crate) fn close_inherited_fds() {
    let Ok(entries) = fs::read_dir("/proc/self/fd") else {
        return;
    };
    let open: Vec<i32> =
        entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > 2) {
        // Ignore errors. The list includes the descriptor that was used to read `/proc/self/fd`,
        // which is already closed.
        let _ = nix::unistd::close(descriptor);
    }
}

/// Hardens the shim's process before it reads any secret.
fn harden_process() -> Result<SignalFd, String> {
    close_inherited_fds();
    umask(Mode::from_bits_truncate(0o077));
    std::env::set_current_dir("/").map_err(error_context("the root directory"))?;
    prctl::set_dumpable(false).map_err(error_context("dumpable"))?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0).map_err(error_context("the core limit"))?;
    prctl::set_child_subreaper(true).map_err(error_context("subreaper"))?;
    let mut blocked = SigSet::empty();
    // Also block the signals that a terminal sends, such as SIGINT and SIGHUP. They are meant to
    // stop the daemon, and this supervisor process must keep running when the daemon exits.
    let signals = [
        Signal::SIGTERM,
        Signal::SIGCHLD,
        Signal::SIGHUP,
        Signal::SIGINT,
        Signal::SIGQUIT,
        Signal::SIGTSTP,
        Signal::SIGUSR1,
        Signal::SIGUSR2,
    ];
    for signal in signals {
        blocked.add(signal);
    }
    blocked.thread_block().map_err(error_context("the signal mask"))?;
    SignalFd::with_flags(&blocked, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
        .map_err(error_context("signalfd"))
}

/// Returns a closure that prefixes an error with `what`.
fn error_context<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> String {
    move |error| format!("{what}: {error}")
}

/// Wall clock in microseconds since 1970.
pub(crate) fn wall_clock_us() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StopCause {
    Timeout,
    Cancelled,
    /// A process other than the daemon sent SIGTERM to the shim, for example at system shutdown.
    External,
}

/// Supervises one running command.
struct Supervisor<'a> {
    dir: &'a JournalDir,
    signals: SignalFd,
    tree: ProcessTree,
    program: i32,
    stdin: StdinWriter,
    output_pipe: Option<PipeReader>,
    capture: OutputWriter,
    started: Instant,
    started_us: i64,
    deadline: Option<Instant>,
    grace: Duration,
    stop: Option<StopCause>,
    kill_at: Option<Instant>,
    exit: Option<(ChildExit, Instant)>,
    leave_running: bool,
    sandbox: Option<Monitor>,
}

impl<'a> Supervisor<'a> {
    /// Reads the daemon's request, records in the command's journal that this process takes over
    /// the start attempt, and starts the program.
    ///
    /// Returns `None` if the command has already ended and the journal records that, because it was
    /// stopped early or could not start. On error the program did not run, and the caller may mark
    /// the attempt as abandoned in the journal.
    fn claim_attempt_and_start(
        dir: &'a JournalDir,
        nonce: &str,
    ) -> Result<Option<Supervisor<'a>>, String> {
        let signals = harden_process()?;
        let (mut request, input) = read_shim_request()?;
        let mut tree = ProcessTree::for_own_descendants(&cgroup_name(dir, nonce));
        claim_start_attempt(dir, nonce, &tree)?;
        // The journal now records that this process may run the program, so every exit path must
        // write a result. Write the other files in the command's directory only from here on.
        // Before the claim above succeeded, another supervisor process for the same command could
        // have been using them.
        crash_point("shim.running");
        let _ = writeln!(io::stdout(), "{RUNNING}");
        if dir.stop_marker_path().exists() {
            record_not_started(
                dir,
                &tree,
                CommandOutcomeKind::Cancelled,
                "stopped before it began".to_owned(),
            );
            return Ok(None);
        }
        tree.create_cgroup();
        request.launch.cgroup.clone_from(&tree.cgroup);
        request.launch.parent = nix::unistd::getpid().as_raw();
        match Supervisor::spawn_program(dir, signals, tree.clone(), request, &input) {
            Ok(supervisor) => Ok(Some(supervisor)),
            Err(error) => {
                let why = format!("the program could not be started: {error}");
                record_not_started(dir, &tree, CommandOutcomeKind::Failed, why);
                Ok(None)
            }
        }
    }

    fn spawn_program(
        dir: &'a JournalDir,
        signals: SignalFd,
        tree: ProcessTree,
        request: ShimRequest,
        input: &[u8],
    ) -> io::Result<Supervisor<'a>> {
        let output = dir.output_path();
        let end = dir.output_tail_path();
        let secret_input: &[u8] = if request.stdin_is_secret { input } else { &[] };
        let sandbox = Monitor::begin(&request.launch, &request.secrets)?;
        let redactor = Redactor::new(request.secrets, secret_input);
        let capture = OutputWriter::create(&output, end, request.output_bytes_max, redactor)?;
        let started = Instant::now();
        let started_us = wall_clock_us();
        let timeout = request.timeout_us.map(Duration::from_micros);
        let (program, stdin, output_pipe) = spawn_launcher(dir, &request.launch, input)?;
        Ok(Supervisor {
            dir,
            signals,
            tree,
            program,
            stdin,
            output_pipe: Some(output_pipe),
            capture,
            started,
            started_us,
            deadline: timeout.and_then(|timeout| started.checked_add(timeout)),
            grace: Duration::from_micros(request.grace_us),
            stop: None,
            kill_at: None,
            exit: None,
            leave_running: request.leave,
            sandbox,
        })
    }

    /// Supervises until the program and its process tree have ended, then journals the result.
    fn run(mut self) -> ExitCode {
        if let Ok(mut journal) = LockedJournal::lock(self.dir) {
            let _ = journal.append_unsynced(JournalLine::Spawned { pid: self.program });
        }
        crash_point("shim.spawned");
        while !self.is_finished() {
            self.wait_for_events();
            self.handle_signals();
            self.stdin.write_nonblocking();
            self.read_output();
            self.enforce_deadlines();
            if let Some(sandbox) = &mut self.sandbox {
                sandbox.enforce_limits(&self.tree);
            }
        }
        let remark = self.kill_or_detach_leftovers();
        // Limit the final read, because a process outside the tree may hold the pipe and keep
        // writing (`systemd-run --pipe`).
        let until = Instant::now() + LINGER;
        while self.read_output() && Instant::now() < until {}
        self.record_result(remark)
    }

    /// Kills the processes that outlived the program, or detaches them if they should keep running.
    /// Returns a description of those processes for the command's result.
    fn kill_or_detach_leftovers(&self) -> Option<String> {
        let rest = self.tree.running_pids();
        let named = describe_processes(&rest);
        if self.leave_running && self.stop.is_none() {
            self.tree.detach();
            return (!rest.is_empty()).then(|| format!("{named} runs on behind the program"));
        }
        let (found, survivors) = self.tree.kill_and_reap();
        let killed = format!("{found} processes outlived the program and were killed: {named}");
        match survivors {
            0 => (found > 0).then_some(killed),
            _ => Some(format!("{killed}; {survivors} processes did not die of SIGKILL")),
        }
    }

    fn is_finished(&self) -> bool {
        self.exit.is_some_and(|(_, at)| self.output_pipe.is_none() || at.elapsed() >= LINGER)
    }

    /// Blocks until a signal arrives, a pipe is ready, or the next deadline passes.
    fn wait_for_events(&self) {
        let mut polled = vec![PollFd::new(&self.signals, PollFlags::IN)];
        if let Some(pipe) = &self.output_pipe {
            polled.push(PollFd::new(pipe, PollFlags::IN));
        }
        if let Some(pipe) = self.stdin.pipe() {
            polled.push(PollFd::new(pipe, PollFlags::OUT));
        }
        let linger = self.exit.and_then(|(_, at)| at.checked_add(LINGER));
        let measure_at = self.sandbox.as_ref().map(|sandbox| sandbox.measure_at);
        let next = [self.deadline, self.kill_at, linger, measure_at].into_iter().flatten().min();
        let time = next.map(|at| at.saturating_duration_since(Instant::now()));
        let time = time.and_then(|time| Timespec::try_from(time).ok());
        // Ignore the result of `poll`, including `EINTR`. Each operation that follows checks for
        // itself whether it can proceed.
        let _ = poll(&mut polled, time.as_ref());
    }

    fn handle_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            if signal.ssi_signo == Signal::SIGTERM as u32 {
                // Distinguish a cancellation from a SIGTERM that another process sent. Only the
                // daemon writes the stop marker file, and it does so before it sends the signal.
                let asked = self.dir.stop_marker_path().exists();
                self.begin_stop(if asked { StopCause::Cancelled } else { StopCause::External });
            }
        }
        for exit in reap_exited_children() {
            if exit.pid == self.program {
                self.exit = Some((exit, Instant::now()));
                self.deadline = None;
                self.kill_at = None;
            }
        }
    }

    /// Performs one non-blocking read of the output pipe. Returns false if no more data is
    /// available.
    fn read_output(&mut self) -> bool {
        let Some(pipe) = &mut self.output_pipe else {
            return false;
        };
        let mut bytes = [0; READ_BYTES];
        match pipe.read(&mut bytes) {
            Ok(0) => {
                self.output_pipe = None;
                false
            }
            Ok(read) => {
                self.capture.write(bytes.get(..read).unwrap_or_default());
                true
            }
            Err(error) => error.kind() == io::ErrorKind::Interrupted,
        }
    }

    fn enforce_deadlines(&mut self) {
        let now = Instant::now();
        if self.deadline.is_some_and(|at| now >= at) {
            self.begin_stop(StopCause::Timeout);
        }
        if self.kill_at.is_some_and(|at| now >= at) {
            self.tree.kill();
            self.kill_at = now.checked_add(KILL_INTERVAL);
        }
    }

    /// Begins to stop the command's processes. They are killed after the grace period.
    fn begin_stop(&mut self, why: StopCause) {
        if self.stop.is_some() || self.exit.is_some() {
            return;
        }
        self.stop = Some(why);
        self.deadline = None;
        self.kill_at = Instant::now().checked_add(self.grace);
        self.tree.signal(Signal::SIGTERM);
    }

    /// Writes the command's result to the journal and removes the cgroup.
    fn record_result(self, rest: Option<String>) -> ExitCode {
        let exit = self.exit.map(|(exit, _)| exit);
        let (status, signal) = exit.map_or((None, None), |exit| (exit.status, exit.signal));
        let captured = self.capture.finish();
        // `rest` describes the processes that outlived the program. If the program failed, prefix
        // that text with its exit status or signal. The job shows the text as the reason for the
        // failure, and would otherwise omit the real cause.
        let rest = rest.map(|rest| match (status, signal) {
            (Some(status @ 1..), _) => format!("exit status {status}; {rest}"),
            (_, Some(signal)) => format!("ended by signal {signal}; {rest}"),
            _ => rest,
        });
        let mut remarks: Vec<String> = captured.write_error.into_iter().chain(rest).collect();
        let refusal = fs::read_to_string(self.dir.launch_error_path()).unwrap_or_default();
        let launched = refusal.trim().is_empty();
        if !launched {
            remarks.insert(0, format!("the program could not be started: {}", refusal.trim()));
        }
        if self.stop == Some(StopCause::External) {
            remarks.push("stopped by SIGTERM from outside, as when its host shuts down".to_owned());
        }
        remarks.extend(self.sandbox.as_ref().and_then(Monitor::missing_landlock_warning));
        let failure = self.sandbox.and_then(|sandbox| sandbox.finish(self.dir).err());
        let is_sound = launched && failure.is_none();
        remarks.splice(..0, failure);
        let result = match (self.stop, status) {
            (Some(StopCause::Timeout), _) => CommandOutcomeKind::Timeout,
            (Some(StopCause::Cancelled), _) => CommandOutcomeKind::Cancelled,
            (None, Some(0)) if is_sound => CommandOutcomeKind::Ok,
            (None | Some(StopCause::External), _) => CommandOutcomeKind::Failed,
        };
        let took = i64::try_from(self.started.elapsed().as_micros()).unwrap_or(i64::MAX);
        let end = CommandExitDetails {
            result,
            status: status.filter(|_| launched),
            signal,
            started_us: self.started_us,
            // Use the monotonic clock for the duration, so that a wall clock step cannot distort
            // it.
            ended_us: self.started_us.saturating_add(took),
            output_bytes: captured.output_bytes,
            kept_bytes: captured.kept_bytes,
            output_sha256: captured.sha256,
            evidence: (!remarks.is_empty()).then(|| remarks.join("; ")),
        };
        crash_point("shim.ending");
        append_result_with_retry(self.dir, end);
        crash_point("shim.ended");
        self.tree.delete_cgroup();
        if let Some(pipe) = self.output_pipe.filter(|_| self.leave_running) {
            tiebeam_os::pipe::discard_rest(pipe);
        }
        ExitCode::SUCCESS
    }
}

/// Formats the first few processes by name and pid, and counts the rest.
fn describe_processes(pids: &[i32]) -> String {
    let name = |pid: &i32| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        format!("{} (process {pid})", name.trim())
    };
    let mut named: Vec<String> = pids.iter().take(LISTED_PROCESSES_MAX).map(name).collect();
    if pids.len() > LISTED_PROCESSES_MAX {
        named.push(format!("{} more", pids.len() - LISTED_PROCESSES_MAX));
    }
    named.join(", ")
}

/// Reads the complete request and the program's input. Fails if the daemon died while sending them,
/// so that nothing is started.
fn read_shim_request() -> Result<(ShimRequest, Zeroizing<Vec<u8>>), String> {
    let mut from =
        io::stdin().as_fd().try_clone_to_owned().map(File::from).map_err(error_context("stdin"))?;
    let (request, bytes): (ShimRequest, usize) =
        read_shim_frame(&mut from).map_err(error_context("the order is incomplete"))?;
    let mut input = Zeroizing::new(vec![0; bytes]);
    from.read_exact(&mut input).map_err(error_context("the order is incomplete"))?;
    Ok((request, input))
}

/// A readable cgroup name that is unique to this command and attempt.
fn cgroup_name(dir: &JournalDir, nonce: &str) -> String {
    let part = |name: Option<&std::ffi::OsStr>| {
        name.map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let job = part(dir.folder.parent().and_then(std::path::Path::file_name));
    let attempt: String = nonce.chars().rev().take(8).collect();
    format!("tiebeam-{job}-{}-{attempt}", part(dir.folder.file_name()))
}

/// Appends a `running` line to the journal. Fails if the start attempt was voided or the command
/// was refused meanwhile.
fn claim_start_attempt(dir: &JournalDir, nonce: &str, tree: &ProcessTree) -> Result<(), String> {
    let mut journal = LockedJournal::lock(dir).map_err(|error| error.format_with_sources())?;
    if !journal.summary.can_start_program(nonce, &NoFaults) {
        return Err("the attempt was taken back".to_owned());
    }
    let shim = ProcessIdentity::current().map_err(error_context("this process's start"))?;
    let cgroup = tree.cgroup.clone();
    let line =
        JournalLine::Running { nonce: nonce.to_owned(), shim, cgroup, at_us: wall_clock_us() };
    journal.append(line).map_err(|error| error.format_with_sources())
}

/// Spawns this binary again as a launcher, which switches to the command's OS user and executes the
/// program. A separate launcher lets the switch happen in a fresh process, without a `fork` that
/// would copy the shim's memory.
fn spawn_launcher(
    dir: &JournalDir,
    launch: &LaunchSpec,
    input: &[u8],
) -> io::Result<(i32, StdinWriter, PipeReader)> {
    // Write a blank line to allocate a disk block for this file. The child process can then store
    // the reason for a failed launch there, even if the disk has filled up meanwhile.
    fs::write(dir.launch_error_path(), "\n")?;
    let (output_reader, output_writer) = io::pipe()?;
    let mut command = super::launcher::command(dir, launch);
    command.stdin(Stdio::piped()).stderr(output_writer.try_clone()?).stdout(output_writer);
    let mut bytes = Zeroizing::new(Vec::new());
    write_shim_frame(&mut *bytes, launch, input)?;
    let mut child = command.spawn()?;
    set_nonblocking(&output_reader)?;
    let program = i32::try_from(child.id()).unwrap_or_default();
    Ok((program, StdinWriter::new(child.stdin.take(), bytes)?, output_reader))
}

/// Journals the result of a command whose program did not start, and removes its cgroup.
fn record_not_started(
    dir: &JournalDir,
    tree: &ProcessTree,
    result: CommandOutcomeKind,
    why: String,
) {
    let at_us = wall_clock_us();
    let end = CommandExitDetails {
        result,
        status: None,
        signal: None,
        started_us: at_us,
        ended_us: at_us,
        output_bytes: 0,
        kept_bytes: 0,
        output_sha256: None,
        evidence: Some(why),
    };
    append_result_with_retry(dir, end);
    tree.kill_and_reap();
    tree.delete_cgroup();
}

/// Appends the result to the journal, retrying for up to an hour.
fn append_result_with_retry(dir: &JournalDir, end: CommandExitDetails) {
    let begun = Instant::now();
    let append = || -> Result<(), CommandRunnerError> {
        LockedJournal::lock(dir)?.append(JournalLine::Ended(Box::new(end.clone())))
    };
    while let Err(error) = append() {
        // Give up if the command's directory was removed, because no process waits for the result
        // then.
        let is_gone = !dir.folder.exists();
        if is_gone || begun.elapsed() >= APPEND_RETRY_LIMIT {
            let _ = writeln!(io::stderr(), "{}", error.format_with_sources());
            return;
        }
        std::thread::sleep(APPEND_RETRY_DELAY);
    }
}
