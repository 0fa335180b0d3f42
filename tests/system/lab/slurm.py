"""Slurm with munge: a controller, and a `slurmd` for each machine."""

import contextlib
import os
import socket
import subprocess

from .cluster import lacking, need, wait_for
from .neighbour import printed_by, serving

HOST = "127.0.0.1"
# Slurm's daemons listen either everywhere or at the address of the machine's name.
AS_LOCALHOST = ["unshare", "--uts", "sh", "-c", 'hostname localhost && exec "$@"', "sh"]
CONFIGURATION = """\
ClusterName=lab
SlurmctldHost=localhost({host})
SlurmctldPort={port}
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
SlurmUser=root
AuthInfo=socket={folder}/munge.socket
StateSaveLocation={folder}
SlurmdSpoolDir={folder}/%n
SlurmctldPidFile={folder}/controller.pid
SlurmdPidFile={folder}/%n.pid
ProctrackType=proctrack/linuxproc
MailProg=/bin/true
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0
PartitionName=batch Nodes=ALL Default=YES
"""


def _reserved_port(stack):
    """A bound socket that does not listen keeps a port from all but a server that asks for it."""
    claim = stack.enter_context(socket.socket())
    claim.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    claim.bind((HOST, 0))
    return claim.getsockname()[1]


@contextlib.contextmanager
def open_slurm(folder, names, settings=""):
    """`settings` are further lines of slurm.conf."""
    if subprocess.run([*AS_LOCALHOST, "true"], capture_output=True).returncode:
        lacking("the right to make namespaces")
    with contextlib.ExitStack() as stack:
        port, ports = _reserved_port(stack), {name: _reserved_port(stack) for name in names}
        slurm = Slurm(folder, stack, ports)
        text = "".join(f"NodeName={name} NodeAddr={HOST} Port={ports[name]}\n" for name in names)
        text += CONFIGURATION.format(host=HOST, port=port, folder=folder)
        (folder / "slurm.conf").write_text(f"{text}{settings}\n")
        # With version 2 of control groups, `slurmd` would ask systemd for one.
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")
        printed_by(need("mungekey"), "--keyfile", folder / "munge.key-file")
        kinds = ("key-file", "socket", "pid-file", "seed-file")
        files = [f"--{kind}={folder}/munge.{kind}" for kind in kinds]
        slurm.start("munged", f"{folder}/munge.socket", "munged", "--foreground", "--force", *files)
        slurm.start("slurmctld", (HOST, port), "slurmctld", "-D", "-c")
        for name in names:
            slurm.start_slurmd(name)
        for name in names:
            slurm.wait_for(name, "idle")
        yield slurm


class Slurm:
    def __init__(self, folder, stack, ports):
        self.folder = folder
        self.environment = {"SLURM_CONF": str(folder / "slurm.conf")}
        self._stack = stack
        self._ports = ports
        self._daemons = {}

    def start(self, name, place, program, *arguments):
        argv, log = [*AS_LOCALHOST, need(program), *arguments], self.folder / f"{name}.log"
        daemon = self._daemons[name] = self._stack.enter_context(contextlib.ExitStack())
        daemon.enter_context(serving(argv, log, place, env=os.environ | self.environment))

    def start_slurmd(self, name, *options):
        self.start(name, (HOST, self._ports[name]), "slurmd", "-D", "-N", name, *options)

    def kill(self, name):
        """Ends `slurmctld`, or a node's slurmd."""
        self._daemons[name].close()

    def run(self, program, *arguments):
        return printed_by(need(program), *arguments, env=os.environ | self.environment).strip()

    def reconfigure(self, old, new):
        file = self.folder / "slurm.conf"
        text = file.read_text()
        assert old in text
        file.write_text(text.replace(old, new))
        self.run("scontrol", "reconfigure")

    def word(self, name):
        """The state with its suffix."""
        return self.run("sinfo", "-h", "-o", "%T", "-n", name)

    def state(self, name):
        # A star marks a machine that was not heard since it was resumed.
        return self.word(name).rstrip("*")

    def reason(self, name):
        return self.run("sinfo", "-h", "-o", "%E", "-n", name)

    def wait_for(self, name, state):
        wait_for(f"{name} is {state}", lambda: self.state(name) == state, pause=0.3)

    def drain(self, name, reason):
        self.run("scontrol", "update", f"nodename={name}", "state=drain", f"reason={reason}")

    def down(self, name, reason):
        self.run("scontrol", "update", f"nodename={name}", "state=down", f"reason={reason}")

    @contextlib.contextmanager
    def occupied(self, name):
        """A batch job runs on the machine inside the `with`."""
        sign = self.folder / f"job-on-{name}"
        script = f"touch {sign}; while [ -e {sign} ]; do sleep 0.3; done"
        self.run("sbatch", "-w", name, "--chdir=/", "--output=/dev/null", "--wrap", script)
        try:
            wait_for("the batch job runs", sign.exists)
            yield
        finally:
            sign.unlink(missing_ok=True)
            wait_for("its end", lambda: not self.run("squeue", "-hw", name), pause=0.3)
