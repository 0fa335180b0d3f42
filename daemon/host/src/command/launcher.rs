//! The last step of starting a command: the shim's child executes the program.
//!
//! This module sets up the process before `exec`: session, cgroup, user, limits and working
//! directory. It reads a frame from standard input and leaves the remaining input to the program.
//!
//! Errors are written to the file `launch` in the command's directory. The shim creates that file,
//! and it is opened before the user changes. A failed start can therefore always be distinguished
//! from a program that exits with 127, even on a full disk.

use super::journal::JournalDir;
use super::spec::{LaunchSpec, read_shim_frame};
use crate::plugin::sandbox::is_landlock_available;
use nix::{
    sys::{
        prctl,
        signal::{SigSet, Signal},
        stat::{Mode, umask},
    },
    unistd::{getppid, setsid},
};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::{fd::AsFd, unix::fs::MetadataExt, unix::fs::fchown, unix::process::CommandExt},
    path::Path,
    process::{Command, ExitCode},
};

/// The exit status of a failed launch. The reason is in the command's `launch` file.
const EXIT_LAUNCH_FAILED: u8 = 127;
/// Makes the OOM killer choose a command's process before the daemon.
const OOM_SCORE_ADJUST: &str = "500";

/// The arguments of the probe for an action on a device. It is the daemon's own executable, so it
/// is its own launcher. That saves one `exec` for each machine.
const PROBE_ARGUMENTS: [&str; 2] = ["device", "act"];
const LAUNCH_FLAG: &str = "--launch";

/// The command by which the shim starts a launcher.
pub(super) fn command(dir: &JournalDir, launch: &LaunchSpec) -> Command {
    let own = Path::new("/proc/self/exe");
    let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    // The program's environment must not reach a process that has more rights than the program.
    let is_probe = launch.argv.iter().skip(1).eq(PROBE_ARGUMENTS)
        && !launch.account.change
        && launch.sandbox.is_none()
        && !launch.env.keys().any(|name| name.starts_with("LD_"))
        && identity(&launch.program) == identity(own);
    let mut command = if is_probe { build_command(launch) } else { Command::new(own) };
    if is_probe {
        command.arg(LAUNCH_FLAG);
    } else {
        command.arg0("tiebeamd").args([crate::SHIM_ARGUMENT, "--dir"]).env_clear();
    }
    command.arg(&dir.folder);
    command
}

/// Runs the probe, after the launcher's steps if a shim has started it.
pub fn launch_probe(probe: fn() -> ExitCode) -> ExitCode {
    match std::env::args_os().skip_while(|word| word != LAUNCH_FLAG).nth(1) {
        Some(folder) => run_or_report_error(&JournalDir { folder: folder.into() }, |_| Ok(probe())),
        None => probe(),
    }
}

/// Replaces this process with the program. Returns only on failure.
pub(crate) fn exec_or_report_error(dir: &JournalDir) -> ExitCode {
    run_or_report_error(dir, exec_program)
}

fn run_or_report_error(
    dir: &JournalDir,
    run: impl FnOnce(LaunchSpec) -> Result<ExitCode, String>,
) -> ExitCode {
    let _ = prctl::set_dumpable(false);
    super::shim_supervisor::close_inherited_fds();
    // Open the file for a launch error without truncating it. The shim (the command's supervisor
    // process) has written a blank line to it, so a disk block is already allocated even if the
    // disk is now full.
    let Ok(mut error_file) = OpenOptions::new().write(true).open(dir.launch_error_path()) else {
        return ExitCode::from(EXIT_LAUNCH_FAILED);
    };
    prepare_process().and_then(run).unwrap_or_else(|reason| {
        let _ = error_file.write_all(reason.as_bytes());
        ExitCode::from(EXIT_LAUNCH_FAILED)
    })
}

fn prepare_process() -> Result<LaunchSpec, String> {
    let mut input =
        io::stdin().as_fd().try_clone_to_owned().map(File::from).map_err(error_context("stdin"))?;
    let (launch, _): (LaunchSpec, usize) =
        read_shim_frame(&mut input).map_err(error_context("the launch order"))?;
    drop(input);
    SigSet::empty().thread_set_mask().map_err(error_context("the signal mask"))?;
    setsid().map_err(error_context("setsid"))?;
    if let Some(cgroup) = &launch.cgroup {
        // Ignore a failure to join the cgroup. The shim (the command's supervisor process) can
        // still find the command's processes, because they are its descendants.
        let _ = fs::write(cgroup.join("cgroup.procs"), "0");
    }
    // Enable transparent huge pages again. The daemon disables them for itself, but programs such
    // as databases are slower without them.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
    let _ = fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJUST);
    umask(Mode::from_bits_truncate(0o022));
    if let Some(limit) = launch.open_files_max {
        crate::open_file_limit::lower_limit(limit)
            .map_err(error_context("the limit of open files"))?;
    }
    let shares_user = !launch.account.change && launch.account.uid != 0;
    let sandbox = launch.sandbox.as_ref().filter(|_| shares_user || is_landlock_available());
    let scopes_signals = shares_user || launch.account.name == "nobody";
    let rules = sandbox.map(|sandbox| sandbox.build_rules(scopes_signals)).transpose();
    let rules = rules.map_err(error_context("the rules of Landlock"))?;
    change_user(&launch)?;
    // Prevent setuid programs (sudo, or ping without capabilities) from granting privileges to a
    // command.
    prctl::set_no_new_privs().map_err(error_context("no_new_privs"))?;
    if let Some(rules) = rules {
        let status = rules.restrict_self().map_err(error_context("Landlock"))?;
        if status.ruleset == landlock::RulesetStatus::NotEnforced {
            return Err("this kernel does not enforce Landlock".to_owned());
        }
    }
    // Set the parent-death signal after changing the user, because that change clears it. The
    // signal never comes if the shim has already exited, so check the parent next.
    prctl::set_pdeathsig(Signal::SIGKILL).map_err(error_context("the parent-death signal"))?;
    if getppid().as_raw() != launch.parent {
        return Err("the shim has gone".to_owned());
    }
    let cwd = launch.cwd.as_deref().unwrap_or("/".as_ref());
    std::env::set_current_dir(cwd)
        .map_err(error_context(&format!("the working directory {}", cwd.display())))?;
    Ok(launch)
}

fn exec_program(launch: LaunchSpec) -> Result<ExitCode, String> {
    let error = build_command(&launch).exec();
    let name = format!("the program {}", launch.program.display());
    Err(explain_missing_interpreter(&launch.program, &error)
        .map_or_else(|| error_context(&name)(error), |why| format!("{name}: {why}")))
}

/// Explains "not found" for a script that exists: its interpreter is missing.
fn explain_missing_interpreter(program: &Path, error: &io::Error) -> Option<String> {
    if error.kind() != io::ErrorKind::NotFound {
        return None;
    }
    let mut head = Vec::new();
    File::open(program).ok()?.take(256).read_to_end(&mut head).ok()?;
    let line = head.split(|byte| *byte == b'\n').next()?.strip_prefix(b"#!")?;
    let line = String::from_utf8_lossy(line);
    let interpreter = line.split_whitespace().next().unwrap_or_default();
    Some(match line.ends_with('\r') {
        true => format!(
            "its first line ends as Windows ends lines, so {interpreter} is not found: save it \
             with Unix line ends"
        ),
        false => format!("its first line names {interpreter}, which is not there"),
    })
}

fn build_command(launch: &LaunchSpec) -> Command {
    let mut command = Command::new(&launch.program);
    let mut argv = launch.argv.iter();
    if let Some(name) = argv.next() {
        command.arg0(name);
    }
    command
        .args(argv)
        .env_clear()
        .env("PATH", &launch.path)
        .env("LANG", "C.UTF-8")
        .env("HOME", &launch.account.home)
        .env("USER", &launch.account.name)
        .env("LOGNAME", &launch.account.name)
        .envs(&launch.env);
    if let Some(sandbox) = &launch.sandbox {
        command
            .env("HOME", sandbox.home())
            .env("TMPDIR", sandbox.temporary_folder())
            // Python buffers a pipe, and would lose its log if the program is killed.
            .env("PYTHONUNBUFFERED", "1")
            .env("TIEBEAM_RESULT", sandbox.result_file());
    }
    command
}

fn change_user(launch: &LaunchSpec) -> Result<(), String> {
    let account = &launch.account;
    if !account.change {
        return Ok(());
    }
    // Give the new user ownership of the input and output pipes. Otherwise the program could not
    // open `/dev/stdin`, `/dev/stdout` or `/dev/stderr`.
    for pipe in [io::stdin().as_fd(), io::stdout().as_fd()] {
        fchown(pipe, Some(account.uid), None).map_err(error_context("the owner of the pipes"))?;
    }
    tiebeam_os::switch_user(&account.name, account.uid, account.gid)
}

/// Returns a closure that prefixes an error with `what`.
fn error_context<E: std::fmt::Display>(what: &str) -> impl FnOnce(E) -> String {
    let what = what.to_owned();
    move |error| format!("{what}: {error}")
}
