"""Packages of the programs under test."""

import os

import pytest

from lab.cluster import need, program
from lab.container import CHECKOUT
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
        options = {"env": os.environ | given | variables, "umask": umask, "timeout": 280}
        printed_by(CHECKOUT / "etc/debian/build", folder, **options)
        return folder

    return run
