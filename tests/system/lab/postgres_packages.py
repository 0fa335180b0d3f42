"""Private installations of PostgreSQL and of system files, which a test may change."""

import contextlib
import os
import shutil

from .cluster import lacking, need
from .databases import postgres_programs, shared_folder
from .folders import CHECKOUT
from .neighbour import prepared, printed_by


@contextlib.contextmanager
def private_postgres():
    """The programs of a copy of Debian's PostgreSQL, which finds its files by relative paths."""
    installed = postgres_programs().parent
    with shared_folder() as root:
        copy = root / installed.relative_to("/")
        shutil.copytree(installed, copy, ignore=shutil.ignore_patterns("bitcode"))
        (root / "usr/share").symlink_to("/usr/share")
        yield copy / "bin"


@contextlib.contextmanager
def older_minor():
    """The programs of an earlier minor version of the newest PostgreSQL. It may download."""
    printed_by(CHECKOUT / "tests/prepare", "older-minor", timeout=600)
    packages = prepared("older-minor") / "packages.txt"
    with shared_folder() as folder:
        create = ["micromamba", "create", "--offline", "-qy", "-p", folder / "env"]
        printed_by(*create, "--file", packages, timeout=280)
        yield folder / "env/bin"


def version_of(programs):
    return printed_by(programs / "postgres", "--version").split()[2]


def replace_file(path, source=None):
    """Renames a new file over the old one, as dpkg does. By default it has the same content."""
    staged = path.with_name(f"{path.name}.new")
    shutil.copy2(source or path, staged, follow_symlinks=False)
    staged.replace(path)


def install_over(programs, newer):
    """Replaces the libraries and programs of an installation from conda-forge."""
    for part in ("lib", "bin"):
        files = [file for file in (newer.parent / part).iterdir() if file.is_file()]
        for file in sorted(files, key=os.path.islink):
            path = programs.parent / part / file.name
            if not (path.exists() and path.samefile(file)):
                replace_file(path, file)


def mount_for(node, folder, place):
    """Lets only this node see `folder` at `place`. Call it before the node starts."""
    if os.geteuid() != 0:
        lacking("root")
    script = 'mount --bind "$1" "$2" && shift 2 && exec "$@"'
    private = [need("unshare"), "--mount", "--propagation", "private"]
    node.launcher = [*node.launcher, *private, "/bin/sh", "-c", script, "-", folder, place]
