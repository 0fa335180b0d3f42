"""File systems that a test can resize or freeze. All sizes are in MiB."""

import contextlib
import os
import shutil
import signal
import subprocess
import threading

from .cluster import PATIENCE, lacking, need, wait_for
from .databases import processes_in, send
from .folders import disk_folder
from .neighbour import printed_by

# With less free space, a primary is read-only.
READ_ONLY_BELOW = 256
# A primary that has become read-only needs this much to take writes again.
REOPENS_AT = 288
# Such a database has hardly any WAL to give up, so the free space stays where a test puts it.
LITTLE_WAL = "wal_keep_size=0 min_wal_size=32MB max_wal_size=32MB"


def mount(stack, folder, size):
    if os.geteuid():
        lacking("root, who may mount a file system")
    folder.mkdir(exist_ok=True)
    printed_by(need("mount"), "-t", "tmpfs", "-o", f"size={size}M,mode=755", "none", folder)
    stack.callback(printed_by, need("umount"), "--lazy", folder)
    stack.callback(wait_for, "no server", lambda: not send(processes_in(folder), signal.SIGKILL))


def mount_image(stack, folder):
    """An ext4 of 1 GiB on a loop device. Unlike one in memory, it can be frozen."""
    if os.geteuid():
        lacking("root, who may mount a file system")
    image = stack.enter_context(disk_folder()) / "disk.img"
    printed_by(need("mkfs.ext4"), "-q", "-m", "0", image, "1G")
    printed_by(need("mount"), "-o", "loop", image, folder)
    stack.callback(printed_by, need("umount"), "--lazy", folder)
    stack.callback(lambda: send(processes_in(folder), signal.SIGKILL))


@contextlib.contextmanager
def frozen(folder):
    printed_by(need("fsfreeze"), "--freeze", folder)
    try:
        yield
    finally:
        printed_by(need("fsfreeze"), "--unfreeze", folder)


def disks_of(size):
    """A `prepare` for a site, which gives each node a file system of its own."""

    def prepare(site, stack):
        for node in site.nodes:
            mount(stack, site.disk(node), size)

    return prepare


def disks_shared_with_daemons(size):
    """As `disks_of`, with each daemon's data on that file system and its default limits."""

    def prepare(site, stack):
        disks_of(size)(site, stack)
        for node in site.nodes:
            data = site.disk(node) / "daemon"
            for folder in (data, node.data):
                folder.mkdir(mode=0o700)
            printed_by(need("mount"), "--bind", data, node.data)
            stack.callback(printed_by, need("umount"), "--lazy", node.data)
            for name in ("free_bytes_min", "free_percent_min", "reserve_bytes"):
                del node.settings[f"disk.{name}"]

    return prepare


def free(folder):
    return shutil.disk_usage(folder).free >> 20


def leave_free(folder, size):
    """Resizes the file system. Linux refuses if the files have outgrown the new size meanwhile."""

    def resize():
        total = shutil.disk_usage(folder).used + (size << 20)
        argv = [need("mount"), "-o", f"remount,size={total}", folder]
        return subprocess.run(argv, timeout=PATIENCE, check=False).returncode == 0

    wait_for("a new size", resize)


class Samples(list):
    """The values of `measure()`, from the start of a `with` to its end."""

    def __init__(self, measure):
        super().__init__([measure()])
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._collect, args=[measure], daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join(PATIENCE)

    def _collect(self, measure):
        while not self._stop.wait(0.02):
            self.append(measure())
