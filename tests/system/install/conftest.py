"""Packages of the programs under test."""

import fcntl
import os
import shutil

import pytest

from lab.cluster import need, program
from lab.folders import CHECKOUT
from lab.neighbour import printed_by


@pytest.fixture(scope="session")
def build():
    """`build(folder, NAME=…)` builds the packages into a folder, with further variables."""
    need("dpkg-deb")
    given = {
        "TIEBEAM_MAINTAINER": "Pat Packager <pat@tiebeam.test>",
        "TIEBEAM_BIN": str(program("tiebeamd").parent),
        "DPKG_DEB_COMPRESSOR_TYPE": "gzip",
        "DPKG_DEB_COMPRESSOR_LEVEL": "1",
    }

    def run(folder, umask=0o022, **variables):
        options = {"env": os.environ | given | variables, "umask": umask, "timeout": 700}
        printed_by(CHECKOUT / "etc/debian/build", folder, **options)
        return folder

    return run


@pytest.fixture(scope="module")
def built(build, tmp_path_factory, worker_id):
    """A folder with the packages, which the first worker builds for all."""
    own = tmp_path_factory.getbasetemp()
    folder = (own if worker_id == "master" else own.parent) / "built"
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            build(folder.with_suffix(".new")).rename(folder)
    return folder


@pytest.fixture(scope="module")
def shared(built, tmp_path_factory):
    """A folder for a container's /mnt, with the packages in `1`."""
    folder = tmp_path_factory.mktemp("packages")
    shutil.copytree(built, folder / "1", copy_function=os.link)
    return folder
