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
def open_slurm(folder, names):
    if subprocess.run([*AS_LOCALHOST, "true"], capture_output=True).returncode:
        lacking("the right to make namespaces")
    slurm = Slurm(folder)
    with contextlib.ExitStack() as stack:

        def start(name, place, program, *arguments):
            argv, log = [*AS_LOCALHOST, need(program), *arguments], folder / f"{name}.log"
            stack.enter_context(serving(argv, log, place, env=os.environ | slurm.environment))

        port, ports = _reserved_port(stack), {name: _reserved_port(stack) for name in names}
        text = "".join(f"NodeName={name} NodeAddr={HOST} Port={ports[name]}\n" for name in names)
        text += CONFIGURATION.format(host=HOST, port=port, folder=folder)
        (folder / "slurm.conf").write_text(text)
        # With version 2 of control groups, `slurmd` would ask systemd for one.
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")
        printed_by(need("mungekey"), "--keyfile", folder / "munge.key-file")
        kinds = ("key-file", "socket", "pid-file", "seed-file")
        files = [f"--{kind}={folder}/munge.{kind}" for kind in kinds]
        start("munged", f"{folder}/munge.socket", "munged", "--foreground", "--force", *files)
        start("slurmctld", (HOST, port), "slurmctld", "-D", "-c")
        for name in names:
            start(name, (HOST, ports[name]), "slurmd", "-D", "-N", name)
        for name in names:
            slurm.wait_for(name, "idle")
        yield slurm


class Slurm:
    def __init__(self, folder):
        self.folder = folder
        self.environment = {"SLURM_CONF": str(folder / "slurm.conf")}

    def _run(self, program, *arguments):
        return printed_by(need(program), *arguments, env=os.environ | self.environment).strip()

    def state(self, name):
        # A star marks a machine that was not heard since it was resumed.
        return self._run("sinfo", "-h", "-o", "%T", "-n", name).rstrip("*")

    def reason(self, name):
        return self._run("sinfo", "-h", "-o", "%E", "-n", name)

    def wait_for(self, name, state):
        wait_for(f"{name} is {state}", lambda: self.state(name) == state, pause=0.3)

    def drain(self, name, reason):
        self._run("scontrol", "update", f"nodename={name}", "state=drain", f"reason={reason}")

    def down(self, name, reason):
        self._run("scontrol", "update", f"nodename={name}", "state=down", f"reason={reason}")

    @contextlib.contextmanager
    def occupied(self, name):
        """A batch job runs on the machine inside the `with`."""
        sign = self.folder / f"job-on-{name}"
        script = f"touch {sign}; while [ -e {sign} ]; do sleep 0.3; done"
        self._run("sbatch", "-w", name, "--chdir=/", "--output=/dev/null", "--wrap", script)
        try:
            wait_for("the batch job runs", sign.exists)
            yield
        finally:
            sign.unlink(missing_ok=True)
            wait_for("its end", lambda: not self._run("squeue", "-hw", name), pause=0.3)
