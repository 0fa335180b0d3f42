"""An empty Debian, booted with systemd in a container."""

import contextlib
import os
import secrets
import signal
import subprocess
from pathlib import Path

from .cluster import PATIENCE, lacking, need, wait_for
from .folders import TARGET, disk_folder
from .neighbour import printed_by

LANDLOCK_CALLS = ["create_ruleset", "add_rule", "restrict_self"]
INSIDE = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive"}
# The settings of `lab.cluster`, as lines of a settings file.
NODE_SETTINGS = """disk: {reserve_bytes: 0, free_percent_min: 0, free_bytes_min: 16MiB}
raft: {election_ticks: 60}"""


def _tree():
    """The tree that the Rust tests boot, too."""
    if os.geteuid():
        lacking("root, who may boot a container")
    tree = TARGET / "systemd/tree"
    return tree if tree.is_dir() else lacking("the Debian tree that tests/prepare makes")


def _own_cgroups():
    """This process's folders in the hierarchies by which systemd tracks its services."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    own = dict(line.split(":", 2)[1:] for line in lines)
    mounts = [("", ""), ("unified", ""), ("systemd", "name=systemd")]
    folders = [Path(f"/sys/fs/cgroup/{mount}{own[key]}") for mount, key in mounts if key in own]
    return [folder for folder in folders if (folder / "cgroup.procs").exists()]


def _remove_cgroup(cgroup):
    for folder, _, _ in os.walk(cgroup, topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(folder)


class Container:
    """Runs until `stack` closes, and sees the folder `shared` as /mnt.

    Its only network is a loopback: its own, or that of the container `beside`.
    """

    def __init__(self, stack, shared, beside=None):
        folder = stack.enter_context(disk_folder())
        self.root = folder / "root"
        self.leader = None
        name = f"tiebeam-{secrets.token_hex(4)}"
        argv = [need("systemd-nspawn"), "--quiet", "--register=no", "--keep-unit", "--boot"]
        argv += ["--console=pipe", f"--machine={name}", f"--bind-ro={shared}:/mnt", "-D", self.root]
        # Debian 12's nspawn forbids Landlock, which a real machine has.
        argv += [f"--system-call-filter=landlock_{call}" for call in LANDLOCK_CALLS]
        network = beside and f"--network-namespace-path=/proc/{beside.leader}/ns/net"
        self._lay_out(stack, folder)
        # In one cgroup, each systemd would take the services of the others for its own.
        script = ""
        for parent in _own_cgroups():
            (parent / name).mkdir()
            stack.callback(_remove_cgroup, parent / name)
            script += f"echo $$ > '{parent / name}/cgroup.procs'; "
        argv = ["sh", "-ec", script + 'exec "$@"', "sh", *argv, network or "--private-network"]
        self._console = folder / "console.log"
        with self._console.open("wb") as log:
            self._process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        stack.callback(self._power_off)
        self.leader = wait_for("systemd runs", self._find_leader)
        state, booted = "systemctl is-system-running || true", ("running", "degraded")
        wait_for("the boot ends", lambda: self.run(state) in booted, pause=0.3)

    def _lay_out(self, stack, folder):
        tree = _tree()
        for part in ("root", "upper", "work"):
            (folder / part).mkdir()
        layers = f"lowerdir={tree},upperdir={folder}/upper,workdir={folder}/work"
        if subprocess.call(["mount", "-t", "overlay", "-o", layers, "overlay", self.root]) == 0:
            stack.callback(printed_by, "umount", "--lazy", self.root)
        else:
            printed_by("cp", "--archive", "--no-target-directory", tree, self.root)

    def _find_leader(self):
        assert self._process.poll() is None, self._console.read_text()
        pid = self._process.pid
        with contextlib.suppress(OSError):
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    return int(child)
        return None

    def _power_off(self):
        if self._process.poll() is None:
            os.kill(self.leader or self._process.pid, signal.SIGKILL)
        self._process.wait(PATIENCE)

    def run(self, script):
        """The output of a script that must end well, run as root."""
        enter = [need("nsenter"), "--target", str(self.leader), "--all"]
        options = {"env": INSIDE, "input": "", "timeout": 2 * PATIENCE}
        return printed_by(*enter, "sh", "-ec", script, **options).strip()
