//! Slurm with munge: a controller, and a `slurmd` for each machine that is alive.
//!
//! All of them run in the members' network namespace, with one port per machine. Container machines
//! are the exception and run their own `slurmd`.

use super::process::Process;
use super::{Lab, host};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command;
use tiebeam_tests::run;

/// Command that checks whether Slurm and munge are installed.
pub const PROBE: &[&str] = &[
    "sh",
    "-c",
    "for p in munged mungekey slurmctld slurmd sinfo scontrol; do command -v $p || exit; done",
];
/// Slurm's configuration, below the lab's folder.
pub const CONFIGURATION: &str = "slurm/slurm.conf";
/// The controller's address in the members' namespace, reachable from both namespaces.
const CONTROLLER: &str = "10.77.0.200";
const CONTROLLER_PORT: u16 = 6817;

/// A scheduler with the machines `n0001`, `n0002`, …, each of them in two partitions.
pub struct Slurm {
    configuration: String,
    controller: Process,
    _others: Vec<Process>,
}

fn configuration(folder: &str, machines: u32, address: fn(u32) -> Ipv4Addr) -> String {
    let mut text = format!(
        "ClusterName=lab\nSlurmctldHost=localhost({CONTROLLER})\nSlurmctldPort={CONTROLLER_PORT}\n\
         SlurmUser=root\nAuthType=auth/munge\nAuthInfo=socket={folder}/munge.socket\n\
         StateSaveLocation={folder}\nSlurmdSpoolDir={folder}/spool-%n\n\
         SlurmctldPidFile={folder}/controller.pid\nSlurmdPidFile={folder}/%n.pid\n\
         ProctrackType=proctrack/linuxproc\nTaskPlugin=task/none\nMpiDefault=none\n\
         MailProg=/bin/true\nSlurmdParameters=config_overrides\n\
         SchedulerParameters=batch_sched_delay=0\n"
    );
    for machine in 1..=machines {
        let port = 7000 + machine;
        text += &format!("NodeName=n{machine:04} NodeAddr={} Port={port}\n", address(machine));
    }
    text + "PartitionName=batch Nodes=ALL Default=YES\nPartitionName=long Nodes=ALL\n"
}

fn program(configuration: &str, name: &str, arguments: &[&str]) -> Command {
    let mut program = command(name, arguments);
    program.env("SLURM_CONF", configuration);
    program
}

#[track_caller]
fn start_munge(lab: &Lab, folder: &str) -> Process {
    run(&mut command("mungekey", &["--keyfile", &format!("{folder}/munge.key-file")]), "").ok();
    let files = ["key-file", "socket", "pid-file", "seed-file"];
    let mut munged =
        command("munged", &files.map(|file| format!("--{file}={folder}/munge.{file}")));
    Process::start(lab, "munged", munged.args(["--foreground", "--force"]))
        .wait_until_ready(|_| lab.folder.join("slurm/munge.pid-file").exists())
}

impl Slurm {
    /// Starts Slurm for `machines` nodes and waits until those in `alive` are idle.
    #[track_caller]
    pub fn start(lab: &Lab, machines: u32, alive: &[&str]) -> Slurm {
        Slurm::start_at(lab, machines, alive, |_| Ipv4Addr::LOCALHOST)
    }

    /// Starts Slurm for `machines` containers, which the caller boots afterwards.
    #[track_caller]
    pub fn for_containers(lab: &Lab, machines: u32) -> Slurm {
        Slurm::start_at(lab, machines, &[], host)
    }

    #[track_caller]
    fn start_at(lab: &Lab, machines: u32, alive: &[&str], address: fn(u32) -> Ipv4Addr) -> Slurm {
        let folder = lab.folder.join("slurm").display().to_string();
        let configuration = lab.write(CONFIGURATION, &configuration(&folder, machines, address));
        // Force cgroup v1, because with v2 `slurmd` would ask systemd for a cgroup.
        lab.write("slurm/cgroup.conf", "CgroupPlugin=cgroup/v1\n");
        let mut others = vec![start_munge(lab, &folder)];
        let mut slurmctld = program(&configuration, "slurmctld", &["-D", "-c"]);
        let controller = Process::start(lab, "slurmctld", &mut slurmctld)
            .wait_until_ready(|_| TcpStream::connect(("127.0.0.1", CONTROLLER_PORT)).is_ok());
        for name in alive {
            let mut slurmd = program(&configuration, "slurmd", &["-D", "-N", name]);
            others.push(Process::start(lab, &format!("slurmd-{name}"), &mut slurmd));
        }
        let slurm = Slurm { configuration, controller, _others: others };
        alive.iter().for_each(|name| slurm.wait_for(name, "idle"));
        slurm
    }

    /// Returns a machine's state from `sinfo`, once for each partition.
    #[track_caller]
    pub fn states(&self, name: &str) -> Vec<String> {
        let mut sinfo = program(&self.configuration, "sinfo", &["-hN", "-o", "%T", "-n", name]);
        run(&mut sinfo, "").ok().lines().map(str::to_owned).collect()
    }

    /// Waits until a machine has this state.
    #[track_caller]
    pub fn wait_for(&self, name: &str, state: &str) {
        eventually(&format!("{name} is {state}"), || (self.states(name)[0] == state).then_some(()));
    }

    /// Sets machines to a state such as `drain`.
    #[track_caller]
    pub fn update(&self, names: &str, state: &str, reason: &str) {
        let mut scontrol = program(&self.configuration, "scontrol", &["update"]);
        scontrol.arg(format!("nodename={names}")).arg(format!("state={state}"));
        run(scontrol.arg(format!("reason={reason}")), "").ok();
    }

    /// Returns a machine's drain or down reason, or `none`.
    #[track_caller]
    pub fn reason(&self, name: &str) -> String {
        let mut sinfo = program(&self.configuration, "sinfo", &["-h", "-o", "%E", "-n", name]);
        run(&mut sinfo, "").ok().trim().to_owned()
    }

    /// Runs a batch job on a machine, until the returned file is removed or the lab closes.
    #[track_caller]
    pub fn start_batch_job(&self, lab: &Lab, name: &str) -> String {
        let file = lab.write(&format!("slurm/job-on-{name}"), "");
        let script =
            format!("#!/bin/sh\necho runs >{file}\nwhile [ -e {file} ]; do sleep 0.2; done");
        let arguments = ["--nodelist", name, "--chdir=/", "--output=/dev/null", "--no-requeue"];
        run(&mut program(&self.configuration, "sbatch", &arguments), &script).ok();
        eventually("the batch job runs", || read(file.as_ref()).contains("runs").then_some(()));
        file
    }

    /// The states of all batch jobs, also of those that have ended.
    #[track_caller]
    pub fn jobs(&self) -> Vec<String> {
        let mut squeue = program(&self.configuration, "squeue", &["-h", "-t", "all", "-o", "%T"]);
        run(&mut squeue, "").ok().lines().map(str::to_owned).collect()
    }

    /// Pauses the controller, so that it accepts connections but never responds.
    pub fn freeze(&self) {
        self.controller.freeze();
    }
}
