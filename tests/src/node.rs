//! A real node, run as `tiebeamd init` and `tiebeamd run` processes.
//!
//! Each node has its own directory and loopback address, so tests can run in parallel. Dropping a
//! node ends its daemon, shims and commands, and removes its directory. If the test failed, the log
//! and the job files stay, and their path and the end of the log are printed.

use crate::crash::{block_on, processes};
use crate::disk_use::{DISK_SETTINGS, clean_folder};
use crate::final_record::wait_for_final_record;
use crate::os_user::command_user;
use crate::program::{ProgramOutput, daemon_command_for, run, tiebeamd_command, tiebeamd_program};
use crate::wire::{Login, Reply, Wire};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The port of every node; the addresses differ.
const PORT: u16 = 20003;
/// Timeout for a node to become ready or to exit. It is far above the time needed on a busy
/// machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Three times the default of `raft.election_ticks`, so that a busy machine causes no election.
const ELECTION_TICKS: &str = "60";
/// The password of `admin`.
const PASSWORD: &str = "correct-horse-battery";
/// Lines of the node's log that a failed test shows.
const LOG_LINES: usize = 30;

/// Counts the nodes of this process.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// Overrides for starting a test node.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Settings, as `--set KEY=VALUE` takes them.
    pub settings: Vec<(String, String)>,
    /// Environment of the daemon.
    pub environment: Vec<(String, String)>,
    /// The daemon's program, if it is not the one under test.
    pub program: Option<PathBuf>,
    /// Listen address to use instead of an allocated loopback address.
    pub listen: Option<SocketAddr>,
    /// The node's folder, instead of a new one in `TMPDIR`. It is removed with the node.
    pub folder: Option<PathBuf>,
    /// The `cgroup.procs` of a cgroup that the daemon joins before it starts.
    pub cgroup_procs: Option<PathBuf>,
    /// Leaves out the settings that make tests independent of a busy machine and a full disk.
    pub has_product_defaults: bool,
}

impl Options {
    /// With one more setting.
    pub fn set(mut self, key: &str, value: &str) -> Options {
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// With the election timeout that users have, one second, for tests of elections.
    pub fn fast_elections(self) -> Options {
        self.set("raft.election_ticks", "20")
    }

    /// At this address.
    pub fn at(mut self, place: SocketAddr) -> Options {
        self.listen = Some(place);
        self
    }

    fn address_and_dir(&self) -> (SocketAddr, PathBuf) {
        let (address, mut folder) = allocate_address_and_dir();
        if let Some(own) = &self.folder {
            std::fs::remove_dir(&folder).expect("an empty folder");
            std::fs::create_dir_all(own).expect("the node's folder can be made");
            folder.clone_from(own);
        }
        (self.listen.unwrap_or(address), folder)
    }

    fn program(&self) -> PathBuf {
        self.program.clone().unwrap_or_else(tiebeamd_program)
    }
}

/// Options under which `command_run` may start `/bin/sleep` and `/bin/cat`.
pub fn options_allowing_sleep() -> Options {
    Options::default()
        .set("exec.enabled", "true")
        .set("exec.allow", "/bin/sleep,/bin/cat")
        .set("exec.users", &format!("{},root", command_user()))
}

/// Reads a gauge or counter from the node's `/metrics`.
///
/// # Panics
/// The node has no such metric.
pub fn gauge(node: &TestNode, name: &str) -> u64 {
    let text = node.get(&node.admin(), "/metrics").text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in\n{text}"))
}

/// A `tiebeamd` process with its directory.
pub struct TestNode {
    /// `https://ADDRESS:PORT`, without a path.
    pub url: String,
    /// The listen address.
    pub address: SocketAddr,
    /// The cluster's CA certificate.
    pub ca_file: PathBuf,
    /// The data folder.
    pub data: PathBuf,
    /// The parent of the data directory, for the test's own files.
    pub folder: PathBuf,
    /// The password of `admin`.
    pub password: String,
    /// A file that contains the password.
    pub password_file: PathBuf,
    options: Options,
    child: Option<Child>,
    keep: bool,
}

impl TestNode {
    /// Makes a one-node cluster and starts it; returns when it is ready.
    ///
    /// # Panics
    /// It does not become ready.
    #[track_caller]
    pub fn start(options: Options) -> TestNode {
        let mut node = TestNode::init(options);
        node.run();
        node
    }

    /// Makes a one-node cluster that does not run yet.
    ///
    /// # Panics
    /// `tiebeamd init` fails.
    #[track_caller]
    pub fn init(options: Options) -> TestNode {
        let node = TestNode::without_data(options);
        node.init_data();
        node
    }

    /// Runs `tiebeamd init` on the node's data folder.
    ///
    /// # Panics
    /// It fails.
    #[track_caller]
    pub fn init_data(&self) {
        let mut init = self.creating_command("init", 11);
        init.args(["--cluster", "test", "--admin-password-file"]).arg(&self.password_file);
        run(&mut init, "").ok();
    }

    fn creating_command(&self, subcommand: &str, id: u32) -> Command {
        let mut command = daemon_command_for(&self.options.program());
        command.arg(subcommand).arg("--data").arg(&self.data);
        command.args(["--node-id", &id.to_string(), "--name", &format!("n{id}")]);
        command.args(["--listen", &self.address.to_string()]);
        command
    }

    /// A node that has only its address, folder and password yet.
    ///
    /// # Panics
    /// The folder cannot be written.
    pub fn without_data(options: Options) -> TestNode {
        let (address, folder) = options.address_and_dir();
        let password_file = folder.join("password");
        std::fs::write(&password_file, format!("{PASSWORD}\n")).expect("a file in a new folder");
        let data = folder.join("data");
        TestNode {
            url: format!("https://{address}"),
            address,
            ca_file: data.join("keys/ca.crt"),
            data,
            folder,
            password: PASSWORD.to_owned(),
            password_file,
            options,
            child: None,
            keep: false,
        }
    }

    /// Joins a new node to the cluster of the running `master`, without starting it.
    ///
    /// # Panics
    /// There is no token, or `tiebeamd join` fails.
    #[track_caller]
    pub fn join(master: &TestNode, id: u32, options: Options) -> TestNode {
        let token = master.output("node_token", json!({}));
        let token = token["token"].as_str().expect("a token is a text").to_owned();
        TestNode::join_with(master, id, &token, options)
    }

    /// As [`TestNode::join`], with a token that is there already.
    ///
    /// # Panics
    /// `tiebeamd join` fails.
    #[track_caller]
    pub fn join_with(master: &TestNode, id: u32, token: &str, options: Options) -> TestNode {
        let mut node = TestNode::without_data(options);
        std::fs::remove_file(&node.password_file).expect("a new file");
        node.password.clone_from(&master.password);
        node.password_file.clone_from(&master.password_file);
        let mut join = node.creating_command("join", id);
        join.args(["--master", &master.address.to_string(), "--token", "-"]);
        run(&mut join, token).ok();
        node
    }

    /// Restores a one-node cluster from a backup, without starting it. Copies the password and
    /// options from `like`.
    ///
    /// # Panics
    /// `tiebeamd restore` fails.
    #[track_caller]
    pub fn restore(like: &TestNode, backup: &Path, id: u32, more: &[&str]) -> TestNode {
        let (address, folder) = allocate_address_and_dir();
        let data = folder.join("data");
        let mut restore = tiebeamd_command();
        restore.arg("restore").arg("--from").arg(backup).arg("--data").arg(&data);
        restore.args(["--node-id", &id.to_string(), "--name", &format!("n{id}")]);
        restore.args(["--listen", &address.to_string()]).args(more);
        run(&mut restore, "").ok();
        TestNode {
            url: format!("https://{address}"),
            address,
            ca_file: data.join("keys/ca.crt"),
            data,
            folder,
            password: like.password.clone(),
            password_file: like.password_file.clone(),
            options: like.options.clone(),
            child: None,
            keep: false,
        }
    }

    /// Sets the executable for the node's next start.
    pub fn set_program(&mut self, program: &Path) {
        self.options.program = Some(program.to_owned());
    }

    /// Moves the node to another data folder, for its next start.
    pub fn set_data(&mut self, data: PathBuf) {
        self.ca_file = data.join("keys/ca.crt");
        self.data = data;
    }

    /// Hands the running daemon to a caller that kills or measures it in its own way. That caller
    /// must end it before the node is dropped.
    ///
    /// # Panics
    /// It does not run.
    #[track_caller]
    pub fn take_process(&mut self) -> Child {
        self.child.take().expect("the node runs")
    }

    /// Whether it was started and not stopped.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Starts the stopped node without waiting for anything.
    ///
    /// # Panics
    /// It runs already.
    #[track_caller]
    pub fn start_without_wait(&mut self) {
        self.spawn();
    }

    /// Waits until the started node is ready.
    ///
    /// # Panics
    /// It does not become ready.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        self.wait_until("ready", is_ready);
    }

    /// Starts the stopped node; returns when it is ready.
    ///
    /// # Panics
    /// It does not become ready.
    #[track_caller]
    pub fn run(&mut self) {
        self.spawn();
        self.wait_until("ready", is_ready);
    }

    /// Starts a node with damaged data and waits until it reports the damage.
    ///
    /// # Panics
    /// If the node does not report damage.
    #[track_caller]
    pub fn run_damaged(&mut self) {
        self.spawn();
        self.wait_until("up with its damage", reports_damage);
    }

    #[track_caller]
    fn spawn(&mut self) {
        assert!(self.child.is_none(), "the node runs already");
        let log = File::options().create(true).append(true).open(self.log_file());
        let log = log.expect("a log file in the test's folder");
        let errors = log.try_clone().expect("a file can be shared");
        let mut command = self.run_command();
        let child = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        self.child = Some(child.expect("tiebeamd can be started"));
    }

    /// `tiebeamd run` on this node's folder, with its options.
    pub fn run_command(&self) -> Command {
        let mut command = match &self.options.cgroup_procs {
            // The shell joins the cgroup first, so that no child of the daemon escapes it.
            Some(procs) => {
                let mut shell = daemon_command_for(Path::new("sh"));
                shell.args(["-c", "echo $$ > \"$0\"; exec \"$@\""]).arg(procs);
                shell.arg(self.options.program());
                shell
            }
            None => daemon_command_for(&self.options.program()),
        };
        command.arg("run").arg("--data").arg(&self.data);
        for (key, value) in &self.options.settings {
            command.arg("--set").arg(format!("{key}={value}"));
        }
        if self.options.has_product_defaults {
            for (name, _) in DISK_SETTINGS {
                command.env_remove(name);
            }
        } else {
            command.env("TIEBEAMD_RAFT_ELECTION_TICKS", ELECTION_TICKS);
        }
        command.envs(self.options.environment.iter().map(|(key, value)| (key, value)));
        command
    }

    #[track_caller]
    fn wait_until(&mut self, what: &str, holds: fn(&mut Wire) -> bool) {
        let until = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < until {
            if let Some(status) = self.exit_code() {
                panic!("the node ended: {status:?}\n{}", self.log_tail());
            }
            if Wire::unix(&self.socket()).is_ok_and(|mut wire| holds(&mut wire)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("the node is not {what} after {WAIT_TIMEOUT:?}\n{}", self.log_tail());
    }

    /// The exit status if the node has ended by itself: the code, or -1 for a signal.
    pub fn exit_code(&mut self) -> Option<i32> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        Some(status.code().unwrap_or(-1))
    }

    /// The process id of the running node.
    ///
    /// # Panics
    /// It does not run.
    #[track_caller]
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }

    /// The process ids of this node's exec-shims, by the data folder in their command line.
    ///
    /// # Panics
    /// Processes cannot be listed.
    pub fn shims(&self) -> Vec<Pid> {
        let folder = self.data.display().to_string();
        let is_shim = |pid: &i32| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line);
            line.contains("exec-shim") && line.contains("--nonce") && line.contains(&folder)
        };
        let entries = std::fs::read_dir("/proc").expect("processes can be listed").flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(is_shim).map(Pid::from_raw).collect()
    }

    /// Sends a signal to the running node.
    ///
    /// # Panics
    /// It does not run.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.pid()).expect("a process id is positive"));
        kill(pid, signal).expect("a child that was not waited for can be signalled");
        if signal == Signal::SIGSTOP {
            wait_until_stopped(pid);
        }
    }

    /// Sends SIGTERM and returns the exit status.
    ///
    /// # Panics
    /// It does not end.
    #[track_caller]
    pub fn terminate(&mut self) -> i32 {
        self.signal(Signal::SIGTERM);
        self.wait_for_exit()
    }

    /// Waits for the node's end after a signal, and gives the exit status.
    ///
    /// # Panics
    /// It does not end.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> i32 {
        let until = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < until {
            if let Some(code) = self.exit_code() {
                self.child = None;
                return code;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("the node did not end within {WAIT_TIMEOUT:?}\n{}", self.log_tail());
    }

    /// SIGKILL: the node ends as by a crash.
    ///
    /// # Panics
    /// It does not run.
    #[track_caller]
    pub fn kill9(&mut self) {
        self.signal(Signal::SIGKILL);
        self.wait_for_exit();
    }

    /// Sends SIGTERM, asserts exit status 0, and starts the node again.
    ///
    /// # Panics
    /// One of them fails.
    #[track_caller]
    pub fn restart(&mut self) {
        assert_eq!(self.terminate(), 0, "a drained node exits with 0\n{}", self.log_tail());
        self.run();
    }

    /// `tiebeamd check` on the stopped node.
    #[track_caller]
    pub fn check(&self) -> ProgramOutput {
        run(tiebeamd_command().arg("check").arg("--data").arg(&self.data), "")
    }

    /// Sets an environment variable for the daemon's next starts. An empty value removes it.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.options.environment.retain(|(known, _)| known != name);
        if !value.is_empty() {
            self.options.environment.push((name.to_owned(), value.to_owned()));
        }
    }

    /// Preserves the log and the job files on drop, for debugging.
    pub fn preserve_files(&mut self) {
        self.keep = true;
    }

    /// The unix socket.
    pub fn socket(&self) -> PathBuf {
        self.data.join("tiebeam.sock")
    }

    /// The daemon's own log, of all its starts.
    pub fn log_file(&self) -> PathBuf {
        self.folder.join("tiebeamd.log")
    }

    fn log_tail(&self) -> String {
        let text = std::fs::read_to_string(self.log_file()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }

    /// The login of `admin`.
    pub fn admin(&self) -> Login {
        Login::basic("admin", &self.password)
    }

    /// A new TLS connection.
    ///
    /// # Panics
    /// If the connection fails.
    #[track_caller]
    pub fn connect(&self) -> Wire {
        Wire::tls(self.address, &self.ca_file, None)
            .unwrap_or_else(|error| panic!("no connection to {}: {error}", self.url))
    }

    /// A GET on a connection of its own.
    ///
    /// # Panics
    /// There is no answer.
    #[track_caller]
    pub fn get(&self, login: &Login, path: &str) -> Reply {
        let reply = self.connect().request("GET", path, login, &[], b"");
        reply.unwrap_or_else(|error| panic!("GET {path}: {error}"))
    }

    /// A JSON-RPC call: the result, or the error object.
    ///
    /// # Errors
    /// The error object of the answer.
    ///
    /// # Panics
    /// There is no JSON-RPC answer.
    #[track_caller]
    pub fn call(&self, login: &Login, method: &str, params: Value) -> Result<Value, Value> {
        self.connect().call(login, method, params)
    }

    /// Runs a job to completion as `admin` and returns its result object.
    ///
    /// # Panics
    /// There is no result object.
    #[track_caller]
    pub fn exec(&self, job: &str, params: Value) -> Value {
        self.exec_as(&self.admin(), job, params)
    }

    /// Runs a job to completion and returns its result object.
    ///
    /// # Panics
    /// There is no result object.
    #[track_caller]
    pub fn exec_as(&self, login: &Login, job: &str, params: Value) -> Value {
        match self.call(login, "job_exec", json!([job, {"params": params}])) {
            Ok(result) => result,
            Err(error) => panic!("{job} makes no job: {error}"),
        }
    }

    /// Waits until the history has the job, and returns its `job_info`.
    ///
    /// # Panics
    /// The record does not become final.
    #[track_caller]
    pub fn final_record(&self, id: &Value) -> Value {
        let call = async |method: &str, params| self.call(&self.admin(), method, params);
        block_on(wait_for_final_record(id, call)).expect("a final record")
    }

    /// Runs a job that must succeed. Returns its output, or null if it has none.
    ///
    /// # Panics
    /// If the job does not succeed.
    #[track_caller]
    pub fn output(&self, job: &str, params: Value) -> Value {
        let result = self.exec(job, params);
        assert_eq!(result["result_code"], 0, "{job}: {result}");
        result["result_output"].clone()
    }

    /// Creates a user with login enabled and returns the credentials.
    ///
    /// # Panics
    /// It cannot be made.
    #[track_caller]
    pub fn create_user(&self, name: &str, userid: u32, group: &str) -> Login {
        let password = format!("{name}-has-a-password");
        self.output(
            "user_create",
            json!({"username": name, "userid": userid, "group": group,
                   "password": password, "login_enabled": true}),
        );
        Login::basic(name, &password)
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        let has_failed = std::thread::panicking() || self.keep;
        if has_failed {
            eprintln!("the node's log ends with:\n{}", self.log_tail());
        }
        if let Some(mut child) = self.child.take()
            && matches!(child.try_wait(), Ok(None))
        {
            if has_failed {
                // A graceful stop lets the node write its pending job files.
                stop(&mut child);
            } else {
                processes::kill_all_but_shims(Some(child.id()), &self.data);
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        processes::kill_commands(&self.data);
        // Tests of disks mount a file system on the data folder.
        let _ = umount2(&self.data, MntFlags::MNT_DETACH);
        clean_folder(&self.folder, has_failed);
    }
}

/// Sends SIGTERM, then SIGKILL after ten seconds. Never panics, because it may run during a panic.
fn stop(child: &mut Child) {
    if let Ok(pid) = i32::try_from(child.id()) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    let until = Instant::now() + Duration::from_secs(10);
    while Instant::now() < until {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let _ = child.kill();
    let _ = child.wait();
}

fn is_ready(wire: &mut Wire) -> bool {
    wire.request("GET", "/health/ready", &Login::None, &[], b"")
        .is_ok_and(|reply| reply.status == 200)
}

fn reports_damage(wire: &mut Wire) -> bool {
    wire.request("GET", "/health/live", &Login::None, &[], b"")
        .is_ok_and(|reply| reply.status == 200 && reply.json()["damage"].is_string())
}

/// Returns a free loopback address and a new directory.
///
/// # Panics
/// If no address is free.
pub fn allocate_address_and_dir() -> (SocketAddr, PathBuf) {
    let process = std::process::id();
    for _ in 0..254 {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let [low, high] = [(process & 0xff) as u8, ((process >> 8) & 0x3f) as u8];
        let host = Ipv4Addr::new(127, 128 + high, low, (count % 254) as u8 + 1);
        let address = SocketAddr::from((host, PORT));
        let folder = std::env::temp_dir().join(format!("tiebeam-node-{process}-{count}"));
        if TcpListener::bind(address).is_ok() && std::fs::create_dir(&folder).is_ok() {
            return (address, folder);
        }
    }
    panic!("no free loopback address");
}

/// The text of a file below the data folder.
///
/// # Panics
/// It cannot be read.
#[track_caller]
pub fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Waits until SIGSTOP has reached every thread. On a busy machine, threads go on running long
/// after `kill` has returned. A thread in uninterruptible sleep stops before it runs again.
fn wait_until_stopped(pid: Pid) {
    let is_running = |thread: std::fs::DirEntry| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        status.contains("State:\tR") || status.contains("State:\tS")
    };
    tiebeam_testkit::eventually("every thread has stopped", || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
        !threads.into_iter().flatten().flatten().any(is_running)
    });
}
