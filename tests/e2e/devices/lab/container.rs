//! A bootable test machine: a systemd container whose power is controlled by `ipmi_sim`.
//!
//! Each boot has its own boot id. The container borrows the host's `/usr` for `sshd` and `slurmd`,
//! and starts nothing else, so a boot is cheap.

use super::ipmi::IpmiSim;
use super::{GROUP, Lab, Reach, host, slurm, sshd};
use crate::e2e::systemd::machine::{MachineRootFs, find_init_pid, prepare_host, signal};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tiebeam_testkit::{PATIENCE, eventually};
use tiebeam_tests::node::read;
use tiebeam_tests::prerequisites::not_run;
use tiebeam_tests::program::command;
use tiebeam_tests::run;

/// The exit status of `systemd-nspawn` when the system inside asks for a reboot.
const REBOOT: i32 = 133;
/// Starts a container with its uptime reset to zero, because Slurm detects reboots by the uptime.
const START: &str = r#"read up rest </proc/uptime
exec unshare --time --boottime=-${up%.*} systemd-nspawn "$@" 2>&1"#;
const TICK: Duration = Duration::from_millis(50);
/// Possible mount points of systemd's cgroup hierarchy, in unified (v2) or hybrid mode.
const HIERARCHIES: [&str; 3] =
    ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];

/// A container machine named `n0001`, `n0002`, …. Dropping it cuts its power.
pub struct Container {
    /// Its BMC.
    pub bmc: IpmiSim,
    power_thread: Option<(Sender<()>, JoinHandle<()>)>,
    tree: MachineRootFs,
}

impl Container {
    /// Boots machines 1 to `count`, with `slurmd` if the lab has Slurm. `None` if the host cannot.
    #[track_caller]
    pub fn boot(lab: &Lab, count: u32) -> Option<Vec<Container>> {
        let base = lab.net.outside(prepare_host).map_err(|why| not_run(GROUP, &why)).ok()?;
        let all = (1..=count).map(|machine| Container::plug_in(lab, &base, machine)).collect();
        for machine in 1..=count {
            eventually("sshd listens", || TcpStream::connect((host(machine), 22)).ok());
        }
        Some(all)
    }

    #[track_caller]
    fn plug_in(lab: &Lab, base: &Path, machine: u32) -> Container {
        let name = format!("{}-{machine}", lab.folder.file_name().expect("a name").display());
        let tree = MachineRootFs::new(&name, base);
        let bmc = IpmiSim::start(lab, machine);
        install_units(lab, &tree, machine);
        let hardware = ContainerHardware::new(lab, &name, &tree, machine);
        let ((plug, socket), power_file) = (mpsc::channel(), bmc.power_file.clone());
        let thread = lab.in_device_netns(|| {
            std::thread::spawn(move || hardware.run_power_loop(&power_file, &socket))
        });
        Container { bmc, power_thread: Some((plug, thread)), tree }
    }

    /// Returns the id of each boot so far, as logged inside the machine.
    pub fn boot_ids(&self) -> Vec<String> {
        read(&self.tree.root().join("boots")).lines().map(str::to_owned).collect()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Some((plug, thread)) = self.power_thread.take() {
            drop(plug);
            let _ = thread.join();
        }
    }
}

/// Writes a machine's systemd units.
#[track_caller]
fn install_units(lab: &Lab, tree: &MachineRootFs, machine: u32) {
    tree.chroot(&["useradd", "--system", "sshd"]);
    let hosts = format!("127.0.0.1 localhost n{machine:04}\n");
    fs::write(tree.root().join("etc/hosts"), hosts).expect("a file in the tree");
    let unit = |name: &str, text: &str| {
        let head =
            "[Unit]\nDefaultDependencies=no\nConflicts=shutdown.target\nBefore=shutdown.target";
        let file = tree.root().join("etc/systemd/system").join(name);
        fs::write(file, format!("{head}\n{text}\n")).expect("a file in the tree");
    };
    let settings = sshd::settings_file(lab, host(machine), "");
    let sshd = format!(
        "[Service]\nRuntimeDirectory=sshd\nStandardOutput=null\n\
         ExecStartPre=/bin/sh -c 'cat /proc/sys/kernel/random/boot_id >>/boots'\n\
         ExecStart=/usr/sbin/sshd -D -f {settings}"
    );
    // As on real machines, `slurmd` starts after `sshd` when the machine comes back.
    let late = "[ $(wc -l </boots) = 1 ] || sleep 2; exec \"$@\"";
    fs::write(tree.root().join("late"), late).expect("a file in the tree");
    let slurmd = format!(
        "ConditionPathExists={0}\nAfter=ssh.service\n[Service]\n\
         StandardOutput=append:{0}-{machine}.log\n\
         KillSignal=SIGKILL\nEnvironment=SLURM_CONF={0}\n\
         ExecStart=/bin/sh /late /usr/sbin/slurmd -D -N %H",
        lab.folder.join(slurm::CONFIGURATION).display()
    );
    unit("ssh.service", &sshd);
    unit("slurmd.service", &slurmd);
    unit("lab.target", "Wants=ssh.service slurmd.service");
}

/// Simulates a machine's hardware by starting and killing its container in the devices' namespace.
struct ContainerHardware {
    machine: u32,
    nspawn: Command,
    /// The machine's own cgroups. Containers that share cgroups would stop each other's services.
    groups: Vec<PathBuf>,
    system: Option<Child>,
}

impl ContainerHardware {
    #[track_caller]
    fn new(lab: &Lab, name: &str, tree: &MachineRootFs, machine: u32) -> ContainerHardware {
        let roots = HIERARCHIES.iter().map(Path::new);
        let mounted = roots.filter(|root| root.join("cgroup.procs").exists());
        let groups: Vec<PathBuf> = mounted.map(|root| root.join(name)).collect();
        let mut script = String::new();
        for group in &groups {
            script += &format!("mkdir -p {0}; echo $$ >{0}/cgroup.procs; ", group.display());
        }
        let mut nspawn = command("sh", &["-ec", &(script + START), "sh"]);
        nspawn
            .args(["--quiet", "--register=no", "--keep-unit", "--console=pipe", "--bind-ro=/usr"])
            .args(["--link-journal=no", "--machine", name, &format!("--hostname=n{machine:04}")])
            .arg("--bind-ro=/etc/alternatives")
            .arg(format!("--bind={}", lab.folder.display()))
            .arg(format!("--directory={}", tree.root().display()))
            .args(["--boot", "systemd.unit=lab.target"])
            .stdin(Stdio::null())
            .stdout(
                File::create(lab.write(&format!("console-{machine}.log"), "")).expect("a file"),
            );
        ContainerHardware { machine, nspawn, groups, system: None }
    }

    /// Executes the BMC's power requests and the guest's reboots until the channel closes.
    fn run_power_loop(mut self, power_file: &Path, socket: &Receiver<()>) {
        let mut done = 0;
        while socket.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            let request = read(power_file).lines().nth(done).map(str::to_owned);
            done += usize::from(request.is_some());
            let ended = self.system.as_mut().and_then(|system| system.try_wait().ok()?);
            match request.as_deref() {
                Some("0") => {
                    self.set_reachability(Reach::Silent);
                    self.cut_power();
                }
                Some("1") if self.system.is_none() => self.start(),
                Some("reset") if self.system.is_some() => self.start(),
                _ if ended.is_some_and(|status| status.code() == Some(REBOOT)) => self.start(),
                _ => {}
            }
        }
    }

    fn set_reachability(&self, reach: Reach) {
        run(&mut command("nft", &[reach.rules(self.machine)]), "").ok();
    }

    fn start(&mut self) {
        self.cut_power();
        self.set_reachability(Reach::Open);
        self.system = Some(self.nspawn.spawn().expect("a shell can be started"));
    }

    /// Kills the container's PID 1 and thus all its processes. Killing `systemd-nspawn` would leave
    /// the container running.
    fn cut_power(&mut self) {
        let Some(mut system) = self.system.take() else { return };
        let begun = Instant::now();
        while matches!(system.try_wait(), Ok(None)) {
            if begun.elapsed() > PATIENCE {
                // `drop` calls this too, and a second panic would abort all tests.
                assert!(std::thread::panicking(), "the container ends: not within {PATIENCE:?}");
                return;
            }
            find_init_pid(system.id()).into_iter().for_each(|pid| signal(pid, Signal::SIGKILL));
            std::thread::sleep(TICK);
        }
        self.groups.iter().for_each(|group| remove_group(group));
    }
}

impl Drop for ContainerHardware {
    fn drop(&mut self) {
        self.cut_power();
    }
}

/// Removes an empty control group and those below it.
fn remove_group(group: &Path) {
    let entries = fs::read_dir(group).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.filter(|path| path.is_dir()).for_each(|path| remove_group(&path));
    let _ = fs::remove_dir(group);
}
