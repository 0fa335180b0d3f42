//! A test machine: a container with systemd as PID 1 and `tiebeamd` installed.
//!
//! The overlay and the container are removed on drop, even during a panic. The container has its
//! own loopback, so its node is reached through the unix socket in its file tree, or from inside.
//! Only the container's processes are ever signalled.

use nix::mount::{MsFlags, mount, umount};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tiebeam_testkit::eventually;
use tiebeam_tests::disk_use::{DISK_SETTINGS, disk_temp_dir};
use tiebeam_tests::net::TestNetwork;
use tiebeam_tests::program::{command, profile_folder};
use tiebeam_tests::{Login, ProgramOutput, Wire, run, tiebeamd_program};

/// Required programs, each with its Debian package.
const PROGRAMS: [(&str, &str); 4] = [
    ("debootstrap", "debootstrap"),
    ("systemd-nspawn", "systemd-container"),
    ("nsenter", "util-linux"),
    ("curl", "curl"),
];
/// `PATH` inside the container.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Timeout for booting and for halting.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The data directory inside the container, as the unit configures it.
pub const DATA: &str = "var/lib/tiebeam";
/// The password of `admin`.
pub const PASSWORD: &str = "a-password-for-the-machine";

/// A machine that runs.
pub struct Machine {
    container: Child,
    /// Host PID of the container's init process.
    leader: u32,
    tree: MachineRootFs,
}

/// A machine's root file system: an overlay on the shared base tree.
pub struct MachineRootFs {
    folder: PathBuf,
    mounted: bool,
}

impl Machine {
    /// Boots a machine with a one-node cluster and a loopback of its own.
    ///
    /// # Errors
    /// Names the prerequisite that this host lacks.
    pub fn boot() -> Result<Machine, String> {
        let listen = ["--listen", "127.0.0.1:20003"];
        Machine::boot_with("alone", &["--private-network"], |tree| tree.init(&listen))
    }

    /// Boots a cluster of machines, each in its own namespace of `net`. Appends `settings` to every
    /// node's settings.
    ///
    /// # Errors
    /// Names the prerequisite that this host lacks.
    pub fn boot_cluster(
        net: &TestNetwork,
        count: usize,
        settings: &str,
    ) -> Result<Vec<Machine>, String> {
        net.outside(prepare_host)?;
        let mut machines: Vec<Machine> = Vec::new();
        for place in 0..count {
            let address = net.address(place).to_string();
            let network =
                format!("--network-namespace-path={}", net.namespace_path(place).display());
            let name = place.to_string();
            let machine = Machine::boot_with(&name, &[&network], |tree| {
                if place == 0 {
                    tree.init(&["--listen", &address]);
                    tree.add_settings(settings);
                }
            })?;
            if let Some(first) = machines.first() {
                first.add_to_cluster(&machine, 11 + place, &address, &net.address(0).to_string());
                machine.tree.add_settings(settings);
                machine.run(&["systemctl", "start", "tiebeamd"]).ok();
            }
            machines.push(machine);
        }
        Ok(machines)
    }

    /// Boots machines without a node, each in its own namespace of `net`. `options` go to
    /// `systemd-nspawn`.
    ///
    /// # Errors
    /// Names the prerequisite that this host lacks.
    pub fn boot_bare(
        net: &TestNetwork,
        count: usize,
        options: &[&str],
    ) -> Result<Vec<Machine>, String> {
        net.outside(prepare_host)?;
        let boot = |place: usize| {
            let network =
                format!("--network-namespace-path={}", net.namespace_path(place).display());
            Machine::boot_with(&place.to_string(), &[&[&*network], options].concat(), |_| {})
        };
        (0..count).map(boot).collect()
    }

    /// Makes another machine a member of this one's cluster.
    #[track_caller]
    fn add_to_cluster(&self, other: &Machine, id: usize, address: &str, own: &str) {
        let token = self.exec("node_token", json!({}))["result_output"]["token"].clone();
        let file = other.path("root/token");
        fs::write(file, token.as_str().expect("a token")).expect("a new file");
        let (id, name) = (id.to_string(), format!("n{id}"));
        let join = ["tiebeamd", "join", "--data", "/var/lib/tiebeam", "--node-id", &id];
        let place = ["--name", &name, "--listen", address, "--master", own];
        other.run(&[&join[..], &place, &["--token-file", "/root/token"]].concat()).ok();
    }

    fn boot_with(
        place: &str,
        options: &[&str],
        prepare: impl FnOnce(&MachineRootFs),
    ) -> Result<Machine, String> {
        let made = prepare_host()?;
        let name = format!("tiebeam-{}-{place}", std::process::id());
        let tree = MachineRootFs::new(&name, &made);
        tree.install();
        prepare(&tree);
        Machine::start(&name, options, tree)
    }

    fn start(name: &str, options: &[&str], tree: MachineRootFs) -> Result<Machine, String> {
        let console = File::create(tree.folder.join("console.log")).expect("a new file");
        let errors = console.try_clone().expect("a file can be shared");
        let container = command("systemd-nspawn", &["--quiet", "--register=no", "--keep-unit"])
            .args(options)
            .args(["--console=pipe", "--boot"])
            .arg(format!("--machine={name}"))
            .arg("--directory")
            .arg(tree.root())
            .stdin(Stdio::null())
            .stdout(console)
            .stderr(errors)
            .spawn()
            .map_err(|error| format!("systemd-nspawn cannot be started: {error}"))?;
        let mut machine = Machine { container, leader: 0, tree };
        let until = Instant::now() + BOOT_TIMEOUT;
        while Instant::now() < until {
            if let Ok(Some(status)) = machine.container.try_wait() {
                return Err(format!("systemd-nspawn ended with {status}: {}", machine.console()));
            }
            machine.leader = find_init_pid(machine.container.id()).unwrap_or_default();
            if machine.leader != 0 && machine.is_booted() {
                return Ok(machine);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Err(format!("systemd did not come up: {}", machine.console()))
    }

    fn is_booted(&self) -> bool {
        let state = self.run(&["systemctl", "is-system-running"]);
        ["running", "degraded"].contains(&state.out.trim())
    }

    fn console(&self) -> String {
        let bytes = fs::read(self.tree.folder.join("console.log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }

    /// Runs a program inside, as root.
    #[track_caller]
    pub fn run(&self, argv: &[&str]) -> ProgramOutput {
        let target = self.leader.to_string();
        let mut inside = command("nsenter", &["--target", &target, "--all", "--"]);
        run(inside.args(argv).env_clear().env("PATH", PATH), "")
    }

    /// Runs `curl` in the machine's network and returns the body. `options` are lines of a curl
    /// configuration, which keeps passwords off the command line.
    #[track_caller]
    pub fn curl(&self, url: &str, options: &str) -> String {
        let target = self.leader.to_string();
        let mut curl = command("nsenter", &["--target", &target, "--net", "--", "curl"]);
        curl.args(["--silent", "--show-error", "--config", "-", "--cacert"]);
        run(curl.arg(self.path(DATA).join("keys/ca.crt")).arg(url), options).ok()
    }

    /// A file of the machine.
    pub fn path(&self, path: &str) -> PathBuf {
        self.tree.root().join(path)
    }

    /// A property of a unit.
    #[track_caller]
    pub fn property(&self, unit: &str, property: &str) -> String {
        let shown = self.run(&["systemctl", "show", "--value", "--property", property, unit]);
        shown.ok().trim().to_owned()
    }

    /// Makes a JSON-RPC call through the unix socket as `root`, after waiting for the node to be
    /// ready.
    #[track_caller]
    pub fn call(&self, method: &str, params: Value) -> Result<Value, Value> {
        let socket = self.path(DATA).join("tiebeam.sock");
        let mut wire = eventually("the socket answers", || {
            let mut wire = Wire::unix(&socket).ok()?;
            let ready = wire.request("GET", "/health/ready", &Login::None, &[], b"").ok()?;
            (ready.status == 200).then_some(wire)
        });
        wire.call(&Login::None, method, params)
    }

    /// Starts a job and returns its id.
    #[track_caller]
    pub fn start_job(&self, job: &str, params: Value) -> String {
        let id = self.call("job_start", json!([job, {"params": params}])).expect("a job");
        id.as_str().expect("an id is text").to_owned()
    }

    /// Waits for a job to finish, across daemon restarts, and returns its result object.
    #[track_caller]
    pub fn wait_for_job(&self, id: &str) -> Value {
        eventually("the job ends", || {
            let ended = self.call("job_wait", json!([id, 30])).expect("the job is known");
            (ended == true).then_some(())
        });
        self.call("job_result", json!([id])).expect("a result object")
    }

    /// Runs a job to completion and returns its result object.
    #[track_caller]
    pub fn exec(&self, job: &str, params: Value) -> Value {
        let id = self.start_job(job, params);
        self.wait_for_job(&id)
    }

    /// Runs a job that must succeed and returns its output for node 11.
    #[track_caller]
    pub fn output(&self, job: &str, params: Value) -> Value {
        let result = self.exec(job, params);
        assert_eq!(result["result_code"], 0, "{job}: {result}");
        result["result_output"]["11"].clone()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the console of the machine ends with:\n{}", self.console());
            if self.leader != 0 {
                let lines = ["journalctl", "--quiet", "--no-pager", "--lines=40"];
                eprintln!("its journal ends with:\n{}", self.run(&lines).out);
            }
        }
        // systemd-nspawn halts the machine; if that takes too long, its PID 1 is killed, and with
        // it everything in the machine.
        signal(self.container.id(), Signal::SIGTERM);
        let until = Instant::now() + BOOT_TIMEOUT;
        while Instant::now() < until {
            if !matches!(self.container.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        if self.leader != 0 {
            signal(self.leader, Signal::SIGKILL);
        }
        let _ = self.container.kill();
        let _ = self.container.wait();
    }
}

/// Signals a process that the test started and has not reaped. Never panics.
pub fn signal(pid: u32, signal: Signal) {
    if let Ok(pid) = i32::try_from(pid) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// The child of the container's process that has become systemd.
pub fn find_init_pid(container: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{container}/task/{container}/children"));
    let children = children.ok()?;
    let mut children = children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok());
    children.find(|pid| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        name.trim() == "systemd"
    })
}

impl MachineRootFs {
    /// The tree of a new machine. Where an overlay cannot be mounted it is a copy.
    pub fn new(name: &str, made: &Path) -> MachineRootFs {
        let folder = disk_temp_dir().join(name);
        let mut tree = MachineRootFs { folder, mounted: false };
        for part in ["root", "upper", "work"] {
            fs::create_dir_all(tree.folder.join(part)).expect("a new folder");
        }
        let options = format!(
            "lowerdir={},upperdir={},workdir={}",
            made.display(),
            tree.folder.join("upper").display(),
            tree.folder.join("work").display()
        );
        let kind = Some("overlay");
        let flags = MsFlags::empty();
        tree.mounted = mount(kind, &tree.root(), kind, flags, Some(options.as_str())).is_ok();
        if !tree.mounted {
            let mut copy = command("cp", &["--archive", "--reflink=auto", "--no-target-directory"]);
            run(copy.arg(made).arg(tree.root()), "").ok();
        }
        tree
    }

    /// The folder that is `/` inside.
    pub fn root(&self) -> PathBuf {
        self.folder.join("root")
    }

    /// Installs the daemon, its units and its group.
    fn install(&self) {
        let root = self.root();
        let etc = Path::new(env!("CARGO_MANIFEST_DIR")).join("../etc");
        let copy = |from: &Path, to: &str| {
            let to = root.join(to);
            fs::create_dir_all(to.parent().expect("a file is in a folder")).expect("a folder");
            fs::copy(from, &to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
        };
        copy(&tiebeamd_program(), "usr/bin/tiebeamd");
        let settings = DISK_SETTINGS.map(|(name, value)| format!("{name}={value}")).join(" ");
        let drop_in = format!("[Service]\nEnvironment={settings}\n");
        for unit in ["tiebeamd.service", "tiebeamd-unprivileged.service"] {
            copy(&etc.join("systemd").join(unit), &format!("etc/systemd/system/{unit}"));
            let folder = root.join(format!("etc/systemd/system/{unit}.d"));
            fs::create_dir_all(&folder).expect("a folder");
            fs::write(folder.join("disk.conf"), &drop_in).expect("a new file");
        }
        copy(&etc.join("sysusers.d/tiebeam.conf"), "usr/lib/sysusers.d/tiebeam.conf");
        self.chroot(&["systemd-sysusers"]);
    }

    /// Initializes a cluster and enables the unit, so that the node starts at boot.
    fn init(&self, listen: &[&str]) {
        let root = self.root();
        let wants = root.join("etc/systemd/system/multi-user.target.wants");
        fs::create_dir_all(&wants).expect("a folder");
        let link = wants.join("tiebeamd.service");
        symlink("/etc/systemd/system/tiebeamd.service", link).expect("a new link");
        fs::write(root.join("root/password"), format!("{PASSWORD}\n")).expect("a new file");
        let init = ["tiebeamd", "init", "--node-id", "11", "--name", "n11", "--cluster", "test"];
        let place = ["--data", "/var/lib/tiebeam", "--admin-password-file", "/root/password"];
        self.chroot(&[&init[..], &place, listen].concat());
    }

    /// Adds lines to the settings of the node.
    fn add_settings(&self, lines: &str) {
        let file = self.root().join(DATA).join("tiebeamd.yaml");
        let text = fs::read_to_string(&file).expect("the node has settings");
        fs::write(file, format!("{text}{lines}")).expect("they can be written");
    }

    /// Runs a program in the tree, without a boot.
    pub fn chroot(&self, argv: &[&str]) {
        let mut inside = Command::new("chroot");
        inside.arg(self.root()).args(argv).env_clear().env("PATH", PATH);
        run(&mut inside, "").ok();
    }
}

impl Drop for MachineRootFs {
    fn drop(&mut self) {
        // Do not delete recursively while the overlay is still mounted.
        if self.mounted
            && let Err(error) = umount(&self.root())
        {
            eprintln!("{} stays mounted: {error}", self.root().display());
            return;
        }
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Checks the host's prerequisites and returns the base tree that all machines share.
pub fn prepare_host() -> Result<PathBuf, String> {
    if !nix::unistd::Uid::effective().is_root() {
        return Err("it takes root to boot a container".to_owned());
    }
    for (program, package) in PROGRAMS {
        require_program(program, package)?;
    }
    let tree = profile_folder().with_file_name("systemd").join("tree");
    if tree.is_dir() { Ok(tree) } else { Err("`tests/prepare` has made no Debian tree".to_owned()) }
}

fn require_program(program: &str, package: &str) -> Result<(), String> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let is_found = std::env::split_paths(&folders).any(|folder| folder.join(program).is_file());
    if is_found { Ok(()) } else { Err(format!("`{program}` is missing (package {package})")) }
}
