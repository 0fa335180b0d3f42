//! Starts, finds, signals and stops the processes of one PostgreSQL server.
//!
//! A process counts as part of the server if its working directory is the server's data directory.
//! Unlike a stored process id, this test matches neither an unrelated process that has reused the
//! id, nor a zombie, which has no working directory.

use crate::control_file::PostgresControlFile;
use crate::instance_directory::PostgresInstanceDirectory;
use crate::programs::PostgresBinDirectory;
use crate::{format_path_error, server_config, server_log, timeline_files};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::server_parameters::is_reserved_parameter;
use tiebeam_databases::wal_archive_state::WalSegment;

/// The signals for a fast, an immediate and a forced stop, each with the time that it may take.
const STOP_STEPS: [(Signal, Duration); 3] = [
    (Signal::SIGINT, Duration::from_secs(10)),
    (Signal::SIGQUIT, Duration::from_secs(3)),
    (Signal::SIGKILL, Duration::from_secs(5)),
];
const START_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct PostmasterProcess {
    data: PathBuf,
    pid: Option<u32>,
    /// The postmaster as a child of this process. It is `None` if an earlier run of the agent, the
    /// process that supervises PostgreSQL, started the server.
    child: Option<Child>,
}

fn is_postgres_pid_of_data_dir(pid: u32, data: &Path) -> bool {
    process_matches_name_and_cwd(pid, "postgres", data)
}

fn process_matches_name_and_cwd(pid: u32, program: &str, data: &Path) -> bool {
    let is_in_data = |cwd: PathBuf| {
        let cwd = cwd.to_string_lossy();
        Path::new(cwd.trim_end_matches(" (deleted)")) == data
    };
    fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(is_in_data)
        && fs::read_to_string(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.trim_end() == program)
}

pub(crate) fn send_signal(pid: u32, signal: Signal) {
    if let Ok(pid @ 2..) = i32::try_from(pid) {
        // Ignore errors, because the process may have just exited.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// A process that serves a connection has `HOST(PORT)` or `[local]` in its title.
fn is_client(title: &str) -> bool {
    let port = |word: &str| word.strip_suffix(')')?.rsplit_once('(')?.1.parse::<u16>().ok();
    title.split([' ', '\0']).any(|word| word == "[local]" || port(word).is_some())
}

/// PostgreSQL appends `waiting` to the startup process's title during a conflict with a query.
fn is_blocked_replay(title: &str) -> bool {
    let is_waiting = title.trim_end_matches([' ', '\0']).ends_with(" waiting");
    is_waiting && title.contains(": startup ") && !is_client(title)
}

fn read_nth_line(path: &Path, number: usize) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.lines().nth(number)?.trim().to_owned())
}

impl PostmasterProcess {
    /// Adopts the server that runs in the data directory, if there is one.
    pub(crate) fn adopt(data: &Path) -> PostmasterProcess {
        let pid = read_nth_line(&data.join("postmaster.pid"), 0).and_then(|line| line.parse().ok());
        PostmasterProcess { data: data.to_owned(), pid, child: None }
    }

    pub(crate) fn of_child(data: &Path, child: Child) -> PostmasterProcess {
        PostmasterProcess { data: data.to_owned(), pid: Some(child.id()), child: Some(child) }
    }

    /// Stops the server in fast mode, however long its last checkpoint takes.
    pub(crate) fn stop_cleanly(&mut self) -> Result<(), String> {
        self.running_pid().into_iter().for_each(|pid| send_signal(pid, Signal::SIGINT));
        while self.running_pid().is_some() {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.stop_and_wait()
    }

    /// The postmaster's process id, while it runs.
    pub(crate) fn running_pid(&mut self) -> Option<u32> {
        let is_running = match &mut self.child {
            Some(child) => matches!(child.try_wait(), Ok(None)),
            None => self.pid.is_some_and(|pid| is_postgres_pid_of_data_dir(pid, &self.data)),
        };
        self.pid = self.pid.filter(|_| is_running);
        self.pid
    }

    pub(crate) fn is_program_deleted(&self) -> bool {
        let program = self.pid.and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
        program.is_some_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
    }

    pub(crate) fn accepts_connections(&self) -> bool {
        read_nth_line(&self.data.join("postmaster.pid"), 7).as_deref() == Some("ready")
    }

    /// Whether somebody has told the server to shut down.
    pub(crate) fn is_stopping(&self) -> bool {
        read_nth_line(&self.data.join("postmaster.pid"), 7).as_deref() == Some("stopping")
    }

    /// Whether somebody has started the server by hand, with a parameter that users may not set.
    /// The agent's session cannot see all of those, because it has values of its own.
    pub(crate) fn has_reserved_options(&self) -> bool {
        let options = fs::read_to_string(self.data.join("postmaster.opts")).unwrap_or_default();
        options.split('"').filter_map(|option| option.split_once('=')).any(|(name, value)| {
            let name = name.strip_prefix("--").or(name.strip_prefix("-c")).unwrap_or(name);
            let name = name.replace('-', "_").to_ascii_lowercase();
            name != "config_file" && !name.contains('/') && is_reserved_parameter(&name, value)
        })
    }

    /// The socket directory and the port of the running server.
    pub(crate) fn socket(&mut self) -> Option<(PathBuf, u16)> {
        self.running_pid()?;
        let line = |number| read_nth_line(&self.data.join("postmaster.pid"), number);
        Some((line(4)?.into(), line(3)?.parse().ok()?))
    }

    /// Whether the postmaster process is stopped by a signal such as SIGSTOP. Existing sessions
    /// then still respond, but new connections hang.
    pub(crate) fn is_suspended(&self) -> bool {
        let stat = self.pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok());
        stat.is_some_and(|stat| stat.contains(") T "))
    }

    fn find_pids_by_program(&self, program: &str) -> Vec<u32> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(|pid| process_matches_name_and_cwd(*pid, program, &self.data)).collect()
    }

    /// The id and the title of each child of the postmaster.
    fn children(&self) -> impl Iterator<Item = (u32, String)> {
        let pid = self.pid.unwrap_or_default();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let pids = Vec::from_iter(children.unwrap_or_default().split_whitespace().map(str::parse));
        let with_title =
            |pid: u32| Some((pid, fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?));
        pids.into_iter().flatten().filter_map(with_title)
    }

    fn child_titled(&self, word: &str) -> Option<(u32, String)> {
        self.children().find(|(_, title)| title.contains(word))
    }

    /// Ends the clients' sessions if WAL replay waits for one, and returns whether it did. It needs
    /// no session, because SIGTERM is what `pg_terminate_backend` sends.
    pub(crate) fn unblock_replay(&self) -> bool {
        if !self.children().any(|(_, title)| is_blocked_replay(&title)) {
            return false;
        }
        let clients = Vec::from_iter(self.children().filter(|(_, title)| is_client(title)));
        clients.iter().for_each(|(pid, _)| send_signal(*pid, Signal::SIGTERM));
        !clients.is_empty()
    }

    pub(crate) fn wal_receiver_pid(&self) -> Option<u32> {
        self.child_titled("walreceiver").map(|(pid, _)| pid)
    }

    /// A number from 1 on that rises with the WAL segment which the startup process replays.
    pub(crate) fn replay_progress(&self) -> u64 {
        let (_, startup) = self.child_titled("startup").unwrap_or_default();
        let segment = startup.split([' ', '\0']).find_map(WalSegment::from_name);
        segment.map_or(0, |segment| segment.number) + 1
    }

    /// Makes the server load its configuration files again.
    pub(crate) fn reload(&mut self) {
        // Wait for the postmaster's pid file before sending SIGHUP. Until that file exists, the
        // postmaster may have no handler for the signal.
        let deadline = Instant::now() + Duration::from_secs(2);
        while let Some(pid) = self.running_pid() {
            if self.data.join("postmaster.pid").exists() || Instant::now() > deadline {
                return send_signal(pid, Signal::SIGHUP);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Does what `pg_ctl promote` does.
    pub(crate) fn promote_by_signal(&mut self) -> Result<(), String> {
        let path = self.data.join("promote");
        File::create(&path).map_err(format_path_error("create", &path))?;
        send_signal(self.running_pid().ok_or("PostgreSQL has ended")?, Signal::SIGUSR1);
        Ok(())
    }

    pub(crate) fn kill_postgres_processes(&self) {
        self.kill_by_program("postgres");
    }

    /// Sends SIGKILL to all processes named `program` whose working directory is the data
    /// directory.
    pub(crate) fn kill_by_program(&self, program: &str) {
        self.find_pids_by_program(program)
            .into_iter()
            .for_each(|pid| send_signal(pid, Signal::SIGKILL));
    }

    /// Stops the server and any process that it left behind. Calls `pause` while it waits.
    pub(crate) fn stop(&mut self, is_fast: bool, pause: &mut dyn FnMut()) -> Result<(), String> {
        for (signal, timeout) in STOP_STEPS.into_iter().skip(usize::from(!is_fast)) {
            let Some(pid) = self.running_pid() else { break };
            send_signal(pid, signal);
            send_signal(pid, Signal::SIGCONT);
            let deadline = Instant::now() + timeout;
            while self.running_pid().is_some() && Instant::now() < deadline {
                pause();
            }
        }
        // A backend of a killed postmaster runs on until its query ends, and blocks the next start.
        let deadline = Instant::now() + Duration::from_secs(5);
        while let leftovers @ [_, ..] = self.find_pids_by_program("postgres").as_slice() {
            if Instant::now() > deadline {
                return Err(format!("the PostgreSQL processes {leftovers:?} do not end"));
            }
            self.kill_postgres_processes();
            pause();
        }
        Ok(())
    }

    /// Stops the server in fast mode, for a caller that has nothing to do meanwhile.
    pub(crate) fn stop_and_wait(&mut self) -> Result<(), String> {
        self.stop(true, &mut || std::thread::sleep(Duration::from_millis(10)))
    }

    /// Starts the stopped server as a standby. Its configuration must be written already.
    pub(crate) fn start_as_standby(
        &mut self,
        directory: &PostgresInstanceDirectory,
        programs: &PostgresBinDirectory,
        input: &DesiredState,
        control: &PostgresControlFile,
    ) -> Result<(), String> {
        timeline_files::remove_orphan_timeline_history(&self.data)?;
        // Remove stale lock files. If the process id in them belongs to a zombie or was reused,
        // PostgreSQL would assume that a server is still running.
        let socket_lock = directory.sockets.join(format!(".s.PGSQL.{}.lock", input.port));
        for lock in [self.data.join("postmaster.pid"), socket_lock] {
            let is_foreign =
                read_nth_line(&lock, 1).is_some_and(|data| Path::new(&data) != self.data);
            if lock.starts_with(&self.data) || !is_foreign {
                let _ = fs::remove_file(lock);
            }
        }
        // Remove a leftover `promote` file. PostgreSQL would otherwise promote this standby,
        // although it has not been elected as primary.
        let _ = fs::remove_file(self.data.join("promote"));
        for name in ["standby.signal", "postgresql.auto.conf"] {
            let path = self.data.join(name);
            File::create(&path).map_err(format_path_error("create", &path))?;
        }
        self.spawn(directory, programs, &control.limit_override_options(&input.parameters))
    }

    /// Restarts a primary that has just shut down cleanly, and waits until it accepts connections
    /// or has ended. Returns whether it runs.
    pub(crate) fn start_as_primary(
        &mut self,
        directory: &PostgresInstanceDirectory,
        programs: &PostgresBinDirectory,
        options: &[String],
        pause: &mut dyn FnMut(),
    ) -> Result<bool, String> {
        if PostgresControlFile::read(&self.data, programs)?.state() != "shut down" {
            return Err("PostgreSQL did not shut down cleanly to lower its limits".to_owned());
        }
        self.spawn(directory, programs, options)?;
        let deadline = Instant::now() + START_TIMEOUT;
        while self.running_pid().is_some()
            && !self.accepts_connections()
            && Instant::now() < deadline
        {
            pause();
        }
        Ok(self.running_pid().is_some())
    }

    fn spawn(
        &mut self,
        directory: &PostgresInstanceDirectory,
        programs: &PostgresBinDirectory,
        options: &[String],
    ) -> Result<(), String> {
        let log = directory.logs.join(server_log::STARTUP_LOG);
        let mut command = programs.command("postgres");
        command.arg("-D").arg(&self.data).process_group(0);
        command.arg(format!("--config-file={}", server_config::config_file(directory).display()));
        command.args(options);
        command.stderr(File::create(&log).map_err(format_path_error("create", &log))?);
        // Allow transparent huge pages only while spawning, so that PostgreSQL inherits that
        // setting. In this supervising process, huge pages would only waste memory.
        let _ = rustix::thread::disable_transparent_huge_pages(false);
        let child = command.spawn();
        let _ = rustix::thread::disable_transparent_huge_pages(true);
        let child = child.map_err(format_path_error("start PostgreSQL in", &self.data))?;
        self.pid = Some(child.id());
        self.child = Some(child);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_show_clients_and_a_blocked_replay() {
        for (title, expected) in [
            ("postgres: startup recovering 000000030000000000000009 waiting\0\0", (false, true)),
            ("postgres: shop: startup recovering 000000030000000000000009 waiting ", (false, true)),
            ("postgres: startup recovering 000000030000000000000009\0", (false, false)),
            ("postgres: startup waiting for 000000030000000000000009", (false, false)),
            ("postgres: walreceiver streaming 0/9000000", (false, false)),
            ("postgres: startup shop ::1(40312) SELECT waiting", (true, false)),
            ("postgres: admin shop [local] idle in transaction", (true, false)),
        ] {
            assert_eq!((is_client(title), is_blocked_replay(title)), expected, "{title}");
        }
    }
}
