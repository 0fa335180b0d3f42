"""Where tests keep their data, and how it is deleted."""

import contextlib
import os
import shutil
import tempfile
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]
TARGET = CHECKOUT / os.environ.get("CARGO_TARGET_DIR", "target")
# `tests/run` keeps TMPDIR in memory, and names a folder on disk for large data.
DISK = os.environ.get("TIEBEAM_DISK_TMPDIR")


def memory():
    """The parent of folders that belong in memory, also in a run by hand. None means TMPDIR."""
    has_room = os.path.isdir("/dev/shm") and shutil.disk_usage("/dev/shm").free > 6 << 30
    return "/dev/shm" if has_room and not DISK else None


@contextlib.contextmanager
def disk_folder():
    """A temporary folder for containers, disk images and other large data."""
    with tempfile.TemporaryDirectory(prefix="tiebeam-", dir=DISK) as name:
        yield Path(name)


def clear(folder, keep=()):
    """Deletes all that a folder holds, except the entries with these names."""
    for entry in folder.glob("*"):
        if entry.name in keep:
            continue
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry, ignore_errors=True)
        else:
            entry.unlink(missing_ok=True)


def disk_bytes(path):
    """The blocks of a file or folder, as `du` counts them. Files may vanish meanwhile."""
    blocks = {}
    for entry in [path, *path.rglob("*")]:
        with contextlib.suppress(FileNotFoundError):
            status = entry.lstat()
            blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


def contents_of(node):
    """Each file of a node, with its bytes. Files may vanish meanwhile."""
    for folder, _, names in os.walk(node.folder):
        for file in (Path(folder, name) for name in names):
            try:
                if file.is_file():
                    yield file, file.read_bytes()
            except FileNotFoundError:
                continue


def files_with(node, word):
    return [file for file, content in contents_of(node) if word.encode() in content]
